"""The Cluster Mesh kvstore on a real etcd: mTLS, RBAC and synchronization by remote agents."""

import asyncio
import base64
import contextlib
import json
import shutil
import socket
import subprocess
from ipaddress import IPv4Address
from pathlib import Path, PurePosixPath
from types import SimpleNamespace

import pytest

from meshproof.analysis.parsers.cilium import without_logs
from meshproof.lab.cilium import keys, pki
from meshproof.lab.cilium.clustermesh_apiserver import ETCD_COMMAND, KvstoreSyncer, initialise
from meshproof.lab.cilium.connection import (
    BadCertificateError,
    EtcdTarget,
    EtcdUnreachableError,
    PermissionDeniedError,
    TlsCredentials,
)
from meshproof.lab.cilium.dbg.command import _PARSER, run_kvstore
from meshproof.lab.cilium.etcd import EtcdClient, KeyValue
from meshproof.lab.cilium.remote import ClusterIds, KvstoreAccess, RemoteClusterSync
from meshproof.lab.cilium.settings import ADMIN_SECRET, EtcdSettings, kvstore_host
from meshproof.lab.cilium.state import NodeSource
from meshproof.lab.runtime.host import search_path
from tests.shared_lab import skip_without_lab
from tests.unit.lab.cilium.sample_state import EAST, WEST, node

pytestmark = pytest.mark.slow

LOOPBACK = IPv4Address("127.0.0.1")
TIMEOUT_S = 20
ETCD = shutil.which("etcd", path=search_path())


class EtcdServer:
    """The westus kvstore, run on loopback with its pod's command line."""

    def __init__(self, folder: Path, mesh: pki.MeshPki) -> None:
        self.folder = folder
        self.mesh = mesh
        self.port, self._peer_port = _free_ports()
        self._process: subprocess.Popen | None = None

    def start(self) -> None:
        shutil.rmtree(self.folder / "default.etcd", ignore_errors=True)
        server = self.mesh.clusters[WEST].server
        replaced = {
            "/var/run/etcd": str(self.folder),
            "/var/lib/etcd-secrets/ca.crt": str(self.mesh.ca.certificate),
            "/var/lib/etcd-secrets/tls.crt": str(server.certificate),
            "/var/lib/etcd-secrets/tls.key": str(server.key),
            "0.0.0.0:2379": f"127.0.0.1:{self.port}",
            ":2380": f":{self._peer_port}",
        }
        argv = [ETCD, *ETCD_COMMAND[1:]]
        for old, new in replaced.items():
            argv = [argument.replace(old, new) for argument in argv]
        self._process = subprocess.Popen(argv, stderr=subprocess.DEVNULL)

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def tls(self, pair: pki.KeyPair | None, mesh: pki.MeshPki | None = None) -> TlsCredentials:
        ca = (mesh or self.mesh).ca.certificate.read_bytes()
        return TlsCredentials(ca, pair.certificate.read_bytes(), pair.key.read_bytes()) if pair else TlsCredentials(ca)

    def target(self, host: str = kvstore_host(WEST)) -> EtcdTarget:
        return EtcdTarget(None, host, (LOOPBACK,), self.port)

    async def connect(self, pair: pki.KeyPair | None) -> EtcdClient:
        return await EtcdClient.connect(self.target(), self.tls(pair))

    async def bootstrap(self) -> EtcdClient:
        """Wait for etcd, create its users and return an admin client."""
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                with contextlib.suppress(EtcdUnreachableError):
                    client = await self.connect(self.mesh.clusters[WEST].admin)
                    break
                await asyncio.sleep(0.02)
            await initialise(client, WEST)
        return client


def _free_ports() -> tuple[int, int]:
    with socket.socket() as first, socket.socket() as second:
        for listener in (first, second):
            listener.bind(("127.0.0.1", 0))
        return first.getsockname()[1], second.getsockname()[1]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    return pki.create_mesh_pki(tmp_path_factory.mktemp("pki"), [EAST, WEST])


@pytest.fixture(scope="module")
def untrusted_pki(tmp_path_factory):
    return pki.create_mesh_pki(tmp_path_factory.mktemp("untrusted_pki"), [EAST])


@pytest.fixture
def etcd(tmp_path, mesh):
    if not ETCD:
        skip_without_lab("etcd is not installed")
    server = EtcdServer(tmp_path, mesh)
    server.start()
    yield server
    server.stop()


def remote(etcd: EtcdServer) -> pki.KeyPair:
    return etcd.mesh.clusters[EAST].remote


def test_remote_user_can_only_read_state(etcd):
    async def scenario():
        async with await etcd.bootstrap() as admin:
            await admin.put("cilium/state/x", b"1")
            await admin.put("cilium/other", b"1")
        async with await etcd.connect(remote(etcd)) as client:
            assert [row.key for row in (await client.get_prefix(keys.STATE)).items] == ["cilium/state/x"]
            for refused in (client.get("cilium/other"), client.put("cilium/state/x", b"2"), client.delete("cilium/x")):
                with pytest.raises(PermissionDeniedError, match="permission denied"):
                    await refused
        async with await etcd.connect(etcd.mesh.clusters[EAST].admin) as unauthorized:
            with pytest.raises(PermissionDeniedError):
                await unauthorized.get_prefix(keys.STATE)

    asyncio.run(scenario())


def test_rejects_client_without_trusted_certificate(etcd, untrusted_pki):
    async def scenario():
        (await etcd.bootstrap()).close()
        unauthorized = untrusted_pki.clusters[EAST].remote
        for tls in (
            etcd.tls(None),
            TlsCredentials(etcd.tls(None).ca, unauthorized.certificate.read_bytes(), unauthorized.key.read_bytes()),
        ):
            with pytest.raises(BadCertificateError):
                async with await EtcdClient.connect(etcd.target(), tls) as client:
                    await client.get("cilium/state/x")

    asyncio.run(scenario())


def test_client_verifies_server_ca_and_san(etcd, untrusted_pki):
    async def scenario():
        (await etcd.bootstrap()).close()
        with pytest.raises(BadCertificateError, match="certificate verify failed"):
            await EtcdClient.connect(etcd.target(), etcd.tls(remote(etcd), mesh=untrusted_pki))
        with pytest.raises(BadCertificateError, match=r"not valid for 'west\.example'"):
            await EtcdClient.connect(etcd.target("west.example"), etcd.tls(remote(etcd)))

    asyncio.run(scenario())


class StaticReflector(list):
    """A reflector with fixed content."""

    def add_handler(self, _handler) -> None:
        pass

    def get(self, name, _namespace=None):
        return next((item for item in self if item["metadata"]["name"] == name), None)


class LoopbackPublisher(KvstoreSyncer):
    """Publishes a fake cluster's objects to the loopback etcd."""

    def __init__(self, etcd: EtcdServer, nodes: int) -> None:
        self._etcd_server = etcd
        admin = etcd.mesh.clusters[WEST].admin
        files = {"ca.crt": etcd.mesh.ca.certificate, "tls.crt": admin.certificate, "tls.key": admin.key}
        secret = {name: base64.b64encode(path.read_bytes()).decode() for name, path in files.items()}
        pod = {"name": "etcd", "uid": "1", "namespace": "kube-system", "creationTimestamp": ""}
        kinds = ("namespaces", "endpoints", "identities", "services", "slices")
        watch = SimpleNamespace(
            **{kind: StaticReflector() for kind in kinds},
            nodes=StaticReflector(cilium_node(number) for number in range(nodes)),
            pods=StaticReflector(
                [{"metadata": pod | {"labels": {"k8s-app": "clustermesh-apiserver"}}, "status": {"podIP": "127.0.0.1"}}]
            ),
            secrets=StaticReflector([{"metadata": {"name": ADMIN_SECRET}, "data": secret}]),
            config_maps=StaticReflector([{"metadata": {"name": "cilium-config"}, "data": {"cluster-name": WEST}}]),
            synced=lambda: asyncio.sleep(0),
        )
        super().__init__("westus", watch)

    def _target(self, _pod) -> EtcdTarget:
        return self._etcd_server.target()


def cilium_node(number: int) -> dict:
    spec = {"addresses": [{"type": "InternalIP", "ip": f"10.2.1.{4 + number}"}]}
    return {"metadata": {"name": f"node{number}"}, "spec": spec | {"ipam": {"podCIDRs": [f"10.11.{number}.0/24"]}}}


async def publish_nodes(etcd: EtcdServer, admin: EtcdClient, nodes: int) -> list[KeyValue]:
    """Publish `nodes` nodes over a new connection and return all keys."""
    task = asyncio.create_task(LoopbackPublisher(etcd, nodes).run())
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                rows = (await admin.get_prefix("cilium/")).items
                present = {row.key for row in rows}
                if keys.synced_key(WEST, keys.NODES) in present and f"{keys.NODES}/{WEST}/node{nodes - 1}" in present:
                    return list(rows)
                await asyncio.sleep(0.02)
    finally:
        task.cancel()
        await asyncio.wait([task])


def test_reconnect_moves_all_keys_to_one_lease(etcd):
    async def scenario():
        async with await etcd.bootstrap() as admin:
            first = await publish_nodes(etcd, admin, nodes=2)
            stray = next(row for row in first if row.key.endswith("node0"))
            await admin.put(stray.key, stray.value, await admin.grant_lease(600))
            second = await publish_nodes(etcd, admin, nodes=3)
        # Keys left on a lease that is not renewed would expire.
        assert {row.lease for row in second} == {row.lease for row in first}
        assert len({row.lease for row in second}) == 1

    asyncio.run(scenario())


async def until(condition) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def remote_cluster(etcd: EtcdServer, own_id: int = 1):
    """Run an eastus agent's connection to westus."""
    access = KvstoreAccess(etcd.target(), etcd.tls(remote(etcd)))
    cluster = RemoteClusterSync("node", WEST, lambda: access, ClusterIds(EAST, own_id).accept, lambda: None)
    task = asyncio.create_task(cluster.run())
    try:
        yield cluster
    finally:
        task.cancel()
        await asyncio.wait([task])


SYNC_MARKERS = [(keys.synced_key(WEST, kind), b"now") for kind in keys.STATE_PREFIXES]
CONFIG = (keys.config_key(WEST), keys.config_value(keys.StoredConfig(2, True)))


def node_entry(number: int) -> tuple[str, bytes]:
    entry = node(WEST, 2, number, NodeSource.CLUSTERMESH)
    return keys.node_key(entry), keys.node_value(entry)


def test_remote_is_ready_after_config_and_synced_after_markers(etcd):
    async def scenario():
        async with await etcd.bootstrap() as admin, remote_cluster(etcd) as west:
            await until(lambda: west.state.connected)
            assert not west.state.ready
            await admin.write([CONFIG, node_entry(1)])
            await until(lambda: west.state.ready)
            assert not west.state.synced
            assert west.state.nodes == 0
            await admin.write(SYNC_MARKERS)
            await until(lambda: west.state.synced)
            assert west.state.nodes == 1
            await admin.write([node_entry(2)], deletes=[node_entry(1)[0]])
            await until(lambda: [entry.name for entry in west.cache.nodes.values()] == ["crdb-westus-node2"])

    asyncio.run(scenario())


def test_cached_state_persists_until_new_kvstore_is_synced(etcd):
    async def scenario():
        async with await etcd.bootstrap() as admin, remote_cluster(etcd) as west:
            await admin.write([CONFIG, node_entry(1), node_entry(2), *SYNC_MARKERS])
            await until(lambda: west.state.nodes == 2)
            etcd.stop()
            await until(lambda: not west.state.connected)
            assert (west.state.ready, west.state.nodes) == (False, 2)
            assert west.state.failures >= 1
            etcd.start()
            async with await etcd.bootstrap() as new_admin:
                await new_admin.write([CONFIG])
                await until(lambda: west.state.ready)
                assert west.state.nodes == 2
                await new_admin.write([node_entry(2), *SYNC_MARKERS])
                await until(lambda: west.state.nodes == 1)

    asyncio.run(scenario())


def test_broken_connection_leaves_no_pending_cancellation(etcd):
    async def follow():
        client = await etcd.bootstrap()
        etcd.stop()
        with pytest.raises(EtcdUnreachableError):
            async for _ in client.watch(["cilium/"], 1):
                pass
        # A pending cancellation would turn the task's next timeout into a CancelledError.
        return asyncio.current_task().cancelling()

    assert asyncio.run(follow()) == 0


def test_duplicate_cluster_id_never_becomes_ready(etcd):
    async def scenario():
        async with await etcd.bootstrap() as admin, remote_cluster(etcd, own_id=2) as west:
            await admin.write([CONFIG, node_entry(1), *SYNC_MARKERS])
            await until(lambda: west.state.failures >= 2)
            assert not west.state.ready
            assert west.state.nodes == 0
            assert "cluster id 2" in west.state.last_error

    asyncio.run(scenario())


class LoopbackAgent:
    """The part of an agent that `cilium-dbg` needs to reach the loopback etcd."""

    namespace = None

    def resolve(self, host: str) -> tuple[IPv4Address, ...]:
        return (LOOPBACK,) if host == kvstore_host(WEST) else ()


@pytest.fixture
def pod(etcd, tmp_path):
    """The root directory of an agent pod with the etcd configuration for westus."""
    folder = tmp_path / "root/var/lib/cilium/clustermesh"
    folder.mkdir(parents=True)
    shutil.copy(etcd.mesh.ca.certificate, folder / "ca.crt")
    shutil.copy(remote(etcd).certificate, folder / "client.crt")
    shutil.copy(remote(etcd).key, folder / "client.key")
    inside = PurePosixPath("/var/lib/cilium/clustermesh")
    endpoint = f"https://{kvstore_host(WEST)}:{etcd.port}"
    settings = EtcdSettings((endpoint,), inside / "ca.crt", inside / "client.crt", inside / "client.key")
    (folder / WEST).write_text(settings.to_yaml())
    return tmp_path / "root"


def dbg(line: str, pod: Path):
    options = f"--kvstore etcd --kvstore-opt etcd.config=/var/lib/cilium/clustermesh/{WEST}"
    agent = LoopbackAgent()
    return asyncio.run(run_kvstore(_PARSER.parse_intermixed_args(f"{line} {options}".split()), pod, agent))


def test_cilium_dbg_kvstore_reads_and_reports_denials(etcd, pod):
    async def bootstrap():
        async with await etcd.bootstrap() as admin:
            await admin.write([node_entry(1)])

    asyncio.run(bootstrap())
    key, value = node_entry(1)
    assert without_logs(dbg(f"kvstore get {key}", pod).out) == f"{key} => {value.decode()}"
    assert list(json.loads(without_logs(dbg("kvstore get --recursive cilium/state/ -o json", pod).out))) == [key]
    missing = dbg("kvstore get cilium/state/none", pod)
    assert (missing.code, missing.err) == (1, "Error: key cilium/state/none is not found\n")
    for line in ("kvstore set cilium/state/x --value=1", "kvstore delete cilium/state/x", "kvstore get cilium/x"):
        refused = dbg(line, pod)
        assert refused.code == 1
        assert "permission denied" in refused.err
