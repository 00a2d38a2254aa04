"""Record and replay observers' requests to the Kubernetes API, pods and external vantage points.

Observers are concurrent and draw random names. Both are made repeatable by a *position*: the chain of call sites that
leads from the observer, through every thread pool, to a request or a random token.
"""

import hashlib
import json
import re
import secrets
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from operator import eq
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.rate_limit import TokenBucket
from meshproof.probes.runtime import cni_api, vantage_point
from meshproof.probes.runtime.agent_bundle import BOOT, agent_program
from tests.trials.sweep.failures import INJECTED, REPEAT, Failure, failures_of

type Position = tuple[str, ...]

_VOLATILE = re.compile(r"-----BEGIN [^\"]*|20\d\d-\d\d-\d\dT[\d:.+]+")
"""Throwaway keys and expiry dates: they differ between two otherwise equal requests."""

_NOT_INTERCEPTED = frozenset({"watch", "_raise_if_gone", "watch_once", "synchronize"})
"""The functions whose requests are part of another one, or keep the view current in the background."""

_TASK: ContextVar[tuple[Position, Counter[str]]] = ContextVar("task")


class Request(NamedTuple):
    """A distinct request: its kind ("api", "exec", ...), its target cluster, pod or vantage point, and its content."""

    kind: str
    target: str
    content: str

    @property
    def failures(self) -> dict[str, Failure]:
        """The applicable failure modes by name."""
        return failures_of(self.kind, self.content)

    def __str__(self) -> str:
        return f"{self.kind} {self.target}: {' '.join(self.content.split())[:200]}"


class InjectionPoint(NamedTuple):
    """An injection point: a request and the name of a failure mode."""

    request: Request
    failure: str


type Responses = dict[Request, dict[Position, Any]]


@dataclass
class SweepTransport:
    """An interceptor that records, replays or fails the API and exec requests of one run of an observer.

    Attributes:
        responses: recorded responses; live responses are added.
        seed: the seed of random tokens.
        send: which requests go to the environment: "all", "new" (those not recorded) or "none".
        point: the request that fails, retries included.
        counts: how often each request was made.
        unrecorded: requests that had no response, and failed for that reason.
    """

    responses: Responses
    seed: str
    send: str = "none"
    point: InjectionPoint | None = None
    counts: Counter[Request] = field(default_factory=Counter)
    unrecorded: set[Request] = field(default_factory=set)

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Route all API and exec requests of this process through this transport for the duration of the block.

        During a replay, sleeps are skipped, and no threads are used unless requests are really sent.
        """
        _TASK.set(((self.seed,), Counter()))
        with pytest.MonkeyPatch.context() as patch:
            for owner, name, wrapper in (
                (Cluster, "_send", self._http),
                (Cluster, "watch", self._watch),
                (Cluster, "_exec", self._exec),
                (Cluster, "exec_persistent", self._exec),
                (Cluster, "start", self._stream),
                (vantage_point, "_run", self._vantage_point),
                (ThreadPoolExecutor, "submit", self._submit),
            ):
                patch.setattr(owner, name, _around(getattr(owner, name), wrapper))
            _bypass_caches(patch)
            patch.setattr(secrets, "token_bytes", lambda size: hashlib.shake_128(b"%a" % (_position(),)).digest(size))
            if self.send != "all":
                _skip_sleep(patch)
                # Failures that differ only in their message then give equal facts, which are evaluated once.
                patch.setattr(ProbeError, "__str__", lambda _: INJECTED)
            yield

    def respond(self, request: Request, send: Callable[[], Any]) -> Any:
        """Return the recorded, live or failed response to a request, or raise it if it is an exception."""
        request = request._replace(content=_VOLATILE.sub("", request.content))
        self.counts[request] += 1
        response = self._response(request, send)
        if self.point and self.point.request == request and (self.point.failure != REPEAT or self.counts[request] > 1):
            response = request.failures[self.point.failure](response)
        if isinstance(response, Exception):
            raise copy(response)
        return response

    def _response(self, request: Request, send: Callable[[], Any]) -> Any:
        position, recorded = _position(), self.responses.get(request)
        if recorded and self.send != "all":
            nearest = max(reversed(recorded), key=lambda other: list(map(eq, other, position, strict=False)))
            return recorded[nearest]
        if self.send == "none":
            self.unrecorded.add(request)
            return request.failures["error"](None)
        try:
            response = send()
        except ProbeError as error:
            response = error
        self.responses.setdefault(request, {})[position] = response
        return response

    def _http(self, real: Any, cluster: Cluster, method: str, path: str, *rest: Any, **_: Any) -> Any:
        if _NOT_INTERCEPTED.intersection(_callers()):
            return real()
        content = f"{method} {path} {json.dumps(rest[:2], sort_keys=True)}"
        request = Request("log" if path.endswith("/log") else "api", cluster.region, content)
        return SimpleNamespace(data=self.respond(request, lambda: real().data))

    def _watch(self, real: Any, cluster: Cluster, path: str, **_: Any) -> Iterator[Any]:
        # The caller decides when a watch ends, so the recorded list grows as it is consumed.
        fresh: list[Any] = []
        events = self.respond(Request("watch", cluster.region, path), lambda: fresh)
        yield from events
        for event in real() if events is fresh else ():
            fresh.append(event)
            yield event

    def _exec(self, real: Any, cluster: Cluster, _namespace: str, pod: str, command: list[str], **options: Any) -> Any:
        return self.respond(_command(f"{cluster.region}/{pod}", command, **options), real)

    def _vantage_point(self, real: Any, host: Any, command: list[str], **options: Any) -> Any:
        return self.respond(_command(f"{host.region}/{host.name}", command, **options), real)

    def _stream(self, real: Any, cluster: Cluster, *_: Any, **__: Any) -> Any:
        return self.respond(Request("stream", cluster.region, "port-forward to the database"), real)

    def _submit(self, real: Any, pool: ThreadPoolExecutor, work: Any, /, *args: Any, **options: Any) -> Future[Any]:
        context = copy_context()
        context.run(_TASK.set, (_position(), Counter()))
        if self.send != "none":
            return real.func(pool, context.run, work, *args, **options)
        return _run_inline(partial(context.run, work, *args, **options))


def _run_inline(work: Callable[[], Any]) -> Future[Any]:
    future: Future[Any] = Future()
    try:
        future.set_result(work())
    except Exception as error:
        future.set_exception(error)
    return future


def _around(real: Any, wrapper: Any) -> Any:
    return lambda *args, **options: wrapper(partial(real, *args, **options), *args, **options)


def _command(target: str, command: list[str], stdin: bytes = b"", **_: Any) -> Request:
    if BOOT in command:
        return Request("agent", target, stdin.removeprefix(agent_program()).decode().partition("\n")[2])
    return Request("exec", target, " ".join(command))


def _callers() -> Iterator[str]:
    """Yield the names of the functions of `probes` and `kube` on the current task's stack, innermost first."""
    frame: Any = sys._getframe()
    while frame and frame.f_code is not _run_inline.__code__:
        if frame.f_globals.get("__name__", "").startswith(("meshproof.probes.", "meshproof.kube.")):
            yield frame.f_code.co_name
        frame = frame.f_back


def _position() -> Position:
    parent, visits = _TASK.get(((), Counter()))
    site = " ".join(_callers())
    visits[site] += 1
    return (*parent, site, str(visits[site]))


def _bypass_caches(patch: pytest.MonkeyPatch) -> None:
    """Disable the caches of API lists and groups, so that each read is a request that can be failed.

    Real runs send these requests in their first observer, and after a Kubernetes watch has broken.
    """
    patch.setattr(cni_api, "_known_groups", {})
    patch.setattr(Cluster, "items", lambda cluster, path, **query: cluster.list_pages(path, **query).items)


def _skip_sleep(patch: pytest.MonkeyPatch) -> None:
    """Let `time.sleep` advance the calling thread's monotonic clock instead of waiting."""
    slept: Counter[int] = Counter()
    monotonic = time.monotonic
    patch.setattr(TokenBucket, "reserve", lambda *_: 0)  # it would keep a time that is in the future
    patch.setattr(time, "sleep", lambda seconds: slept.update({threading.get_ident(): seconds}))
    patch.setattr(time, "monotonic", lambda: monotonic() + slept[threading.get_ident()])
