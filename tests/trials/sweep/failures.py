"""Failure modes of API and exec requests. Each maps the real response to a failed one."""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from meshproof.kube.errors import ApiError, DeadlineExceeded, ExecFailed
from meshproof.kube.exec import ExecResult
from meshproof.probes.runtime.agent_client import RESULT_MARK, read_result

type Failure = Callable[[Any], Any]
"""A response is an HTTP body, a list of watch events, a `ExecResult`, an open stream, or an exception to raise."""

INJECTED = "injected failure"
SIGKILLED = 137
REPEAT = "error-on-repeat"
"""The failure mode that affects only repetitions of a request."""


def _truncate(keep: Callable[[Any], Any], exit_code: int | None = None) -> Failure:
    def truncate(response: Any) -> Any:
        if isinstance(response, ExecResult):
            return replace(response, stdout=keep(response.stdout), exit_code=exit_code or response.exit_code)
        return response if isinstance(response, Exception) else keep(response)

    return truncate


def _half(data: Any) -> Any:
    return data[: len(data) // 2]


def _operations_fail(response: Any) -> Any:
    if isinstance(response, Exception) or response.exit_code:
        return response
    result = read_result("", response)
    body = json.dumps(result | {"operations": [{"error": INJECTED} for _ in result["operations"]]}).encode()
    return replace(response, stdout=RESULT_MARK + b"%d " % len(body) + body)


def _command_fails(name: str, response: Any) -> Any:
    """Return an exec response, edited so that the command `name` in it has failed with exit code 1.

    `meshproof.probes.observers.cilium.api` batches several named commands into one exec.
    """
    if isinstance(response, Exception):
        return response
    pattern = rf"(?s)(\x1e{re.escape(name)}\n).*?\n\x1e=[^\x1e]*".encode()
    return replace(response, stdout=re.sub(pattern, f"\\1\n\x1e=1 {INJECTED}\n".encode(), response.stdout))


def _stream_breaks(stream: Any) -> Any:
    receive, remaining = stream.receive, iter(range(10))

    def limited(deadline: float) -> Any:
        if next(remaining, None) is None:
            raise ExecFailed(INJECTED)
        return receive(deadline)

    stream.receive = limited
    return stream


_HTTP: dict[str, Failure] = dict.fromkeys(
    ("error", REPEAT), lambda _: ApiError("the cluster", "request", 500, INJECTED)
)
_EXEC: dict[str, Failure] = dict.fromkeys(("error", REPEAT), lambda _: ExecFailed(INJECTED))
_TRUNCATED = {"empty": _truncate(lambda data: data[:0]), "truncated": _truncate(_half)}
_LINES = {
    "half-of-the-lines": _truncate(lambda data: b"".join(_half(data.splitlines(keepends=True)))),
    "last-line-lost": _truncate(lambda data: b"".join(data.splitlines(keepends=True)[:-1])),
}
_API = _HTTP | _TRUNCATED | {"timeout": lambda _: ApiError("the cluster", "request", 0, INJECTED)}
_API["forbidden"] = lambda _: ApiError("the cluster", "request", 403, INJECTED)
_COMMAND = _EXEC | {"timeout": lambda _: DeadlineExceeded(INJECTED)} | _TRUNCATED

_BY_KIND: Mapping[str, Mapping[str, Failure]] = {
    "api": _API,
    "log": _API | _LINES,
    "watch": _HTTP | _TRUNCATED,
    "exec": _COMMAND | _LINES | {"killed": _truncate(_half, SIGKILLED)},
    "agent": _COMMAND | {"operations-fail": _operations_fail},
    "stream": {"error": _EXEC["error"], "truncated": _stream_breaks},
}
"""The failure modes by kind of request. JSON and the agent's result have no line boundary that would matter."""


def failures_of(kind: str, content: str) -> dict[str, Failure]:
    """Return the ways in which a request of this kind can be made to fail, by name."""
    batched = re.findall(r"^query (\S+)", content, re.MULTILINE)
    return {**_BY_KIND[kind], **{f"{name}-fails": partial(_command_fails, name) for name in batched}}
