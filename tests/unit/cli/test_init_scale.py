"""`meshproof init` lists each collection once, keeps little of other teams' objects, and compares no two pods."""

from collections import Counter
from ipaddress import IPv4Network
from itertools import product
from unittest import mock

import pytest

from meshproof.cli.draft.lists import CachingCluster
from meshproof.kube.errors import ApiError
from meshproof.kube.view import NODES, PODS, SERVICES
from meshproof.probes.observers.cilium.addressing import read_addressing
from tests.unit.cli.test_init import calico, cilium, cilium_eni, clusters, database, eks, init  # noqa: F401 - a fixture

POLICIES = "/apis/networking.k8s.io/v1/networkpolicies"
VARIABLES = [{"name": "SETTING", "value": "1"}]


@pytest.fixture
def mesh(clusters):  # noqa: F811
    """Two clusters with a database and its policy."""
    for cluster in clusters:
        database(cluster)
        cluster.add("networkpolicies", "db/database", spec={"podSelector": {}})
    return clusters


def cached(cluster):
    return CachingCluster(cluster.region, cluster)


@pytest.mark.parametrize("network", [eks, calico, cilium_eni])
def test_each_collection_is_listed_once(mesh, network):
    for cluster in mesh:
        network(cluster)
        cluster.list_pages = mock.Mock(wraps=cluster.list_pages)
    assert "policy" in init()
    for cluster in mesh:
        lists = Counter((call.args[0], *call.kwargs.values()) for call in cluster.list_pages.call_args_list)
        assert set(lists.values()) == {1}
        assert {(NODES,), (PODS,), (SERVICES,), (POLICIES,)} <= lists.keys()
        assert not [path for path, *_ in lists if path.endswith(("/db/pods", "/db/networkpolicies"))]


def test_policies_may_be_readable_only_in_the_namespace_of_the_database(mesh, capsys):
    def items(path, listed=mesh[0].items, **query):
        if path == POLICIES:
            raise ApiError("east", f"GET {path}", 403, "no")
        return listed(path, **query)

    mesh[0].items = items
    mesh[1].objects["networkpolicies"].clear()
    assert "policy" in init()
    assert capsys.readouterr().err.count("found no network policy that selects the database pods") == 1


def test_a_policy_of_another_namespace_is_not_the_databases(mesh, capsys):
    for cluster in mesh:
        cluster.objects["networkpolicies"].clear()
        cluster.add("networkpolicies", "shop/all", meta={"annotations": {"meshproof/policy-intent": "{"}})
    assert init()
    assert capsys.readouterr().err.count("found no network policy that selects the database pods") == len(mesh)


@pytest.mark.parametrize(
    ("owner", "container", "is_whole"),
    [
        ("ReplicaSet", {}, False),
        ("StatefulSet", {}, False),
        ("DaemonSet", {"spec": {"hostNetwork": True}}, False),
        ("Job", {"image": "cockroachdb/cockroach"}, False),
        ("StatefulSet", {"image": "cockroachdb/cockroach"}, True),
        ("CrdbNode", {"command": ["cockroach", "start"]}, True),
        ("StatefulSet", {"image": "patroni"}, True),
        ("DaemonSet", {"args": ["-localip", "169.254.20.10", "-conf", "/etc/Corefile"]}, True),
    ],
)
def test_only_databases_and_dns_caches_are_kept_whole(mesh, owner, container, is_whole):
    pod = mesh[0].pod("team/app", {}, (owner, "app"), env=VARIABLES, **container)
    pod["metadata"]["managedFields"] = [{}]
    kept = cached(mesh[0]).items(PODS)[-1]
    assert ("env" in kept["spec"]["containers"][0]) is is_whole
    assert "managedFields" not in kept["metadata"]


def test_replicas_share_their_containers_and_labels(mesh):
    for name in "ab":
        mesh[0].pod(f"team/{name}", {"app": "shop"}, ("ReplicaSet", "shop"))
    *_, first, second = cached(mesh[0]).items(PODS)
    assert first["spec"]["containers"] is second["spec"]["containers"]
    assert first["metadata"]["labels"] is second["metadata"]["labels"]


def test_nodes_lose_their_images(mesh):
    mesh[0].objects["nodes"][0]["status"]["images"] = [{"names": ["shop"]}]
    assert list(cached(mesh[0]).items(NODES)[0]["status"]) == ["addresses"]


def test_cilium_endpoints_keep_only_their_addresses(mesh):
    networking = {"addressing": [{"ipv4": "10.9.0.255"}]}
    cilium(mesh[0])
    mesh[0].add("ciliumnodes", "node-0", spec={"ipam": {"podCIDRs": ["10.9.0.0/24", "10.9.1.0/24"]}})
    mesh[0].add("ciliumendpoints", "team/app", status={"identity": {"id": 1}, "networking": networking})
    client = cached(mesh[0])
    assert client.items("/apis/cilium.io/v2/ciliumendpoints") == [{"status": {"networking": networking}}]
    assert [len(block.addresses) for block in read_addressing(client).blocks] == [1, 0]


def add_node_with_pod(cluster, index, has_block):
    block = f"100.{64 + cluster.number}.{index}"
    spec = {"podCIDRs": [f"{block}.0/24"] if has_block else []}
    status = {"addresses": [{"type": "InternalIP", "address": f"10.{cluster.number}.1.{index + 1}"}]}
    cluster.add("nodes", f"worker-{index}", spec=spec, status=status)
    cluster.pod(f"team/app-{index}")["status"]["podIP"] = f"{block}.9"


@pytest.mark.slow
@pytest.mark.parametrize("has_blocks", [True, False])
def test_twice_the_nodes_and_pods_need_at_most_twice_the_comparisons(clusters, monkeypatch, has_blocks):  # noqa: F811
    counts = []

    def compare(method):
        def counted(*pair):
            counts[-1] += 1
            return method(*pair)

        return counted

    for name in ("overlaps", "subnet_of"):
        monkeypatch.setattr(IPv4Network, name, compare(getattr(IPv4Network, name)))
    for indexes in (range(100), range(100, 200)):
        for cluster, index in product(clusters, indexes):
            add_node_with_pod(cluster, index, has_blocks)
        counts.append(0)
        init("--force")
    assert counts[1] <= 2 * counts[0]
