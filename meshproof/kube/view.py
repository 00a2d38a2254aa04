"""One view of a cluster's nodes, pods, Services and EndpointSlices: each kind is listed once and then watched.

A read never returns objects that the server last confirmed more than `MAX_AGE` ago. If a watch has failed or is silent,
the next read lists the kind again, and raises the error if that fails too. The informer of the `kubernetes` package is
not used: it cannot list plain JSON, and keeps serving its cache after an error.

A watch confirms only the API server's own cache, which falls behind unnoticed if that server has lost its etcd.
"""

import math
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from itertools import takewhile
from typing import Protocol

from meshproof.kube.errors import ApiError
from meshproof.kube.objects import KubeObject, ObjectList, Transform, is_kept_whole, reduce_node, reduce_pod, trim
from meshproof.logs import ignore_errors

NODES = "/api/v1/nodes"
PODS = "/api/v1/pods"
SERVICES = "/api/v1/services"
ENDPOINT_SLICES = "/apis/discovery.k8s.io/v1/endpointslices"

SERVICE_NAME_LABEL = "kubernetes.io/service-name"
"""The label by which an EndpointSlice names its Service."""

WATCH_PERIOD = timedelta(seconds=5)
"""The server ends each watch after this time. Nothing else tells a quiet cluster from one that has lost power."""

MAX_AGE = 2 * WATCH_PERIOD
MAX_CHANGES = 10_000
"""The most changes that a view keeps per kind of object. Older ones are forgotten."""

_EQUALITY = re.compile(r"([\w./-]+)=([\w.-]*)")


class ListerWatcher(Protocol):
    """The list and watch requests that a `ClusterView` needs from an API client, such as `Cluster`."""

    def list_pages(self, path: str, transform: Transform, /) -> ObjectList:
        """List the objects at an API path, and apply `transform` to each."""

    def watch_once(self, path: str, /, *, since: str, period: timedelta) -> Iterator[tuple[str, KubeObject]]:
        """Yield (event type, object) from a watch that starts at the resourceVersion `since` and lasts `period`."""


@dataclass(frozen=True)
class Change:
    """A change of one object. A replacement with the same name is a deletion followed by a creation.

    Attributes:
        at: the `time.monotonic` at which the view learnt of it.
        before: the object before the change; None for a creation.
        after: the object after the change; None for a deletion.
    """

    at: float
    before: KubeObject | None
    after: KubeObject | None


class ClusterView:
    """A thread-safe watch cache of a cluster's Nodes, Pods, Services and EndpointSlices. Do not modify its objects.

    Each kind is listed on its first use.

    Args:
        api: the cluster's API client.
        namespaces: the namespaces whose pods keep all fields, as hostNetwork pods do. Other pods are stripped.
    """

    def __init__(self, api: ListerWatcher, namespaces: Collection[str]) -> None:
        self._namespaces = namespaces
        self._informers = {
            NODES: Informer(api, NODES, reduce_node),
            PODS: Informer(api, PODS, partial(reduce_pod, namespaces=namespaces)),
            SERVICES: Informer(api, SERVICES, trim),
            ENDPOINT_SLICES: Informer(api, ENDPOINT_SLICES, trim),
        }

    def items(self, path: str, **query: str) -> list[KubeObject] | None:
        """Return a collection's items from the cache; None if the cache cannot answer this query. Raises ApiError."""
        if path in self._informers and not query:
            return self._informers[path].items()
        if path == PODS and query.keys() == {"labelSelector"} and self._informers[PODS].is_current:
            return self._select_pods(query["labelSelector"])
        return None

    def peek(self, path: str, name: str, namespace: str = "") -> KubeObject | None:
        """Return one object without a request; None if there is none, or if its kind is not being watched."""
        return self._informers[path].peek(f"{namespace}/{name}")

    def mark(self, *paths: str) -> float:
        """Start watching the collections at `paths`, and return the current monotonic time (s). Raises ApiError.

        Pass the time to `changes` to get the changes from now on.
        """
        for path in paths:
            self._informers[path].synchronize()
        return time.monotonic()

    def is_current(self, *paths: str) -> bool:
        """Return whether the cache of each collection in `paths` is kept up to date by a working watch."""
        return all(self._informers[path].is_current for path in paths)

    def is_watch_denied(self, *paths: str) -> bool:
        """Return whether the API server allowed listing one of the collections at `paths`, but denied watching it."""
        return any(self._informers[path].watch_denied for path in paths)

    def changes(self, path: str, since: float) -> list[Change]:
        """Return the cached changes of a collection since a time from `mark`, oldest first, without a request."""
        return self._informers[path].changes(since)

    def close(self) -> None:
        """Stop watching. The connections end within `WATCH_PERIOD`."""
        for informer in self._informers.values():
            informer.stop()

    def _select_pods(self, selector: str) -> list[KubeObject] | None:
        """Return the cached pods that match an equality selector; None for other selectors or stripped pods."""
        terms = [_EQUALITY.fullmatch(term) for term in selector.split(",")]
        if not all(terms):
            return None
        labels = {term.groups() for term in terms if term}
        pods = [pod for pod in self._informers[PODS].items() if labels <= (pod["metadata"].get("labels") or {}).items()]
        return pods if all(is_kept_whole(pod, self._namespaces) for pod in pods) else None


class Informer:
    """A cache of the Kubernetes objects of one kind, which a watch thread keeps up to date."""

    def __init__(
        self, api: ListerWatcher, path: str, transform: Transform, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.watch_denied = False
        self._api = api
        self._path = path
        self._transform = transform
        self._clock = clock
        self._listing = threading.Lock()
        self._attempts = 0
        self._error: ApiError | None = None
        self._lock = threading.Lock()  # for the fields below
        self._objects: dict[str, KubeObject] = {}
        self._changes: deque[Change] = deque(maxlen=MAX_CHANGES)
        self._confirmed_at = -math.inf
        self._watcher: threading.Thread | None = None

    @property
    def is_current(self) -> bool:
        """Whether the watch works, so that a read of the objects needs no request."""
        return self._watcher is not None and self._clock() - self._confirmed_at < MAX_AGE.total_seconds()

    def items(self) -> list[KubeObject]:
        """Return the objects in the server's order. Raises ApiError."""
        self.synchronize()
        with self._lock:
            return [self._objects[key] for key in sorted(self._objects)]

    def peek(self, key: str) -> KubeObject | None:
        """Return the cached object with the key NAMESPACE/NAME; None if it is absent or the cache is stale."""
        with self._lock:
            return self._objects.get(key) if self.is_current else None

    def changes(self, since: float) -> list[Change]:
        """Return the changes that were seen after a monotonic time (s)."""
        with self._lock:
            return list(takewhile(lambda change: change.at >= since, reversed(self._changes)))[::-1]

    def synchronize(self) -> None:
        """List the objects and start a watch, unless the cache is current. Concurrent callers share one ApiError."""
        attempts = self._attempts
        with self._listing:
            if self.is_current:
                return
            if attempts == self._attempts:
                self._error = None
                try:
                    self._replace(self._api.list_pages(self._path, self._transform))
                except ApiError as error:
                    self._error = error
                self._attempts += 1
            if self._error:
                raise self._error

    def stop(self) -> None:
        """End the watch. A later read lists again."""
        with self._lock:
            self._watcher = None

    def _replace(self, listed: ObjectList) -> None:
        objects = {_key(item): item for item in listed.items}
        with self._lock:
            if self._confirmed_at > -math.inf:
                for key in self._objects | objects:
                    self._store(key, objects.get(key))
            else:
                self._objects = objects
            self._confirmed_at = self._clock()
            self._watcher = threading.Thread(target=self._watch, args=(listed.version,), name="watch", daemon=True)
            self._watcher.start()

    def _store(self, key: str, after: KubeObject | None) -> None:
        before = self._objects.get(key)
        if before == after:
            return
        if before and after and before["metadata"].get("uid") != after["metadata"].get("uid"):
            self._changes.append(Change(self._clock(), before, None))
            before = None
        self._changes.append(Change(self._clock(), before, after))
        if after is None:
            del self._objects[key]
        else:
            self._objects[key] = after

    def _watch(self, version: str) -> None:
        """Update the cache from the resourceVersion `version` on, until the watch stops or fails, as with 410 Gone.

        The next reader of the cache then lists the objects again, and reports any error.
        """
        try:
            with ignore_errors(f"watching {self._path}", ApiError):
                version = version and self._watch_first_period(version)
                while version:
                    version = self._watch_one_period(version)
        finally:
            with self._lock:
                if self._watcher is threading.current_thread():
                    self._watcher = None

    def _watch_first_period(self, version: str) -> str:
        """Run the first watch request and return the next resourceVersion. A 403 sets `watch_denied` and is raised.

        The 403 shows a missing permission, because the server has just answered the list request.
        """
        try:
            version = self._watch_one_period(version)
        except ApiError as error:
            self.watch_denied = error.status == HTTPStatus.FORBIDDEN
            raise
        self.watch_denied = False
        return version

    def _watch_one_period(self, version: str) -> str:
        """Apply one watch request's events to the cache. Return the resourceVersion to continue from; "" to stop."""
        started = self._clock()
        for event, item in self._api.watch_once(self._path, since=version, period=WATCH_PERIOD):
            version = item["metadata"]["resourceVersion"]
            with self._lock:
                if self._watcher is not threading.current_thread():
                    return ""
                if event != "BOOKMARK":
                    self._store(_key(item), None if event == "DELETED" else self._transform(item))
        # A server ends a watch early when it shuts down, or when the client cannot keep up.
        ended_early = self._clock() - started < WATCH_PERIOD.total_seconds() / 2
        with self._lock:
            if ended_early or self._watcher is not threading.current_thread():
                return ""
            self._confirmed_at = min(self._clock(), started + WATCH_PERIOD.total_seconds())
        return version


def _key(item: KubeObject) -> str:
    return f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}"
