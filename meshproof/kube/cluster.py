"""The Kubernetes API client: objects as plain JSON, container logs, watch and exec, with retries and deadlines."""

import json
import re
import ssl
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import CancelledError
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from http import HTTPStatus
from urllib.parse import urlencode

from urllib3 import BaseHTTPResponse
from urllib3.exceptions import ConnectTimeoutError, HTTPError, ProtocolError, ReadTimeoutError, SSLError

from meshproof.kube.authorization import SELF_REVIEWS, review_of_denial
from meshproof.kube.errors import (
    ApiError,
    ApiNotListening,
    ApiTlsError,
    ApiUnreachable,
    DeadlineExceeded,
    ExecFailed,
    KubeconfigError,
    KubeletUnreachable,
    PodGone,
    RequestError,
    suppress_status,
)
from meshproof.kube.exec import ExecResult, ExecStream, StdoutHandler, deadline_in, describe_command, run_to_completion
from meshproof.kube.multiplex import KEEPALIVE_INTERVAL, MultiplexedStream
from meshproof.kube.objects import KubeObject, ObjectList, Transform, trim
from meshproof.kube.retries import RequestPolicy
from meshproof.kube.transport import Transport, retry_after, status_message
from meshproof.kube.view import ClusterView
from meshproof.logs import ignore_errors, log_unparsed, timed
from meshproof.model.fleet import ClusterHandle
from meshproof.model.resources import KubeResource, creating, record_deletion
from meshproof.polling import poll

__all__ = ["MAX_CONCURRENT_EXECS", "Cluster", "KubeObject"]

# A new ResourceQuota has no status yet, and concurrent creates conflict over it. Neither stores the object.
_QUOTA_PENDING = re.compile("status unknown for quota|fulfilled on resourcequotas")
QUOTA_TIMEOUT = timedelta(seconds=10)

PAGE_SIZE = 500
"""Objects per response, as in kubectl."""

MAX_CONCURRENT_EXECS = 8
"""The limit on execs per cluster. More add no throughput; with 32, a real node completed only 2 per second.

A persistent command counts only while it is being started.
"""

LOG_TIMESTAMP = re.compile(r"^\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d) ", re.MULTILINE)
"""The kubelet's line prefix with `timestamps=true`. It has a fixed width, so it sorts as text."""

REVIEW_GROUPS = ("/apis/authentication.k8s.io/", "/apis/authorization.k8s.io/")
"""The API groups to which a POST asks a question and stores nothing."""

SEVERAL_CONTAINERS = "a container name must be specified"


def _is_read_only(method: str, path: str, query: Mapping[str, str]) -> bool:
    return method == "GET" or "dryRun" in query or path.startswith(REVIEW_GROUPS)


def is_refusal(error: BaseException) -> bool:
    """Return whether an error shows that the API server rejected a request, which therefore changed nothing."""
    return isinstance(error, ApiError) and (error.unconfirmed_denial or not error.transient)


class Cluster:
    """A thread-safe client of one region's API server. Requests raise ApiError, after the retries of `policy`.

    With `mesh_namespaces`, cluster-wide lists are read from the `view`, which keeps the pods of these namespaces whole.

    Attributes:
        server: the API server's URL.
        authorities: the trusted CA certificates as PEM; "" for the system's.
        description: region, server, proxy and context, for messages.
        before_delete: called with the path of each object that is about to be deleted.
        before_request: called before each attempt of a request or exec, and may raise `ClusterUnreachable`.
        policy: the timeout and retries of its requests.
        unreachable_kubelets: by node, why no command or log is requested from it.
        suspected_kubelets: by node, the error of a kubelet that is still waited for. Only its probe pods get commands.
        view: a watch cache of the cluster's nodes, pods, Services and EndpointSlices, and their changes.

    Raises:
        KubeconfigError: the context cannot be used.
    """

    _reads_view = False
    before_request: Callable[[], None] = staticmethod(lambda: None)

    def __init__(self, handle: ClusterHandle, mesh_namespaces: Collection[str] = ()) -> None:
        try:
            self._transport = transport = Transport(handle.kubeconfig, handle.context)
        except KubeconfigError as error:
            pod_id = f"region {handle.region}: kubeconfig {handle.kubeconfig}"
            raise type(error)(f"{pod_id}: context {handle.context!r} cannot be used: {error}") from None
        self.region, self.server, self.ca_bundle = handle.region, transport.server, transport.ca_bundle
        proxy = f" through proxy {transport.proxy}" if transport.proxy else ""
        self.description = f"{self.region} ({self.server}{proxy}, context {handle.context})"
        self.policy = RequestPolicy(handle.request_timeout, is_denied=self._confirm_denial)
        self.before_delete: Callable[[str], None] = lambda _path: None
        self.unreachable_kubelets: dict[str, KubeletUnreachable] = {}
        self.suspected_kubelets: dict[str, KubeletUnreachable] = {}
        self.view = ClusterView(self, mesh_namespaces)
        self._reads_view = bool(mesh_namespaces)
        self._execs = threading.BoundedSemaphore(MAX_CONCURRENT_EXECS)
        self._streams: dict[tuple[str, str], MultiplexedStream] = {}
        self._streams_lock = threading.Lock()
        self._stop_keepalives: threading.Event | None = None
        self._cancelled = False

    def close(self) -> None:
        """Close all idle connections and streams."""
        self.view.close()
        with self._streams_lock:
            if self._stop_keepalives:
                self._stop_keepalives.set()
            self._stop_keepalives = None
            while self._streams:
                self._streams.popitem()[1].close()
        self._transport.close()

    def cancel(self) -> None:
        """Make `create` and `exec_persistent`, pending or later, raise CancelledError. Cleanup remains possible."""
        self._cancelled = True
        self.policy.cancel()
        self.abort_streams()

    def abort_streams(self, only_pod: str = "") -> None:
        """Make the pending calls of `exec_persistent` fail, in all pods or in the one with that name."""
        for (_, pod), stream in list(self._streams.items()):
            if only_pod in ("", pod):
                stream.abort()

    def _raise_if_cancelled(self) -> None:
        if self._cancelled:
            raise CancelledError

    def _require_kubelet(self, namespace: str, pod: str) -> None:
        """Do nothing. A subclass raises NotRunning or KubeletUnreachable if the pod's kubelet is down."""

    def _require_container(self, namespace: str, pod: str, container: str | None) -> None:
        """Do nothing. A subclass raises NotRunning if the container is known to be down."""

    def ping(self) -> None:
        """Read the namespace kube-system, without retries. Unlike /version, that also tests etcd. Raises ApiError."""
        self._send("GET", "/api/v1/namespaces/kube-system", {}, None)

    def ping_kubelet(self, namespace: str, pod: str, command: list[str], *, within: timedelta) -> None:
        """Test a pod's kubelet with a short command, without retries, for at most `within`. Raises as `ExecStream`."""
        self.before_request()
        path, deadline = f"/api/v1/namespaces/{namespace}/pods/{pod}/exec", deadline_in(within)
        with (
            timed(f"{self.region} exec {namespace}/{pod} {describe_command(command)}"),
            closing(self._open(path, command, deadline, stdin=False)) as stream,
        ):
            stream.wait(deadline)

    def get(self, path: str, **query: str) -> KubeObject:
        """Return the object at an API path. Raises ApiError."""
        return self._request("GET", path, query)

    def items(self, path: str, **query: str) -> list[KubeObject]:
        """Return the items of a collection, from the `view` if it has them. They must not be modified."""
        viewed = self.view.items(path, **query) if self._reads_view else None
        return self.list_pages(path, **query).items if viewed is None else viewed

    def list_pages(self, path: str, transform: Transform = trim, /, **query: str) -> ObjectList:
        """List a collection on the server, and transform the items of each page before requesting the next.

        If the continue token expires, the list starts again once. To continue would mix two states of the cluster.
        """
        with suppress_status(HTTPStatus.GONE):
            return self._list_pages(path, transform, query)
        return self._list_pages(path, transform, query)

    def _list_pages(self, path: str, transform: Transform, query: dict[str, str]) -> ObjectList:
        items: list[KubeObject] = []
        query = {"limit": str(PAGE_SIZE)} | query
        while True:
            page = self.get(path, **query)
            items += map(transform, page.pop("items", None) or ())
            metadata = page.get("metadata") or {}
            if not metadata.get("continue"):
                return ObjectList(items, metadata.get("resourceVersion", ""))
            query["continue"] = metadata["continue"]

    def credential_expiry(self) -> datetime | None:
        """Return when the credential expires; None if it does not say or a plugin renews it. Raises KubeconfigError."""
        return self._transport.credential_expiry()

    def has_namespace(self, name: str) -> bool:
        """Return whether the namespace exists."""
        with suppress_status(HTTPStatus.NOT_FOUND):
            self.get(f"/api/v1/namespaces/{name}")
            return True
        return False

    def create(self, path: str, body: KubeObject, **query: str) -> KubeObject:
        """Create an object in the collection at `path`, and return it. The run reports it if it is left behind."""
        self._raise_if_cancelled()
        self.before_request()  # an object that was never sent cannot be left behind
        metadata = body.get("metadata", {})
        if _is_read_only("POST", path, query) or "name" not in metadata or body.get("kind") == "Eviction":
            return self._post(path, query, body)
        owners = tuple(f"{owner['kind'].lower()}s/{owner['name']}" for owner in metadata.get("ownerReferences", ()))
        with creating(KubeResource(self.region, f"{path}/{metadata['name']}", owners), is_refusal=is_refusal):
            return self._post(path, query, body)

    def _post(self, path: str, query: Mapping[str, str], body: KubeObject) -> KubeObject:
        def awaits_quota(error: BaseException) -> bool:
            return isinstance(error, ApiError) and bool(_QUOTA_PENDING.search(error.reason))

        post = partial(self._request, "POST", path, query, body)
        return poll(post, until=lambda _: True, within=QUOTA_TIMEOUT, wait=0.2, transient=awaits_quota)

    def update(self, path: str, body: KubeObject, **query: str) -> KubeObject:
        """Replace the object at an API path, and return it as stored. Raises ApiError."""
        return self._request("PUT", path, query, body)

    def patch(self, path: str, changes: KubeObject) -> KubeObject:
        """Apply a JSON merge patch (RFC 7396)."""
        return self._request("PATCH", path, {}, changes)

    def delete(
        self, path: str, *, grace_seconds: int | None = None, uid: str | None = None, version: str | None = None
    ) -> None:
        """Delete an object and its dependents, if it exists. By default a pod gets its own grace period.

        The request is repeated if its response is lost. If the name can be reused, pass `uid`: a successor is then left
        alone. Or pass a resourceVersion as `version`: an object that has changed since is then an ApiError 409.
        """
        self.before_delete(path)
        options: KubeObject = {"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"}
        if grace_seconds is not None:
            options["gracePeriodSeconds"] = grace_seconds
        gone = [HTTPStatus.NOT_FOUND]
        if uid:
            options["preconditions"] = {"uid": uid}
            gone.append(HTTPStatus.CONFLICT)
        elif version:
            options["preconditions"] = {"resourceVersion": version}
        with suppress_status(*gone):
            self._request("DELETE", path, {}, options)
        record_deletion(KubeResource(self.region, path))

    def text(self, path: str, **query: str) -> str:
        """Read a container log.

        A log has no length or end marker, and status 200 is sent before its first line. To detect truncation, its last
        line is requested first: the log has to reach that line's timestamp.

        Raises:
            ApiError: it could not be read, or not to its end.
        """
        return self.policy.call(partial(self._whole_log, path, query | {"timestamps": "true"}))

    def _whole_log(self, path: str, query: dict[str, str]) -> str:
        last = self._text(path, query | {"tailLines": "1"})
        log = self._text(path, query)
        newer = max(LOG_TIMESTAMP.findall(log), default="") > max(LOG_TIMESTAMP.findall(last), default="")
        if last not in log and not newer:
            raise ApiError(self.region, f"GET {path}", 0, "the log is truncated")
        return LOG_TIMESTAMP.sub("", log)

    def _text(self, path: str, query: Mapping[str, str]) -> str:
        return self._send("GET", path, query, None).data.decode("utf-8", "replace")

    def watch(self, path: str, *, within: timedelta, since: str = "", **query: str) -> Iterator[tuple[str, KubeObject]]:
        """Yield (event type, object) for each change after the resourceVersion `since`, until `within` has elapsed.

        Without `since`, every existing object comes first, as "ADDED". An expired version is an ApiError 410.
        """
        deadline = deadline_in(within)
        if not since:
            items, since = self.list_pages(path, **query)
            yield from (("ADDED", item) for item in items)
        while (remaining := deadline - time.monotonic()) > 0:
            query |= {"watch": "true", "resourceVersion": since, "timeoutSeconds": str(int(remaining) + 1)}
            response = self.policy.call(partial(self._send, "GET", path, query, None, stream_for=remaining))
            with (
                self._api_errors(f"watch {path}"),
                ignore_errors(f"watching {path}", ReadTimeoutError, ProtocolError, SSLError),
                response,
            ):
                for event, resource in self._events(path, response):
                    since = resource["metadata"]["resourceVersion"]
                    yield event, resource

    def watch_once(self, path: str, *, since: str, period: timedelta) -> Iterator[tuple[str, KubeObject]]:
        """Yield the events and bookmarks of one watch request. It is not retried, and a broken one is an ApiError."""
        seconds = int(period.total_seconds())
        query = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "resourceVersion": since,
            "timeoutSeconds": str(seconds),
        }
        with self._api_errors(f"watch {path}"), self._send("GET", path, query, None, stream_for=seconds) as response:
            yield from self._events(path, response)

    def _events(self, path: str, response: BaseHTTPResponse) -> Iterator[tuple[str, KubeObject]]:
        for event in map(json.loads, filter(bytes.strip, response)):
            resource = event.get("object", {})
            if event.get("type", "ERROR") == "ERROR":
                reason = resource.get("message", "the response is not a watch event")
                raise ApiError(self.region, f"watch {path}", resource.get("code", 0), reason)
            yield event["type"], resource

    def _request(self, method: str, path: str, query: Mapping[str, str], body: KubeObject | None = None) -> KubeObject:
        def attempt() -> KubeObject:
            data = self._send(method, path, query, body).data
            with suppress(ValueError):
                if isinstance(document := json.loads(data), dict):
                    return document
            if b'"metadata"' not in data and "/secrets" not in path:  # a proxy's page, and no part of an object
                log_unparsed("the API server", data, f"{self.region} {method} {path}: not a JSON object")
            raise ApiError(self.region, f"{method} {path}", 0, "the response is not a JSON object")

        idempotent = method == "DELETE" or _is_read_only(method, path, query)  # RFC 9110, section 9.2.2
        return self.policy.call(attempt, idempotent=idempotent)

    def _send(
        self, method: str, path: str, query: Mapping[str, str], body: KubeObject | None, stream_for: float = 0
    ) -> BaseHTTPResponse:
        """Send one request without retries, and return the response. Raises ApiError unless it succeeds.

        If `stream_for` (s) is set, it extends the read timeout, and the body of a successful response is left unread.
        """
        self.before_request()
        seconds = self.policy.timeout.total_seconds()
        timeout = seconds / 3, seconds + stream_for
        action = f"{self.region} {method} {path}?{urlencode(query, safe='/=,')}".removesuffix("?")
        with (
            timed(action, change=not _is_read_only(method, path, query)) as entry,
            self._api_errors(f"{method} {path}"),
        ):
            response = self._transport.request(method, path, query, body, timeout=timeout, stream=bool(stream_for))
            entry.result = str(response.status)
            if response.status < HTTPStatus.MULTIPLE_CHOICES:
                return response
            reason = status_message(response.data)
            entry.result += f" {reason}"
        # A 502 is a proxy's (RFC 9110, section 15.6.3). A 503 can be the server's own, for one aggregated API.
        error_type = ApiUnreachable if response.status == HTTPStatus.BAD_GATEWAY else ApiError
        raise error_type(self.region, f"{method} {path}", response.status, reason, retry_after(response.headers))

    def _confirm_denial(self, error: RequestError) -> bool:
        """Return whether a SelfSubjectAccessReview confirms a 403. An API server that is starting sends false ones."""
        if (review := review_of_denial(str(error))) is None:
            return True
        try:
            return not json.loads(self._send("POST", SELF_REVIEWS, {}, review).data)["status"]["allowed"]
        except ApiError as failure:
            return not (failure.transient or failure.status == HTTPStatus.FORBIDDEN)
        except ValueError, KeyError:
            return False

    @contextmanager
    def _api_errors(self, request: str) -> Iterator[None]:
        try:
            yield
        except KubeconfigError as error:
            raise ApiError(self.region, request, 0, f"no credentials: {error}") from None
        except SSLError as error:
            closed = any(isinstance(cause, ssl.SSLEOFError | ssl.SSLZeroReturnError) for cause in error.args)
            raise (ApiUnreachable if closed else ApiTlsError)(self.region, request, 0, str(error)) from None
        except ConnectTimeoutError as error:  # includes a refused connection
            raise ApiNotListening(self.region, request, 0, str(error)) from None
        except HTTPError as error:
            raise ApiUnreachable(self.region, request, 0, str(error)) from None
        except (json.JSONDecodeError, UnicodeDecodeError) as error:
            raise ApiError(self.region, request, 0, str(error)) from None

    def exec(
        self,
        namespace: str,
        pod: str,
        command: list[str],
        *,
        within: timedelta = timedelta(0),
        stdin: bytes = b"",
        container: str | None = None,
        on_stdout: StdoutHandler | None = None,
        read_only: bool = True,
    ) -> ExecResult:
        """Run a command in a pod, by default in its first container, and wait for it to exit. Stdin stays open.

        `within` is the time that the command may spend waiting; the policy's timeout is added to it. A command that
        must not run twice is not `read_only`.

        Raises:
            PodGone: the pod was deleted or has terminated.
            DeadlineExceeded: it did not finish in time.
            ExecFailed: the stream could not be opened, or broke; or a script's output was cut short.
        """
        if read_only:  # a rollback is always attempted
            self._require_kubelet(namespace, pod)
            self._require_container(namespace, pod, container)
        run = partial(self._exec, namespace, pod, within=within, stdin=stdin, container=container, on_stdout=on_stdout)
        attempt = partial(run_to_completion, f"{self.region}/{pod}", command, run)
        with timed(f"{self.region} exec {namespace}/{pod} {describe_command(command)}", change=not read_only) as entry:
            result = self.policy.call(attempt, idempotent=read_only)
            entry.result = result.summary
        return result

    def _exec(
        self,
        namespace: str,
        pod: str,
        command: list[str],
        *,
        within: timedelta,
        stdin: bytes,
        container: str | None,
        on_stdout: StdoutHandler | None,
    ) -> ExecResult:
        with (
            self._execs,  # first, because waiting for other commands must not count against this one
            self._exec_errors(namespace, pod, within) as (path, deadline),
            closing(self._open(path, command, deadline, container, stdin=bool(stdin))) as stream,
        ):
            stream.write(stdin, deadline)
            return stream.wait(deadline, on_stdout)

    def exec_persistent(
        self,
        namespace: str,
        pod: str,
        command: list[str],
        *,
        preamble: bytes,
        stdin: bytes,
        within: timedelta,
        on_stdout: StdoutHandler | None = None,
    ) -> ExecResult:
        """Send `stdin` to a long-running command in a pod and return its response. Raises as `exec`, unretried.

        All requests to a pod share one stream. If there is none, the command is started and sent `preamble` first.
        The caller applies the policy, because only it can tell whether the response is complete.
        """
        self._raise_if_cancelled()
        self._require_kubelet(namespace, pod)
        with self._exec_errors(namespace, pod, within) as (path, deadline):

            def connect() -> ExecStream:
                with self._exec_slot(deadline), ExitStack() as cleanup:
                    stream = cleanup.enter_context(closing(self._open(path, command, deadline)))
                    stream.write(preamble, deadline)
                    self._raise_if_cancelled()
                    cleanup.pop_all()
                    return stream

            return self._stream_to(namespace, pod).request(connect, stdin, deadline, on_stdout)

    def start(self, namespace: str, pod: str, command: list[str], *, container: str | None = None) -> ExecStream:
        """Start a command that waits for input, and return its stream, which the caller closes. Raises as `exec`."""

        def attempt() -> ExecStream:
            with self._execs, self._exec_errors(namespace, pod, timedelta(0)) as (path, deadline):
                return self._open(path, command, deadline, container)

        with timed(f"{self.region} exec stream {namespace}/{pod} {describe_command(command)}"):
            return self.policy.call(attempt)

    def _stream_to(self, namespace: str, pod: str) -> MultiplexedStream:
        with self._streams_lock:
            stream = self._streams.get((namespace, pod))
            if stream is None or not stream.usable:
                if stream:
                    stream.close()
                stream = self._streams[namespace, pod] = MultiplexedStream()
            if self._stop_keepalives is None:
                self._stop_keepalives = stop = threading.Event()
                threading.Thread(target=self._send_keepalives, args=(stop,), name="keepalive", daemon=True).start()
            return stream

    def _send_keepalives(self, stop: threading.Event) -> None:
        """Send keepalives on the persistent exec streams until `stop` is set.

        A stream that closed would have to be reopened, and the agent's code sent to the pod again.
        """
        while not stop.wait(KEEPALIVE_INTERVAL.total_seconds()):
            for stream in list(self._streams.values()):
                stream.keep_alive()

    @contextmanager
    def _exec_slot(self, deadline: float) -> Iterator[None]:
        if not self._execs.acquire(timeout=max(0.0, deadline - time.monotonic())):
            raise DeadlineExceeded("no exec could start")
        try:
            yield
        finally:
            self._execs.release()

    @contextmanager
    def _exec_errors(self, namespace: str, pod: str, within: timedelta) -> Iterator[tuple[str, float]]:
        """Yield (API path of the pod's exec, monotonic deadline), and add the pod's name to the block's exec errors."""
        self.before_request()
        path, pod_id = f"/api/v1/namespaces/{namespace}/pods/{pod}", f"{self.region}/{pod}"
        within += self.policy.timeout
        try:
            yield f"{path}/exec", deadline_in(within)
        except DeadlineExceeded:
            raise DeadlineExceeded(
                f"{pod_id}: the command did not finish within {within.total_seconds():g} s"
            ) from None
        except ExecFailed as error:
            self._raise_if_cancelled()
            if error.status != HTTPStatus.TOO_MANY_REQUESTS:
                self._raise_if_gone(path, pod_id)
            raise ExecFailed(f"{pod_id}: {error}", error.status, error.retry_after) from None

    def _open(
        self, path: str, command: list[str], deadline: float, container: str | None = None, *, stdin: bool = True
    ) -> ExecStream:
        options = {"stdout": "true", "stderr": "true", "stdin": "true" if stdin else None, "container": container}
        query = [("command", argument) for argument in command] + [
            (name, value) for name, value in options.items() if value
        ]
        try:
            return ExecStream(self._transport, path, query, deadline)
        except ExecFailed as error:
            if SEVERAL_CONTAINERS not in str(error):
                raise
        # The error's own list begins with the init containers, which have ended.
        first = self.get(path.removesuffix("/exec"))["spec"]["containers"][0]["name"]
        return ExecStream(self._transport, path, [*query, ("container", first)], deadline)

    def _raise_if_gone(self, path: str, pod_id: str) -> None:
        """Raise PodGone if the pod was deleted or has terminated, to tell that apart from a broken exec stream."""
        try:
            pod = self.get(path)
        except ApiError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                raise PodGone(f"{pod_id} no longer exists") from error
            return
        phase = pod.get("status", {}).get("phase", "")
        if pod["metadata"].get("deletionTimestamp") or phase in ("Succeeded", "Failed"):
            raise PodGone(f"{pod_id} is {'being deleted' if phase == 'Running' else phase.lower()}")
