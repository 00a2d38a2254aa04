"""Cluster Mesh without exec into the agents: the nodes and probes of real Cilium, with trials of a global Service."""

from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.routing.mesh_fixes import MeshFixes
from meshproof.model.advice import FixKind, MeshConnect, NextCheck
from meshproof.model.facts import (
    Component,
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
from meshproof.model.setup import SetupStep
from meshproof.model.verdict import Outcome
from meshproof.reporting.confirm import fix_script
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


def node_address(mesh, region):
    return next(node.internal_ip for node in mesh.inventory.nodes if node.region == region)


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
    remote, address = mesh_name(mesh.plan.region("westus")), node_address(mesh, "westus")
    connects = (DatastoreProbe("eastus", "n", remote, address, 32379, ProbeOutcome(outcome)) for outcome in outcomes)
    mesh.federation = replace(mesh.federation, connects=tuple(connects))
    (finding,) = mesh.verdict("NET-ROUTE-006").violations
    assert cause in finding.cause
    assert finding.layer is layer


def test_a_kvstore_without_a_ready_replica_is_the_cause():
    mesh = cilium(lacks=lambda node, region: is_remote(node, region) and "westus" in (node.region, region))
    pods = (replace(pod, ready=pod.region != "westus") for pod in mesh.inventory.pods)
    mesh.inventory = replace(mesh.inventory, pods=tuple(pods))
    causes = {(violation.cause, violation.layer) for violation in mesh.verdict("NET-ROUTE-006").violations}
    assert causes == {("no replica of clustermesh-apiserver is Ready in westus", Layer.CONTROL)}


def test_a_mesh_in_which_no_service_is_shared_is_not_tested():
    assert cilium(lacks=is_remote).verdict("NET-ROUTE-006").outcome is Outcome.NOT_TESTED


def test_failed_connections_are_a_fault_of_the_service_and_not_of_the_updates():
    mesh = cilium(lacks=eastus_lacks_westus, failed=17)
    assert mesh.verdict("NET-ROUTE-006").outcome is Outcome.NOT_TESTED
    assert mesh.verdict("MESH-CP-018").outcome is Outcome.VIOLATED


def test_a_cluster_without_the_service_violates_nothing():
    mesh = cilium(lacks=lambda _node, region: region == "westus")
    trials = tuple(balance for balance in mesh.federation.balance if balance.region != "westus")
    gap = Gap("westus", "the global test Service", "exceeded quota", ("balance",))
    mesh.federation = replace(mesh.federation, balance=trials, gaps=(gap,))
    assert mesh.verdict("NET-ROUTE-006").outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("failing", [1, 2])
def test_a_cluster_without_backends_violates_nothing_if_some_of_its_connections_fail(failing):
    mesh = cilium(lacks=lambda _node, region: region == "westus")
    own = [trial for trial in mesh.federation.balance if trial.region == "westus"]
    trials = (replace(trial, failed=1) if trial in own[:failing] else trial for trial in mesh.federation.balance)
    mesh.federation = replace(mesh.federation, balance=tuple(trials))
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
    assert {(cause in finding.cause, finding.refutes) for finding in found} == {(True, ("routes",))}


@pytest.mark.parametrize(("cluster_id", "expected"), [(1, "no"), (9, "yes")], ids=["duplicate", "only unplanned"])
def test_a_duplicate_cluster_id_refutes_route_exchange(cluster_id, expected):
    mesh = cilium()
    identities = mesh.configuration.identities
    edited = (
        replace(identity, cluster_id=cluster_id) if identity.cluster_id == 2 else identity for identity in identities
    )
    mesh.configuration = replace(mesh.configuration, identities=tuple(edited))
    result = concluded("NET-ROUTE-001", mesh.verdict("NET-ROUTE-001").violations)
    assert answer("routes", result).answer.value == expected


def is_third(node, region):
    return is_remote(node, region) and "northeurope" in (node.region, region)


def steps_of(mesh, requirement="NET-ROUTE-006"):
    return {
        (finding.correction and finding.correction.step, finding.advice)
        for finding in mesh.verdict(requirement).violations
    }


def dropped(mesh, *pairs, address=None):
    names = {region.name: mesh_name(region) for region in mesh.plan.regions}
    probes = (
        DatastoreProbe(one, "n", names[other], address or node_address(mesh, other), 32379, ProbeOutcome.DROPPED)
        for one, other in pairs
    )
    mesh.federation = replace(mesh.federation, connects=tuple(probes))
    return mesh


def test_a_closed_port_gives_one_rule_with_all_sources():
    mesh = cilium(lacks=lambda node, region: is_remote(node, region) and region == "eastus")
    ((step, advice),) = steps_of(dropped(mesh, ("westus", "eastus"), ("northeurope", "eastus")))
    target, *sources = (region.node_cidrs[0] for region in mesh.plan.regions)
    assert step is SetupStep.MESH_FIREWALL
    assert advice.text == f"Check that the firewalls allow TCP 32379 from {sources[0]} and {sources[1]} to {target}."


@pytest.mark.parametrize(
    ("kind", "expected"), [("NodePort", SetupStep.MESH_CONNECTIONS), ("LoadBalancer", SetupStep.MESH_FIREWALL)]
)
def test_only_a_node_port_needs_the_address_of_a_node(kind, expected):
    mesh = cilium(lacks=eastus_lacks_westus)
    services = (replace(service, kind=kind) for service in mesh.inventory.services)
    mesh.inventory = replace(mesh.inventory, services=tuple(services))
    ((step, _),) = steps_of(dropped(mesh, ("eastus", "westus"), address=IPv4Address("192.0.2.1")))
    assert step is expected


def with_own_ca_in_northeurope(mesh):
    keys = {"eastus": "01", "westus": "01", "northeurope": "02"}
    served = (DatastoreCertificate(name, name, "", (), None, issuer_key=key) for name, key in keys.items())
    mesh.federation = replace(mesh.federation, certificates=tuple(served))
    return mesh


@pytest.mark.parametrize(
    "lacks",
    [is_remote, lambda node, region: is_remote(node, region) and "westus" in (node.region, region)],
    ids=["no cluster is connected", "clusters with different CAs are connected"],
)
def test_the_ca_of_a_majority_is_no_standard(lacks):
    found = steps_of(with_own_ca_in_northeurope(cilium(lacks=lacks)))
    assert {type(advice) for step, advice in found if step is SetupStep.MESH_CA} == {NextCheck}


def test_addresses_under_a_mistyped_name_are_not_added_again():
    mesh = cilium(lacks=eastus_lacks_westus)
    name = "crdb-cilium-westuss"
    addresses = (("eastus", name, (node_address(mesh, "westus"),)),)
    mesh.federation = replace(mesh.federation, aliases=(("eastus", (name,)),), alias_addresses=addresses)
    ((_, advice),) = steps_of(mesh)
    assert isinstance(advice, NextCheck)
    assert f"the hostAliases for {name} lead to nodes of westus" in advice.text


@pytest.mark.parametrize(
    ("lacks", "is_named"),
    [
        (is_third, True),
        (lambda node, region: (node.region, region) == ("northeurope", "eastus"), False),
    ],
    ids=["one cluster", "the other direction works"],
)
def test_the_cluster_with_a_ca_of_its_own_is_named(lacks, is_named):
    mesh = with_own_ca_in_northeurope(cilium(lacks=lacks))
    fixes = [advice for step, advice in steps_of(mesh) if step is SetupStep.MESH_CA]
    assert [fix.text.partition(", with ")[0] for fix in fixes] == [
        "In northeurope, set the Helm values `tls.ca.cert` and `tls.ca.key` to the Secret cilium-ca of eastus"
    ] * is_named


@pytest.mark.parametrize(("lacks", "commands"), [(eastus_lacks_westus, 1), (is_remote, 6)])
def test_each_direction_without_addresses_gets_one_command(lacks, commands):
    mesh = cilium(lacks=lacks)
    mesh.federation = replace(mesh.federation, aliases=tuple((region.name, ()) for region in mesh.plan.regions))
    found = steps_of(mesh)
    assert {(step, fix.kind) for step, fix in found} == {(SetupStep.MESH_CONNECTIONS, FixKind.MESH_CONNECTION)}
    connects = [command for _, fix in found for command in fix.commands if isinstance(command, MeshConnect)]
    assert len({(command.region, command.remote) for command in connects}) == len(connects) == commands
    east, west = (mesh.fleet.cluster(name).context for name in ("eastus", "westus"))
    script = fix_script(connects, mesh.fleet, mesh.inventory)
    assert f"cilium clustermesh connect -n kube-system --context {east} --destination-context {west} " in script


def test_a_mesh_that_shares_no_service_and_carries_no_packet_was_never_connected():
    """https://github.com/cilium/cilium/issues/45777"""
    mesh = cilium(lacks=is_remote)
    trials = tuple(replace(balance, direct=(balance.region,)) for balance in mesh.federation.balance)
    mesh.federation = replace(mesh.federation, balance=trials)
    assert {step for step, _ in steps_of(mesh)} == {SetupStep.MESH_CONNECTIONS}


@pytest.mark.parametrize(
    ("values", "planned"),
    [
        ({"cluster_id": 1}, ["`cluster.id=2` for westus"]),
        (
            {"cluster_id": 0, "cluster_name": "default"},
            ["`cluster.name=crdb-cilium-westus` and `cluster.id=2` for westus"],
        ),
        ({"cluster_id": 9}, []),
    ],
    ids=["duplicate", "unset", "the file may be wrong"],
)
def test_an_unusable_identity_gives_the_helm_values(values, planned):
    mesh = cilium()
    edited = (
        replace(identity, **values) if identity.region == "westus" else identity
        for identity in mesh.configuration.identities
    )
    mesh.configuration = replace(mesh.configuration, identities=tuple(edited))
    found = [advice.text for step, advice in steps_of(mesh, "NET-ROUTE-001") if step is SetupStep.CLUSTER_IDS]
    assert [text.partition(". ")[0] for text in found] == [
        f"Compare Cilium's Helm values with the environment file, which has {text}" for text in planned
    ]


@pytest.mark.parametrize("regions", [["westus"], ["eastus", "westus", "northeurope"]])
def test_an_api_server_that_was_never_installed_is_a_step(regions):
    mesh = cilium()

    def installed(item):
        is_absent = item.name == "clustermesh-apiserver" and item.region in regions
        return Component(item.region, item.name, False, 0, 0) if is_absent else item

    mesh.components = replace(mesh.components, components=tuple(map(installed, mesh.components.components)))
    found = [(step, fix.kind, fix.text.partition(",")[0]) for step, fix in steps_of(mesh, "MESH-CP-001")]
    assert sorted(found) == [
        (SetupStep.MESH_API_SERVER, FixKind.MESH_API_SERVER, f"In {name}") for name in sorted(regions)
    ]


def test_a_pool_in_another_clusters_subnet_is_the_one_to_change():
    mesh = cilium()
    subnet = mesh.plan.region("westus").node_cidrs[0]
    stray = replace(mesh.addressing.pools[0], region="eastus", cidr=subnet)
    mesh.addressing = replace(mesh.addressing, pools=(*mesh.addressing.pools, stray))
    ((step, advice),) = steps_of(mesh, "NET-ADDR-005")
    assert step is SetupStep.CIDRS
    assert advice.text.startswith(f"In eastus, check which pods have addresses of {subnet}")
    assert advice.text.endswith(f"{subnet}, the node CIDR of westus.")


def test_an_expired_server_certificate_is_found_at_the_default_tier():
    mesh = cilium()
    expired = DatastoreCertificate("westus", "eastus", "", (), None, lifetime=timedelta(365), remaining=timedelta(-1))
    mesh.federation = replace(mesh.federation, certificates=(expired,))
    (finding,) = mesh.verdict("MESH-CP-006").violations
    assert finding.subject.endswith("westus")
    assert "clustermesh-apiserver-server-cert" in finding.advice.text


def test_a_connection_goes_through_three_nodes_of_a_larger_cluster():
    mesh = cilium()
    node = next(node for node in mesh.inventory.nodes if node.region == "westus")
    nodes = tuple(replace(node, name=f"node-{host}", internal_ip=IPv4Address(f"10.2.1.{host}")) for host in range(4, 8))

    fix = MeshFixes(mesh.plan, replace(mesh.inventory, nodes=nodes)).connect("eastus", "westus")

    assert "ips: [10.2.1.4, 10.2.1.5, 10.2.1.6]" in fix.text
