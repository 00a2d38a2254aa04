"""A cluster's API as outages need it: to read, scale, delete and watch a few objects, and to run a command in a pod."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from http import HTTPStatus
from typing import Any

from urllib3.exceptions import HTTPError
from websocket import WebSocketBadStatusException, WebSocketException

from analysis.core.fleet import ClusterHandle
from kube.client import STDIN, STDOUT, Client, status_message
from kube.config import KubeconfigError
from provision.errors import ProvisionError
from provision.identity import api_client
from provision.outages import OutageError

ANSWER_WITHIN = timedelta(seconds=10)
NOT_FOUND = 404

KubeObject = dict[str, Any]


class ExecStream:
    """Standard input and output of a command in a pod. Timeouts are in seconds, for each message."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self._unread = b""

    def write_stdin(self, text: str) -> None:
        """Send text to the command."""
        self._socket.send_binary(bytes([STDIN]) + text.encode())

    def readline_stdout(self, timeout: float) -> str:
        """The next line without its line break; what is left of the output if the command ends first."""
        self._socket.settimeout(timeout)
        while b"\n" not in self._unread and (message := self._socket.recv()):
            if message[0] == STDOUT:
                self._unread += message[1:]
        line, _, self._unread = self._unread.partition(b"\n")
        return line.decode(errors="replace")

    def wait(self, timeout: float) -> None:
        """Discard output until the command ends."""
        self._socket.settimeout(timeout)
        while self._socket.recv():
            pass


class Api:
    """The API server of one cluster.

    Args:
        region: whose, for errors.
        client: the connection, with credentials.
    """

    def __init__(self, region: str, client: Client) -> None:
        self.region = region
        self._client = client

    def get(self, path: str, **parameters: str) -> KubeObject:
        """The object or list at that path. Raises OutageError."""
        answer: KubeObject = json.loads(self._ask("GET", path, parameters).data)
        return answer

    def put(self, path: str, content: KubeObject) -> None:
        """Write an object, whatever its version. Raises OutageError."""
        metadata = {key: value for key, value in content["metadata"].items() if key != "resourceVersion"}
        self._ask("PUT", path, {}, body={**content, "metadata": metadata})

    def post(self, path: str, content: KubeObject) -> None:
        """Create an object in the collection at that path. Raises OutageError."""
        self._ask("POST", path, {}, body=content)

    def patch(self, path: str, changes: KubeObject) -> None:
        """Merge changes into an object (RFC 7396). Raises OutageError."""
        self._ask("PATCH", path, {}, body=changes)

    def delete(self, path: str, *, grace: int | None = None, cascade: bool = False) -> None:
        """Delete an object; with its own grace period where none is given. Raises OutageError."""
        options: KubeObject = {} if grace is None else {"gracePeriodSeconds": grace}
        if cascade:  # by default, a Job orphans what it owns
            options["propagationPolicy"] = "Background"
        self._ask("DELETE", path, {}, body=options)

    def changes(
        self, path: str, version: str, *, within: timedelta, **parameters: str
    ) -> Iterator[tuple[str, KubeObject]]:
        """Kind ("ADDED", "MODIFIED", "DELETED") and object of every change after that version, as they come.

        Ends when the server ends it, which it does after that time at the latest. Raises OutageError.
        """
        seconds = max(1, round(within.total_seconds()))
        watch = {"watch": "1", "resourceVersion": version, "timeoutSeconds": str(seconds), **parameters}
        answer = self._ask("WATCH", path, watch, wait=seconds + ANSWER_WITHIN.total_seconds())
        with self._explained("WATCH", path):
            rest = b""
            for part in answer.stream():
                *lines, rest = (rest + part).split(b"\n")
                for line in filter(None, lines):
                    event = json.loads(line)
                    yield event["type"], event["object"]

    @contextmanager
    def executed(self, pod: str, container: str, command: Sequence[str]) -> Iterator[ExecStream]:
        """Run a command in the pod at that path. Raises OutageError."""
        query = [("command", word) for word in command] + [("container", container)]
        query += [(channel, "true") for channel in ("stdin", "stdout", "stderr")]
        path = f"{pod}/exec"
        with self._explained("EXEC", path):
            socket = self._client.open_stream(path, query, timeout=ANSWER_WITHIN.total_seconds())
            try:
                yield ExecStream(socket)
            finally:
                socket.shutdown()

    def _ask(
        self,
        verb: str,
        path: str,
        parameters: Mapping[str, str],
        *,
        body: KubeObject | None = None,
        wait: float = ANSWER_WITHIN.total_seconds(),
    ) -> Any:
        watch = verb == "WATCH"
        with self._explained(verb, path):
            answer = self._client.request("GET" if watch else verb, path, parameters, body, timeout=wait, stream=watch)
            if answer.status >= HTTPStatus.MULTIPLE_CHOICES:
                raise self._error(verb, path, f"{answer.reason}: {status_message(answer.data)}", answer.status)
        return answer

    @contextmanager
    def _explained(self, verb: str, path: str) -> Iterator[None]:
        """Let errors of the client come out as ours."""
        try:
            yield
        except WebSocketBadStatusException as error:
            raise self._error(verb, path, status_message(error.resp_body or b""), error.status_code) from None
        except (HTTPError, WebSocketException, OSError, KubeconfigError) as error:
            raise self._error(verb, path, str(error)) from None

    def _error(self, verb: str, path: str, reason: str, status: int = 0) -> OutageError:
        return OutageError(
            f"the API server does not do {verb} {path}",
            where=self.region,
            observed=f"{status} {reason}" if status else reason,
            remedy="apply the output of `meshproof rbac FILE --disruption`" if status == 403 else "",
        )


@contextmanager
def connected(handle: ClusterHandle) -> Iterator[Api]:
    """The API of that cluster. Raises OutageError when its kubeconfig cannot be used."""
    try:
        client = api_client(handle)
    except ProvisionError as error:
        raise OutageError(
            error.what, where=error.where, expected=error.expected, observed=error.observed, remedy=error.remedy
        ) from None
    with client:
        yield Api(handle.region, client)
