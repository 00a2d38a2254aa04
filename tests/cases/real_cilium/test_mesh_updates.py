"""Cluster Mesh without exec into the agents: the nodes and probes of real Cilium, with trials of a global Service."""

from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address

import pytest

from meshproof.model.facts import (
    DatastoreCertificate,
    DatastoreProbe,
    Federation,
    Gap,
    LoadBalancingTrial,
    ProbeOutcome,
    PublishedNode,
)
from meshproof.model.layer import Layer
from meshproof.model.plan import mesh_name
from meshproof.model.verdict import Outcome
from tests.cases.real_calico.test_node_status import DefaultTier
from tests.unit.reporting.test_advisories import concluded
from tests.unit.reporting.test_answers import answer

ROUTE_EXCHANGE = ("NET-ROUTE-006", "NET-ROUTE-008", "NET-ROUTE-019")


def cilium(folder="recordings/real-cilium", *, lacks=lambda _node, _region: False, failed=0):
    """Return a mesh in which the Service's backends in a region serve a node, unless it `lacks` them."""
    mesh = DefaultTier(folder)
    regions = tuple(region.name for region in mesh.plan.regions)

    def trial(node):
        served = tuple((region, 17) for region in regions if not lacks(node, region))
        return LoadBalancingTrial(node.region, node.name, (), regions, served, failed * (len(served) < len(regions)))

    nodes = mesh.inventory.nodes
    published = tuple(PublishedNode(node.region, node.name, (node.internal_ip,)) for node in nodes)
    mesh.federation = Federation(balance=tuple(map(trial, nodes)), published_nodes=published, without_agents=True)
    return mesh


def eastus_lacks_westus(node, region):
    return (node.region, region) == ("eastus", "westus")


def is_remote(node, region):
    return node.region != region


@pytest.mark.parametrize("requirement", ROUTE_EXCHANGE)
def test_a_healthy_mesh_meets_the_requirement(requirement):
    assert cilium().verdict(requirement).outcome is Outcome.MET


def test_one_agent_without_updates_is_named():
    mesh = cilium(lacks=lambda node, region: (node.name, region) == ("crdb-eastus-node2", "westus"))
    (finding,) = mesh.verdict("NET-ROUTE-006").violations
    assert finding.subject.endswith(f"crdb-eastus-node2 -> {mesh_name(mesh.plan.region('westus'))}")
    assert finding.layer is None


@pytest.mark.parametrize(
    ("outcomes", "cause", "layer"),
    [
        (["dropped", "dropped"], "cannot connect", Layer.UNDERLAY),
        (["refused", "dropped"], "cannot connect", None),
        (["open", "dropped"], "name, address, port or certificates", None),
    ],
)
def test_connections_to_the_kvstore_give_the_cause(outcomes, cause, layer):
    mesh = cilium(lacks=eastus_lacks_westus)
    remote, address = mesh_name(mesh.plan.region("westus")), IPv4Address("192.0.2.1")
    connects = (DatastoreProbe("eastus", "n", remote, address, 32379, ProbeOutcome(each)) for each in outcomes)
    mesh.federation = replace(mesh.federation, connects=tuple(connects))
    (finding,) = mesh.verdict("NET-ROUTE-006").violations
    assert cause in finding.cause
    assert finding.layer is layer


def test_a_kvstore_without_a_ready_replica_is_the_cause():
    mesh = cilium(lacks=lambda node, region: is_remote(node, region) and "westus" in (node.region, region))
    pods = (replace(pod, ready=pod.region != "westus") for pod in mesh.inventory.pods)
    mesh.inventory = replace(mesh.inventory, pods=tuple(pods))
    causes = {(each.cause, each.layer) for each in mesh.verdict("NET-ROUTE-006").violations}
    assert causes == {("no replica of clustermesh-apiserver is Ready in westus", Layer.CONTROL)}


def test_a_mesh_in_which_no_service_is_shared_is_not_tested():
    assert cilium(lacks=is_remote).verdict("NET-ROUTE-006").outcome is Outcome.NOT_TESTED


def test_failed_connections_are_a_fault_of_the_service_and_not_of_the_updates():
    mesh = cilium(lacks=eastus_lacks_westus, failed=17)
    assert mesh.verdict("NET-ROUTE-006").outcome is Outcome.NOT_TESTED
    assert mesh.verdict("MESH-CP-018").outcome is Outcome.VIOLATED


def test_a_cluster_without_the_service_violates_nothing():
    mesh = cilium(lacks=lambda _node, region: region == "westus")
    trials = tuple(each for each in mesh.federation.balance if each.region != "westus")
    gap = Gap("westus", "the global test Service", "exceeded quota", ("balance",))
    mesh.federation = replace(mesh.federation, balance=trials, gaps=(gap,))
    assert mesh.verdict("NET-ROUTE-006").outcome is Outcome.INCONCLUSIVE


def test_a_stale_cilium_node_is_named():
    mesh = cilium()
    first, *others = mesh.federation.published_nodes
    stale = replace(first, addresses=(IPv4Address("192.0.2.1"),))
    mesh.federation = replace(mesh.federation, published_nodes=(stale, *others))
    (finding,) = mesh.verdict("NET-ROUTE-019").violations
    assert (first.name in finding.subject, finding.layer) == (True, Layer.ADDRESSING)


@pytest.mark.parametrize("requirement", ["NET-ROUTE-008", "NET-ROUTE-019"])
def test_a_filtered_tunnel_is_not_taken_for_a_missing_route(requirement):
    assert cilium("cases/real_faults/cilium-tunnel-in-network").verdict(requirement).outcome is Outcome.NOT_TESTED


@pytest.mark.parametrize(
    ("lacks", "cause"),
    [
        (lambda node, _: node.name == "crdb-eastus-node2", "other nodes of eastus receive them"),
        (lambda node, _: node.region == "eastus", "KVStoreMesh of eastus is at fault"),
        (lambda _, region: region == "westus", "the clustermesh-apiserver of westus"),
        (eastus_lacks_westus, "eastus has the wrong name"),
    ],
)
def test_the_pairs_that_work_show_the_side_at_fault(lacks, cause):
    mesh = cilium(lacks=lambda node, region: is_remote(node, region) and lacks(node, region))
    found = mesh.verdict("NET-ROUTE-006").violations
    assert {(cause in each.cause, each.refutes) for each in found} == {(True, ("routes",))}


@pytest.mark.parametrize(("cluster_id", "expected"), [(1, "no"), (9, "yes")], ids=["duplicate", "only unplanned"])
def test_a_duplicate_cluster_id_refutes_route_exchange(cluster_id, expected):
    mesh = cilium()
    identities = mesh.configuration.identities
    edited = (replace(each, cluster_id=cluster_id) if each.cluster_id == 2 else each for each in identities)
    mesh.configuration = replace(mesh.configuration, identities=tuple(edited))
    result = concluded("NET-ROUTE-001", mesh.verdict("NET-ROUTE-001").violations)
    assert answer("routes", result).answer.value == expected


def test_an_expired_server_certificate_is_found_at_the_default_tier():
    mesh = cilium()
    expired = DatastoreCertificate("westus", "eastus", "", (), None, lifetime=timedelta(365), remaining=timedelta(-1))
    mesh.federation = replace(mesh.federation, certificates=(expired,))
    (finding,) = mesh.verdict("MESH-CP-006").violations
    assert finding.subject.endswith("westus")
    assert "clustermesh-apiserver-server-cert" in finding.remedy
