"""A small asyncio client for the Kubernetes API, and the reflector that keeps a local copy of a list up to date.

Objects are plain JSON dictionaries: the lab's components own what they read, and foreign fields must survive a
round trip.
"""

import asyncio
import json
import logging
import random
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Self

import aiohttp

from meshproof.lab.kube.objects import KubeObject as KubeObject
from meshproof.lab.kube.objects import Resource as Resource
from meshproof.lab.runtime import netns as namespaces
from meshproof.lab.runtime.identities import ApiIdentity
from meshproof.lab.runtime.kernel import KernelError

log = logging.getLogger(__name__)

type Handler = Callable[["Change"], None]

REQUEST_TIMEOUT_S = 30.0
REQUEST_CONNECTIONS = 8
WATCH_TIMEOUT_S = 300
_KEEPALIVE = {
    socket.TCP_SYNCNT: 2,
    socket.TCP_KEEPIDLE: 2,
    socket.TCP_KEEPINTVL: 1,
    socket.TCP_KEEPCNT: 3,
    socket.TCP_USER_TIMEOUT: 5000,
}
"""TCP options that detect a lost peer within about 5 s. They are seconds and counts; the last is in milliseconds."""

DEBOUNCE_S = 0.02
RETRY_FIRST_S = 0.02
RETRY_MOST_S = 2.0


CONFIG_MAPS = Resource("", "v1", "configmaps", "ConfigMap")
NAMESPACES = Resource("", "v1", "namespaces", "Namespace", namespaced=False)
NODES = Resource("", "v1", "nodes", "Node", namespaced=False)
PODS = Resource("", "v1", "pods", "Pod")
SECRETS = Resource("", "v1", "secrets", "Secret")
SERVICE_ACCOUNTS = Resource("", "v1", "serviceaccounts", "ServiceAccount")
SERVICES = Resource("", "v1", "services", "Service")
DAEMON_SETS = Resource("apps", "v1", "daemonsets", "DaemonSet")
DEPLOYMENTS = Resource("apps", "v1", "deployments", "Deployment")
ENDPOINT_SLICES = Resource("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice")


class ApiError(Exception):
    """The API server refused a request. The message has the method, path, HTTP status, reason and server's message."""


class NotFound(ApiError):  # noqa: N818 - Kubernetes' own names for its answers
    """404: no such object, or no such kind."""


class Conflict(ApiError):  # noqa: N818
    """409: the object has changed since it was read, or a precondition does not hold."""


class AlreadyExists(Conflict):
    """HTTP 409 from the API server: an object with the same name already exists."""


class Gone(ApiError):  # noqa: N818
    """HTTP 410: the requested resourceVersion is too old, so the caller must list again."""


class Unreachable(ApiError):  # noqa: N818
    """No answer: the server is down, or the connection broke."""


_BY_CODE: Mapping[int, type[ApiError]] = {404: NotFound, 409: Conflict, 410: Gone}


def error_from_status(status: Mapping[str, Any], code: int, request: str) -> ApiError:
    """Return the ApiError for a Kubernetes `Status` object. `code` is the HTTP status, used if `status` has none."""
    code = int(status.get("code") or code)
    reason = str(status.get("reason") or "")
    kind = AlreadyExists if reason == "AlreadyExists" else _BY_CODE.get(code, ApiError)
    return kind(f"{request}: {code} {reason}: {status.get('message') or ''}")


@dataclass(frozen=True)
class ObjectList:
    """The objects of a Kubernetes list response, and the resourceVersion from which to start a watch."""

    items: tuple[KubeObject, ...]
    resource_version: str


class ChangeKind(Enum):
    """The type of a Kubernetes watch event."""

    ADDED = "ADDED"
    MODIFIED = "MODIFIED"
    DELETED = "DELETED"
    BOOKMARK = "BOOKMARK"
    """Nothing has changed up to the object's version. A reflector's handlers never see it."""


@dataclass(frozen=True)
class Change:
    """A watch event: the object's current (if deleted, last) state, and its previous state if known."""

    kind: ChangeKind
    object: KubeObject
    previous: KubeObject | None = None


class ApiClient:
    """An asyncio client for one Kubernetes API server and one bearer token. Use as an async context manager.

    Args:
        url: the API server's URL, such as "https://127.0.0.1:6443".
        ca: PEM file, or its text, with the authority that signed the server's certificate, which is always verified.
        token: bearer token.
        name: the value of the User-Agent header.
        netns: the network namespace to connect from, None for the process's own. Connections over the lab's networks
            are lost without an error when a network is cut, so they use TCP keepalive.
    """

    def __init__(
        self, url: str, *, ca: Path | str, token: str, name: str = "meshproof", netns: str | None = None
    ) -> None:
        self.url = url.rstrip("/")
        self._netns = netns
        self._tls = (
            ssl.create_default_context(cafile=str(ca))
            if isinstance(ca, Path)
            else ssl.create_default_context(cadata=ca)
        )
        self._headers = {"Authorization": f"Bearer {token}", "User-Agent": name, "Accept": "application/json"}
        self._requests: aiohttp.ClientSession | None = None
        self._watches: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        # Watches hold their connections for minutes: in a pool of their own they cannot starve the requests.
        self._requests = self._session(REQUEST_CONNECTIONS, aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S))
        self._watches = self._session(0, aiohttp.ClientTimeout(total=None, sock_connect=REQUEST_TIMEOUT_S))
        return self

    async def __aexit__(self, *_exception: object) -> None:
        for session in (self._requests, self._watches):
            if session is not None:
                await session.close()

    def _session(self, connections: int, timeout: aiohttp.ClientTimeout) -> aiohttp.ClientSession:
        connector = aiohttp.TCPConnector(
            ssl=self._tls,
            limit=connections,
            keepalive_timeout=60,
            socket_factory=self._open_socket if self._netns else None,
        )
        return aiohttp.ClientSession(connector=connector, timeout=timeout, headers=self._headers)

    def _open_socket(self, address: tuple[Any, ...]) -> socket.socket:
        family, kind, protocol, *_ = address
        opened = namespaces.open_socket(self._netns or "", family, kind, protocol)
        opened.setblocking(False)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE.items():
            opened.setsockopt(socket.IPPROTO_TCP, option, value)
        return opened

    async def request(
        self,
        method: str,
        path: str,
        *,
        body: Any = None,
        query: Mapping[str, str] | None = None,
        content_type: str = "application/json",
    ) -> KubeObject:
        """Send one request and return the decoded response.

        Raises:
            ApiError: the server refused it (a subclass tells how), or was not reached (Unreachable).
        """
        if self._requests is None:
            raise RuntimeError("the client is used as `async with ApiClient(...)`")
        data = None if body is None else json.dumps(body, separators=(",", ":")).encode()
        headers = {"Content-Type": content_type} if data is not None else {}
        name = f"{method} {path}"
        try:
            async with self._requests.request(
                method, self.url + path, data=data, params=query, headers=headers
            ) as response:
                raw = await response.read()
                code = response.status
        except (aiohttp.ClientError, TimeoutError) as error:
            raise _unreachable(name, error) from error
        answer = _decode(raw)
        if code >= 400:
            raise error_from_status(answer, code, name)
        return answer

    async def get(self, resource: Resource, name: str, namespace: str | None = None) -> KubeObject:
        """Read one object. Raises NotFound if there is none."""
        return await self.request("GET", resource.path(namespace, name))

    async def list(self, resource: Resource, namespace: str | None = None, **query: str) -> ObjectList:
        """Read all objects of a kind, in one namespace or in all. `query` has the API's selector parameters."""
        answer = await self.request("GET", resource.path(namespace), query=query)
        # Items of a list carry neither kind nor apiVersion; whoever keeps one needs both.
        identity = {"apiVersion": resource.api_version, "kind": resource.kind}
        items = tuple(identity | item for item in answer.get("items") or ())
        return ObjectList(items, answer["metadata"]["resourceVersion"])

    async def create(self, resource: Resource, obj: KubeObject) -> KubeObject:
        """Create the object in the namespace that its metadata names. Raises AlreadyExists if the name is taken."""
        path = resource.path(obj["metadata"].get("namespace"))
        return await self.request("POST", path, body={"apiVersion": resource.api_version, "kind": resource.kind} | obj)

    async def replace(self, resource: Resource, obj: KubeObject) -> KubeObject:
        """Write the whole object. Raises Conflict if its resourceVersion is not the newest."""
        meta = obj["metadata"]
        path = resource.path(meta.get("namespace"), meta["name"])
        return await self.request("PUT", path, body={"apiVersion": resource.api_version, "kind": resource.kind} | obj)

    async def patch(
        self,
        resource: Resource,
        name: str,
        patch: Any,
        namespace: str | None = None,
        *,
        subresource: str | None = None,
    ) -> KubeObject:
        """Apply a JSON merge patch (RFC 7386)."""
        path = resource.path(namespace, name, subresource)
        return await self.request("PATCH", path, body=patch, content_type="application/merge-patch+json")

    async def patch_status(
        self, resource: Resource, name: str, status: Mapping[str, Any], namespace: str | None = None
    ) -> KubeObject:
        """Merge `status` into the object's status: keys that are not named stay, and lists are replaced whole."""
        return await self.patch(resource, name, {"status": status}, namespace, subresource="status")

    async def delete(
        self, resource: Resource, name: str, namespace: str | None = None, *, uid: str | None = None
    ) -> KubeObject:
        """Request an object's deletion. Raises Conflict if `uid` is given and is not the object's."""
        body: KubeObject = {"apiVersion": "v1", "kind": "DeleteOptions"}
        if uid is not None:
            body["preconditions"] = {"uid": uid}
        return await self.request("DELETE", resource.path(namespace, name), body=body)

    async def watch(
        self, resource: Resource, resource_version: str, namespace: str | None = None, **query: str
    ) -> AsyncIterator[Change]:
        """Yield the changes after `resource_version` until the server ends the watch.

        Raises:
            Gone: the version is too old; list again.
            ApiError: the server refused, or the connection broke (Unreachable).
        """
        if self._watches is None:
            raise RuntimeError("the client is used as `async with ApiClient(...)`")
        path = resource.path(namespace)
        query |= {
            "watch": "true",
            "resourceVersion": resource_version,
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(WATCH_TIMEOUT_S),
        }
        name = f"WATCH {path}"
        try:
            async with self._watches.get(self.url + path, params=query) as response:
                if response.status >= 400:
                    raise error_from_status(_decode(await response.read()), response.status, name)
                async for line in _lines(response.content):
                    event = json.loads(line)
                    if event["type"] == "ERROR":
                        raise error_from_status(event["object"], 500, name)
                    yield Change(ChangeKind(event["type"]), event["object"])
        except (aiohttp.ClientError, TimeoutError) as error:
            raise _unreachable(name, error) from error


type Clients = Mapping[tuple[str, ApiIdentity], ApiClient]
"""API clients by region and identity."""


class Reflector:
    """A local cache of the Kubernetes objects of one kind, kept current by list and watch.

    Handlers are plain functions, called in the event loop for every change, in the order of the changes; they must not
    block, and usually put a key into a queue. After a lost watch the reflector lists again and reports the difference,
    so a handler never misses the last state of an object, though it may miss states in between.

    Attributes:
        synced: set once the first list has been handed to the handlers.
    """

    def __init__(self, client: ApiClient, resource: Resource, *, namespace: str | None = None, **query: str) -> None:
        self.resource = resource
        self.synced = asyncio.Event()
        self._client = client
        self._namespace = namespace
        self._query = query
        self._objects: dict[tuple[str, str], KubeObject] = {}
        self._handlers: list[Handler] = []

    def add_handler(self, handler: Handler) -> None:
        """Call `handler` for every change from now on, and at once for each object already known, as added."""
        self._handlers.append(handler)
        for obj in tuple(self._objects.values()):
            self._call(handler, Change(ChangeKind.ADDED, obj))

    def get(self, name: str, namespace: str | None = None) -> KubeObject | None:
        """Return the object of that name, or None. It is shared: do not change it."""
        return self._objects.get((namespace or "", name))

    def __iter__(self) -> Iterator[KubeObject]:
        return iter(tuple(self._objects.values()))

    def __len__(self) -> int:
        return len(self._objects)

    async def run(self) -> None:
        """List and watch until cancelled. A failed request is retried with a backoff of up to 2 s."""
        delay = RETRY_FIRST_S
        version: str | None = None
        while True:
            try:
                if version is None:
                    version = await self._list()
                    delay = RETRY_FIRST_S
                async for change in self._client.watch(self.resource, version, self._namespace, **self._query):
                    if change.kind is not ChangeKind.BOOKMARK:
                        self._publish(change)
                    version = _version(change.object)
                    delay = RETRY_FIRST_S
                await asyncio.sleep(RETRY_FIRST_S)  # a server that ends watches at once must not make this a busy loop
            except Gone:
                version = None
            except ApiError as error:
                log.debug("%s: trying again in %.2f s", error, delay)
                if not isinstance(error, Unreachable):
                    version = None
                await asyncio.sleep(delay * random.uniform(0.5, 1.0))  # noqa: S311 - spreads the clients, no secret
                delay = min(2 * delay, RETRY_MOST_S)

    async def _list(self) -> str:
        answer = await self._client.list(self.resource, self._namespace, **self._query)
        fresh = {_key(obj): obj for obj in answer.items}
        for key in self._objects.keys() - fresh.keys():
            self._publish(Change(ChangeKind.DELETED, self._objects[key]))
        for key, obj in fresh.items():
            known = self._objects.get(key)
            if known is None:
                self._publish(Change(ChangeKind.ADDED, obj))
            elif _version(known) != _version(obj):
                self._publish(Change(ChangeKind.MODIFIED, obj))
        self.synced.set()
        return answer.resource_version

    def _publish(self, change: Change) -> None:
        key = _key(change.object)
        previous = self._objects.pop(key, None)
        if change.kind is not ChangeKind.DELETED:
            self._objects[key] = change.object
        told = Change(change.kind, change.object, previous)
        for handler in self._handlers:
            self._call(handler, told)

    def _call(self, handler: Handler, change: Change) -> None:
        try:
            handler(change)
        except Exception:  # one handler's bug must not cost the others their events
            log.exception("handler of %s failed", self.resource.plural)


async def synced(*reflectors: Reflector) -> None:
    """Wait until every reflector has filled its cache from its initial list request."""
    for reflector in reflectors:
        await reflector.synced.wait()


async def run_all(*coroutines: Coroutine[Any, Any, None]) -> None:
    """Run coroutines concurrently until all have ended. If one fails, the others are cancelled."""
    async with asyncio.TaskGroup() as tasks:
        for coroutine in coroutines:
            tasks.create_task(coroutine)


async def reconcile(
    action: Callable[[], Awaitable[None]], *reflectors: Reflector, changed: asyncio.Event | None = None
) -> None:
    """Run a controller's loop: start the reflectors, and call `action` once they have synced and after each change.

    A burst of changes causes one call. An action that fails in the API or in the kernel is repeated after a second.
    Setting `changed` requests a call too.
    """
    pending = changed or asyncio.Event()
    for reflector in reflectors:
        reflector.add_handler(lambda _change: pending.set())

    async def loop() -> None:
        await synced(*reflectors)
        while True:
            pending.clear()
            try:
                await action()
            except (ApiError, KernelError) as error:
                log.warning("%s: %s", action.__qualname__, error)
                await asyncio.sleep(1)
                continue
            await pending.wait()
            await asyncio.sleep(DEBOUNCE_S)

    await run_all(loop(), *(reflector.run() for reflector in reflectors))


def _key(obj: KubeObject) -> tuple[str, str]:
    meta = obj["metadata"]
    return meta.get("namespace") or "", meta["name"]


def _version(obj: KubeObject) -> str:
    version: str = obj["metadata"]["resourceVersion"]
    return version


def _decode(raw: bytes) -> KubeObject:
    try:
        answer = json.loads(raw)
    except ValueError:
        return {"message": raw[:200].decode(errors="replace")}
    return answer if isinstance(answer, dict) else {"message": str(answer)}


def _unreachable(request: str, error: BaseException) -> Unreachable:
    return Unreachable(f"{request}: 0 Unreachable: {str(error) or type(error).__name__}")


async def _lines(stream: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    # The stream's own line reader gives up on a line longer than its buffer; an object may be a megabyte.
    rest = b""
    async for chunk in stream.iter_any():
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            if line.strip():
                yield line
