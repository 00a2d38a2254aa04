"""Forward loopback ports through a probe pod, so that database connections originate in its region.

All connections of a region share one exec stream to the agent's relay. It exits when its stdin closes, so nothing
is left in the pod if the runner dies.
"""

import selectors
import socket
import threading
from collections import defaultdict, deque
from collections.abc import Collection
from concurrent.futures import CancelledError
from datetime import timedelta

from meshproof.analysis.dns.zones import zone_of
from meshproof.concurrency import map_concurrently
from meshproof.kube.errors import PodGone, ProbeError
from meshproof.kube.exec import ExecStream, deadline_in
from meshproof.kube.frames import DATA, END, OPEN, frame, pop_frames
from meshproof.model.database_condition import Endpoint
from meshproof.probes.runtime.agent_bundle import COMMAND, RELAY, agent_program
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

LOOPBACK = "127.0.0.1"
CHUNK = 1 << 15
TIMEOUT = timedelta(seconds=10)
"""The timeout for opening the exec stream, for connecting from the pod, and for each send."""

IDLE_TIMEOUT = timedelta(minutes=5)
"""The relay exits after this long without input."""

PING_INTERVAL = timedelta(seconds=20)
"""The time between pings on an idle exec stream. Load balancers drop idle connections, some after 60 s."""

TunnelTarget = tuple[str, int]
"""(host, port); the host is resolved in the region."""

CONTROL = (LOOPBACK, 0)
"""The target of the tunnel's positive control, which a live relay refuses."""


class Tunnels:
    """A `Dialer` that connects through probe pods, or directly to `database.access.addresses`.

    Attributes:
        silent: endpoints that have timed out. Connections to them fail at once.
        unused: regions that get no tunnel. Connections from them fail at once, and `failure` does not report that.
    """

    silent: frozenset[Endpoint] = frozenset()
    unused: Collection[str] = ()

    def __init__(self, clusters: Clusters, probe_set: ProbeSet) -> None:
        self._clusters = clusters
        self._probe_set = probe_set
        access, database = clusters.fleet.database, clusters.fleet.plan.database
        self._sql_port = database.sql_port if database else 0
        self._addresses = {region: (host, port) for region, host, port in access.addresses} if access else {}
        self._tunnels: dict[str, _Tunnel] = {}
        self._lock = threading.Lock()

    def forward(self, region: str, host: str, port: int) -> tuple[str, int]:
        """Return the (address, port) at which a client of the region reaches host:port.

        SQL connections bypass the tunnel if both the client's and the host's region have a declared address.

        Raises:
            OSError: the declared address cannot be resolved, the endpoint is `silent`, or the region is `unused`.
        """
        if region in self.unused:
            raise OSError(str(self._probe_set.absence(region)))
        if (region, host, port) in self.silent:
            raise OSError(f"port {port} does not answer clients in {region}")
        if port == self._sql_port and region in self._addresses:
            for host_region in (region, *self._addresses):  # a zone that regions have in common resolves locally
                declared_host, declared_port = self._addresses[host_region]
                if host.endswith(f".{zone_of(self._clusters.fleet.plan, host_region)}"):
                    return socket.gethostbyname(declared_host), declared_port
        with self._lock:
            return self._tunnel(region).forward((host, port))

    def start(self) -> None:
        """Start every region's relay, so that the time this takes does not count against a database request."""
        with self._lock:
            regions = dict.fromkeys(pod.region for pod in self._probe_set.clients())
            tunnels = [self._tunnel(region) for region in regions if region not in self.unused]
        map_concurrently(_Tunnel.check, tunnels)

    def use(self, probe_set: ProbeSet) -> None:
        """Connect through these pods from now on. Connections through any other pod are closed."""
        with self._lock:
            self._probe_set = probe_set
            for region, tunnel in self._tunnels.items():
                tunnel.use([pod for pod in probe_set.clients() if pod.region == region])

    def _tunnel(self, region: str) -> _Tunnel:
        if region not in self._tunnels:
            pods = [pod for pod in self._probe_set.clients() if pod.region == region]
            self._tunnels[region] = _Tunnel(self._clusters, region, pods, str(self._probe_set.absence(region)))
        return self._tunnels[region]

    def last_error(self, region: str, host: str, port: int) -> str:
        """Return the error of the last connection to that target, or ""."""
        tunnel = self._tunnels.get(region)
        return tunnel.errors[host, port] if tunnel else ""

    def failure(self) -> str:
        """Return the error of a tunnel that has ever failed or is unresponsive now, or "".

        A client cannot distinguish such a failure from a database failure.
        """
        return next(filter(None, (tunnel.check() for tunnel in self._tunnels.values())), "")

    def responds(self, region: str) -> bool:
        """Return whether the relay in the region's probe pod answers now. The database is not contacted."""
        with self._lock:
            tunnel = self._tunnel(region)
            tunnel.forward(CONTROL)
        return tunnel.responds()

    def close(self) -> None:
        """Close all tunnels."""
        with self._lock:
            tunnels, self._tunnels = self._tunnels, {}
        for tunnel in tunnels.values():
            tunnel.close()


class _Tunnel(threading.Thread):
    """The listeners and relay of one region, served by one thread. `errors` has the last error per target."""

    def __init__(self, clusters: Clusters, region: str, pods: list[ProbePod], absence: str) -> None:
        super().__init__(name=f"tunnel-{region}", daemon=True)
        self.errors: defaultdict[TunnelTarget, str] = defaultdict(str)
        self._failure = ""
        self._clusters = clusters
        self._region = region
        self._absence = absence
        self._pods = deque(pods)
        self._relay_pod: ProbePod | None = None
        self._listeners: dict[TunnelTarget, socket.socket] = {}
        self._selector = selectors.DefaultSelector()
        self._clients: dict[int, tuple[TunnelTarget, socket.socket]] = {}
        self._last_id = 0
        self._frames_received = 0
        self._stream: ExecStream | None = None
        self._waker, wakeup = socket.socketpair()
        self._selector.register(wakeup, selectors.EVENT_READ, None)
        self.start()

    def forward(self, target: TunnelTarget) -> tuple[str, int]:
        """Return the address of the target's listener, creating it if needed. Not thread-safe."""
        if target not in self._listeners:
            listener = socket.create_server((LOOPBACK, 0), backlog=64)
            self._listeners[target] = listener
            self._selector.register(listener, selectors.EVENT_READ, target)
        return LOOPBACK, int(self._listeners[target].getsockname()[1])

    def use(self, pods: list[ProbePod]) -> None:
        """Relay through these pods from now on, and abort the exec stream if its pod is not among them.

        The stream to a pod whose node has failed would not end by itself.
        """
        self._pods = deque(pods)
        if (stream := self._stream) and self._relay_pod not in pods:
            stream.abort()

    def check(self) -> str:
        """Return the error if this tunnel has ever failed or does not respond now; otherwise ""."""
        if not self._failure:
            self.responds()
        return self._failure and f"the tunnel to {self._region} failed: {self._failure}"

    def responds(self) -> bool:
        """Return whether the relay in the probe pod is alive: it must answer a test connection to `CONTROL`."""
        # A relay that is not running yet takes an exec, and possibly its retries.
        start = timedelta(0) if self._stream else 2 * self._clusters.fleet.cluster(self._region).request_timeout
        received = self._frames_received
        try:
            with socket.create_connection(self.forward(CONTROL), (start + TIMEOUT).total_seconds()) as control:
                control.recv(1)
        except OSError as error:
            self._failure = f"the relay does not respond: {error}"
        return self._frames_received > received

    def close(self) -> None:
        """Stop the thread and wait for it to close its sockets."""
        self._waker.close()
        self.join(2 * TIMEOUT.total_seconds())

    def run(self) -> None:
        """Forward data until the wake-up socket is closed."""
        while True:
            events = self._selector.select(PING_INTERVAL.total_seconds())
            if any(key.data is None for key, _ in events):
                break
            try:
                if not events and self._stream is not None:
                    self._stream.ping(deadline_in(TIMEOUT))
                for key, _ in events:
                    self._dispatch(key)
            except (ProbeError, OSError) as error:
                self._reset(f"the exec stream to {self._region} failed: {error}")
        self._reset("")
        for listener in self._listeners.values():
            listener.close()
        self._selector.close()

    def _dispatch(self, key: selectors.SelectorKey) -> None:
        if isinstance(key.data, tuple):
            self._accept(key.data, self._listeners[key.data])
        elif isinstance(key.data, int):
            self._from_client(key.data)
        elif self._stream and key.data is self._stream:
            self._from_relay(self._stream)

    def _accept(self, target: TunnelTarget, listener: socket.socket) -> None:
        client, _ = listener.accept()
        client.settimeout(TIMEOUT.total_seconds())
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            if self._stream is None:
                self._start_relay()
        except ProbeError as error:
            self.errors[target] = self._failure = str(error)
            client.close()
            return
        self.errors[target] = ""
        self._last_id += 1
        self._clients[self._last_id] = target, client
        self._selector.register(client, selectors.EVENT_READ, self._last_id)
        self._send_frame(self._last_id, OPEN, f"{target[1]} {target[0]}".encode())

    def _from_client(self, connection_id: int) -> None:
        if connection_id not in self._clients:
            return  # closed by an earlier event of this batch
        try:
            data = self._clients[connection_id][1].recv(CHUNK)
        except OSError:
            data = b""
        if data:
            self._send_frame(connection_id, DATA, data)
        else:
            self._drop(connection_id)
            self._send_frame(connection_id, END, b"")

    def _from_relay(self, stream: ExecStream) -> None:
        stream.receive(deadline_in(TIMEOUT))
        if stream.ended:
            result = stream.wait(deadline_in(TIMEOUT))
            last_line = result.stderr.decode("utf-8", "replace").strip().rpartition("\n")[2]
            self._reset(last_line or f"the relay ended with exit code {result.exit_code}")
        for kind, connection_id, data in pop_frames(stream.stdout):
            self._frames_received += 1
            if connection_id in self._clients:
                self._to_client(connection_id, kind, data)

    def _to_client(self, connection_id: int, kind: bytes, data: bytes) -> None:
        target, client = self._clients[connection_id]
        self.errors[target] = data.decode("utf-8", "replace") if kind == END else ""
        if kind == DATA:
            try:
                client.sendall(data)
                return
            except OSError:
                self._send_frame(connection_id, END, b"")
        self._drop(connection_id)

    def _send_frame(self, connection_id: int, kind: bytes, data: bytes) -> None:
        assert self._stream is not None
        self._stream.write(frame(kind, connection_id, data), deadline_in(TIMEOUT))

    def _drop(self, connection_id: int) -> None:
        _, client = self._clients.pop(connection_id)
        self._selector.unregister(client)
        client.close()

    def _start_relay(self) -> None:
        stream = self._exec_in_next_pod()
        stream.write(agent_program(RELAY), deadline_in(TIMEOUT))
        self._stream = stream
        self._selector.register(stream, selectors.EVENT_READ, stream)

    def _exec_in_next_pod(self) -> ExecStream:
        """Start the relay in the region's next pod, and drop the pods that are gone. Raises ProbeError."""
        command = [*COMMAND, f"{TIMEOUT.total_seconds():g}", f"{IDLE_TIMEOUT.total_seconds():.0f}"]
        while pods := self._pods:  # another thread may replace it
            self._relay_pod = pod = pods[0]
            pods.rotate(-1)
            try:
                return self._clusters.cluster(self._region).start(pod.namespace, pod.name, command)
            except PodGone as error:
                pods.remove(pod)
                self._absence = str(error)
            except CancelledError:  # any failed exec, once the run is stopping; its cleanup still needs the tunnel
                pods.remove(pod)
                self._absence = "the run was stopped"
        raise ProbeError(self._absence)

    def _reset(self, error: str) -> None:
        """Close the relay and all its connections. The next connection starts a new relay."""
        self._failure = self._failure or error
        for connection_id in tuple(self._clients):
            self.errors[self._clients[connection_id][0]] = error
            self._drop(connection_id)
        if self._stream is not None:
            self._selector.unregister(self._stream)
            self._stream.close()
            self._stream = None
