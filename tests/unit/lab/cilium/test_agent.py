"""Test the simulated Cilium agent's endpoints, identities, kvstore export, Secret mounts and socket."""

import asyncio
import base64
import json
import stat
import subprocess
import sys
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace

from meshproof.lab.cilium import cluster_view, keys
from meshproof.lab.cilium.clustermesh_apiserver import exported_state
from meshproof.lab.cilium.dbg import command, program
from meshproof.lab.cilium.endpoints import ClusterInfo, IdentityAllocator, LocalEndpoints
from meshproof.lab.cilium.settings import CLUSTERMESH_SECRET, REMOTE_SECRET, SettingsMounts
from meshproof.lab.cilium.watch import CILIUM_ENDPOINTS, CILIUM_IDENTITIES, NAMESPACE
from meshproof.lab.kube.client import AlreadyExists
from tests.unit.lab.cilium.sample_state import EAST

EAST_CLUSTER = ClusterInfo(EAST, 1)
NODE, ADDRESS = "crdb-eastus-node1", IPv4Address("10.1.1.4")
TIMEOUT_S = 10


class FakeReflector:
    """A reflector that the test populates."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], dict] = {}
        self.handlers: list = []
        self.synced = asyncio.Event()
        self.synced.set()

    def put(self, obj: dict) -> None:
        meta = obj["metadata"]
        self.objects[meta.get("namespace", ""), meta["name"]] = obj
        for handler in self.handlers:
            handler(None)

    def get(self, name: str, namespace: str | None = None) -> dict | None:
        return self.objects.get((namespace or "", name))

    def add_handler(self, handler) -> None:
        self.handlers.append(handler)

    def __iter__(self):
        return iter(tuple(self.objects.values()))


class FakeCluster:
    """Serves as both the watch caches and the API client of a cluster."""

    def __init__(self) -> None:
        for name in ("nodes", "endpoints", "identities", "pods", "namespaces", "services", "slices", "secrets"):
            setattr(self, name, FakeReflector())
        self.client = self
        self.writes: list[tuple[str, str]] = []
        self._kinds = {CILIUM_ENDPOINTS: self.endpoints, CILIUM_IDENTITIES: self.identities}

    async def create(self, resource, obj):
        self.writes.append(("create", obj["metadata"]["name"]))
        if self._kinds[resource].get(obj["metadata"]["name"], obj["metadata"].get("namespace")):
            raise AlreadyExists(409, "AlreadyExists", "", "")
        self._kinds[resource].put({**obj, "metadata": {"uid": "u", **obj["metadata"]}})

    async def patch(self, resource, name, patch, namespace=None):
        self.writes.append(("patch", name))
        current = self._kinds[resource].get(name, namespace)
        self._kinds[resource].put({**current, **patch, "metadata": {**current["metadata"], **patch["metadata"]}})

    async def delete(self, resource, name, namespace=None, uid=None):
        self.writes.append(("delete", name))
        del self._kinds[resource].objects[namespace or "", name]


def pod(name: str, address: str = "10.10.0.17", node: str = NODE, **spec) -> dict:
    return {
        "metadata": {"name": name, "namespace": "default", "uid": f"uid-{name}-{address}", "labels": {"app": "demo"}},
        "spec": {"nodeName": node, **spec},
        "status": {"podIP": address, "phase": "Running"},
    }


def endpoints(cluster: FakeCluster) -> LocalEndpoints:
    return LocalEndpoints(NODE, ADDRESS, EAST_CLUSTER, cluster, IdentityAllocator(cluster))


def test_creates_endpoints_only_for_local_pod_network_pods():
    cluster = FakeCluster()
    for obj in (
        pod("demo"),
        pod("other-node", "10.10.1.17", node="crdb-eastus-node2"),
        pod("on-the-node", "10.1.1.4", hostNetwork=True),
    ):
        cluster.pods.put(obj)
    local = endpoints(cluster)
    asyncio.run(local.sync())
    (entry,) = local.entries
    (stored,) = map(keys.parse_cilium_endpoint, cluster.endpoints)
    assert stored == keys.StoredEndpoint(IPv4Address("10.10.0.17"), ADDRESS, entry.identity, "default", "demo")
    assert entry.identity >> 16 == 1
    assert entry.device.startswith("lxc")


def test_shares_identity_and_avoids_redundant_writes():
    cluster = FakeCluster()
    cluster.pods.put(pod("a", "10.10.0.17"))
    cluster.pods.put(pod("b", "10.10.0.18"))
    local = endpoints(cluster)
    asyncio.run(local.sync())
    assert len(list(cluster.identities)) == 1
    written = len(cluster.writes)
    asyncio.run(local.sync())
    assert len(cluster.writes) == written


def test_endpoint_tracks_pod_replacement_and_deletion():
    cluster = FakeCluster()
    cluster.pods.put(pod("db-0"))
    local = endpoints(cluster)
    asyncio.run(local.sync())
    cluster.pods.put(pod("db-0", "10.10.0.99"))
    asyncio.run(local.sync())
    assert [keys.parse_cilium_endpoint(obj).address for obj in cluster.endpoints] == [IPv4Address("10.10.0.99")]
    cluster.pods.objects.clear()
    asyncio.run(local.sync())
    assert (list(cluster.endpoints), local.entries) == ([], ())


def test_recreates_deleted_endpoint():
    cluster = FakeCluster()
    cluster.pods.put(pod("demo"))
    local = endpoints(cluster)
    asyncio.run(local.sync())
    asyncio.run(local.sync())
    cluster.endpoints.objects.clear()
    asyncio.run(local.sync())
    assert len(list(cluster.endpoints)) == 1


def test_restarted_agent_reuses_objects():
    cluster = FakeCluster()
    cluster.pods.put(pod("demo"))
    before, after = endpoints(cluster), endpoints(cluster)
    asyncio.run(before.sync())
    written = len(cluster.writes)
    asyncio.run(after.sync())
    assert after.entries == before.entries
    assert len(cluster.writes) == written


def cilium_node(name: str) -> dict:
    addresses = [{"type": "InternalIP", "ip": "10.1.1.4"}, {"type": "CiliumInternalIP", "ip": "10.10.0.1"}]
    return {"metadata": {"name": name}, "spec": {"addresses": addresses, "ipam": {"podCIDRs": ["10.10.0.0/24"]}}}


def service(name: str, **annotations: str) -> dict:
    return {
        "metadata": {"name": name, "namespace": "default", "annotations": annotations},
        "spec": {"clusterIP": "10.43.0.7", "ports": [{"port": 80}]},
    }


def test_exports_local_state_and_global_services():
    cluster = FakeCluster()
    cluster.nodes.put(cilium_node(NODE))
    cluster.pods.put(pod("demo"))
    asyncio.run(endpoints(cluster).sync())
    cluster.services.put(service("own"))
    cluster.services.put(service("shared", **{"service.cilium.io/global": "true"}))
    identity = next(iter(cluster.identities))["metadata"]["name"]
    assert list(exported_state(EAST, keys.StoredConfig(1, True), cluster)) == [f"cilium/state/nodes/v1/{EAST}/{NODE}"]
    cluster.namespaces.put({"metadata": {"name": "default"}})
    assert sorted(exported_state(EAST, keys.StoredConfig(1, True), cluster)) == [
        f"cilium/state/identities/v1/id/{identity}",
        "cilium/state/ip/v1/default/10.10.0.17",
        f"cilium/state/nodes/v1/{EAST}/{NODE}",
        f"cilium/state/services/v1/{EAST}/default/shared",
    ]


def test_global_service_includes_shared_remote_backends():
    cluster = FakeCluster()
    cluster.services.put(service("shared", **{"service.cilium.io/global": "true"}))
    backend = keys.Backend(IPv4Address("10.11.0.17"), 8080, "west")
    services = {
        name: keys.StoredService("west", 2, "default", name, (backend,), shared=shared)
        for name, shared in (("shared", True), ("kept", False))
    }
    west = SimpleNamespace(cache=SimpleNamespace(services=services))
    (entry,) = cluster_view.list_services(cluster, EAST, [west])
    assert entry.backends == (backend,)


def secret(name: str, **data: bytes) -> dict:
    encoded = {key.replace("_", "."): base64.b64encode(value).decode() for key, value in data.items()}
    return {"metadata": {"name": name, "namespace": NAMESPACE}, "data": encoded}


async def wait_until(condition) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await asyncio.sleep(0.01)


def test_mounts_rewrite_only_changed_secret_keys(tmp_path):
    async def scenario():
        cluster, folders = FakeCluster(), [tmp_path / "a", tmp_path / "b"]
        cluster.secrets.put(secret(CLUSTERMESH_SECRET, west=b"endpoints:\n- https://west:1\n"))
        cluster.secrets.put(secret(REMOTE_SECRET, ca_crt=b"ca", tls_crt=b"crt", tls_key=b"key"))
        task = asyncio.create_task(SettingsMounts(cluster, folders).run())
        await wait_until(lambda: all((folder / "west").exists() for folder in folders))
        files = {path.name: path.read_bytes() for path in folders[0].iterdir()}
        assert files["common-etcd-client.key"] == b"key"
        assert {stat.S_IMODE(path.stat().st_mode) for path in folders[0].iterdir()} == {0o600}
        assert stat.S_IMODE(folders[0].stat().st_mode) == 0o700
        (folders[0] / "west").unlink()
        cluster.secrets.put(secret("another"))
        cluster.secrets.put(secret(REMOTE_SECRET, ca_crt=b"ca", tls_crt=b"crt", tls_key=b"new"))
        await wait_until(lambda: (folders[1] / "common-etcd-client.key").read_bytes() == b"new")
        assert not (folders[0] / "west").exists()
        cluster.secrets.put(secret(CLUSTERMESH_SECRET))
        await wait_until(lambda: not (folders[1] / "west").exists())
        task.cancel()

    asyncio.run(scenario())


def test_client_relays_output_and_exit_code(tmp_path):
    copy = tmp_path / "cilium-dbg"
    copy.write_text(Path(program.__file__).read_text().replace(program.SOCKET, str(tmp_path / "cilium.sock")))
    requests = []

    async def handler(request: command.CliRequest) -> command.CliReply:
        requests.append(request.argv)
        return command.CliReply("out\n", "err\n", 3)

    async def scenario():
        server = asyncio.create_task(command.serve(tmp_path / "cilium.sock", handler))
        await wait_until((tmp_path / "cilium.sock").exists)
        run = await asyncio.to_thread(
            subprocess.run, [sys.executable, copy, "status", "-o", "json"], capture_output=True, text=True
        )
        server.cancel()
        await asyncio.wait([server])
        return run

    run = asyncio.run(scenario())
    assert (run.returncode, run.stdout, run.stderr) == (3, "out\n", "err\n")
    assert requests == [("cilium-dbg", "status", "-o", "json")]
    without_agent = subprocess.run([sys.executable, copy, "status"], capture_output=True, text=True)
    assert without_agent.returncode == 1
    assert "Is the agent running?" in without_agent.stderr


def test_server_survives_handler_error(tmp_path):
    async def handler(request: command.CliRequest) -> command.CliReply:
        raise RuntimeError(request.argv)

    async def scenario():
        server = asyncio.create_task(command.serve(tmp_path / "cilium.sock", handler))
        await wait_until((tmp_path / "cilium.sock").exists)
        for _ in range(2):
            reader, writer = await asyncio.open_unix_connection(tmp_path / "cilium.sock")
            writer.write(b'{"argv": ["cilium-dbg"]}\n')
            assert json.loads(await reader.readline())["code"] == 1
            writer.close()
        server.cancel()

    asyncio.run(scenario())
