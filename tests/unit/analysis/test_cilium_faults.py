"""Each Cilium fault violates exactly the expected requirements, and the findings locate it."""

from dataclasses import replace

import pytest

from meshproof.model.facts import (
    AccessKind,
    CredentialKind,
    DatastoreContent,
    FibRoute,
    GlobalService,
    IdentityCount,
    KnownNode,
    MeshIdentity,
    Pod,
    ProbeOutcome,
    ProbeProtocol,
    RemoteClusterConfig,
)
from meshproof.model.verdict import Outcome
from tests.unit.analysis.cilium_world import TUNNEL, cluster, perfect_cilium
from tests.unit.analysis.judges import FaultCase, ids_with_outcome, verdicts
from tests.unit.analysis.world import World, address, fail_probes, network, remove_item, where

PERFECT = perfect_cilium()
EAST, WEST, NORTH = "eastus", "westus", "northeurope"
NODE, OTHER = "crdb-eastus-node2", "crdb-westus-node3"
OTHER_ADDRESS, OTHER_BLOCK = address("10.2.1.6"), network("10.11.2.0/24")


def remotes(change, **criteria):
    return lambda w: w.edit("federation", "remotes", change, where(**criteria))


def known(change, **criteria):
    return lambda w: w.edit("federation", "nodes", change, where(**criteria))


def components(change, **criteria):
    return lambda w: w.edit("components", "components", change, where(**criteria))


def kvstore_down(world: World, region: str) -> World:
    """Take a cluster's kvstore down without affecting its agents or pod traffic."""
    name = cluster(region)
    down = {"connected": False, "ready": False, "synced": None}
    message = "etcd: dial tcp 10.2.1.4:32380: connect: connection refused"
    return (
        world.edit("federation", "remotes", lambda r: replace(r, **down, message=message), where(remote=name))
        .edit("federation", "connects", lambda k: replace(k, outcome=ProbeOutcome.REFUSED), where(remote=name))
        .edit("federation", "trials", lambda t: replace(t, allowed=None, detail="refused"), where(region=region))
        .edit("federation", "certificates", lambda c: replace(c, verified=None), where(region=region))
        .edit(
            "components",
            "components",
            lambda c: replace(c, ready=0),
            where(region=region, name="clustermesh-apiserver"),
        )
    )


ROUTES = [
    FaultCase(
        "pod started before the CNI",
        lambda w: w.add(
            "inventory", "pods", Pod(EAST, "kube-system", "coredns", NODE, address("10.42.0.3"), False, "Running", True)
        ),
        ("NET-ADDR-006",),
        ("kube-system/coredns", "10.42.0.3", "predates the CNI"),
    ),
    FaultCase(
        "cluster id used twice",
        lambda w: w.edit("configuration", "identities", lambda i: replace(i, cluster_id=1), where(region=WEST)),
        ("NET-ROUTE-001",),
        ("westus", "cluster id 2", "eastus and westus", "share cluster id 1"),
    ),
    FaultCase(
        "cluster name misspelled",
        lambda w: w.edit(
            "configuration", "identities", lambda i: replace(i, cluster_name="crdb-cilium-wetsus"), where(region=WEST)
        ),
        ("NET-ROUTE-001",),
        ("cluster name crdb-cilium-westus", "crdb-cilium-wetsus"),
    ),
    FaultCase(
        "kvstore scaled to zero",
        components(lambda c: replace(c, desired=0, ready=0), region=WEST, name="clustermesh-apiserver"),
        ("NET-ROUTE-004", "MESH-CP-001"),
        ("westus", "0 replicas desired"),
    ),
    FaultCase(
        "agent without its API server",
        components(
            lambda c: replace(c, healthy=False, message="Kubernetes: Failure: connection refused"),
            node=NODE,
        ),
        ("NET-ROUTE-005", "MESH-CP-001"),
        (NODE, "Kubernetes: Failure", "receives no updates"),
    ),
    FaultCase(
        "agent connected to one remote only",
        remotes(
            lambda r: replace(r, connected=False, ready=False, message="Waiting for initial connection"),
            node=NODE,
            remote=cluster(WEST),
        ),
        ("NET-ROUTE-006", "MESH-CP-002"),
        (f"{NODE} -> crdb-cilium-westus", "not connected: Waiting for initial connection", "never connected"),
    ),
    FaultCase(
        "agent ready but not synchronized",
        remotes(lambda r: replace(r, synced=False), node=NODE, remote=cluster(WEST)),
        ("NET-ROUTE-006",),
        ("not synchronized",),
    ),
    FaultCase(
        "agent lacks a remote cluster",
        remotes(remove_item, node=NODE, remote=cluster(WEST)),
        ("NET-ROUTE-006",),
        (NODE, "not in the agent's list of remote clusters", "cilium-clustermesh"),
    ),
    FaultCase(
        "endpoint of a deleted node",
        lambda w: w.edit(
            "federation",
            "settings",
            lambda s: replace(s, addresses=(address("10.2.1.99"),)),
            where(region=EAST, remote=cluster(WEST)),
        ),
        ("NET-ROUTE-007",),
        ("eastus: configuration for crdb-cilium-westus", "10.2.1.99, which belongs to no node", "replaced"),
    ),
    FaultCase(
        "endpoint in the wrong cluster",
        lambda w: w.edit(
            "federation",
            "settings",
            lambda s: replace(s, addresses=(address("10.3.1.4"),)),
            where(region=EAST, remote=cluster(WEST)),
        ),
        ("NET-ROUTE-007",),
        ("10.3.1.4, node northeurope/crdb-northeurope-node1", "wrong cluster"),
    ),
    FaultCase(
        "stale endpoint port",
        lambda w: w.edit(
            "inventory", "services", lambda s: replace(s, node_ports=(32555,)), where(region=WEST, node_ports=(32380,))
        ),
        ("NET-ROUTE-007",),
        ("port 32555", "port 32380", "another NodePort"),
    ),
    FaultCase(
        "tunnel entry missing on one node",
        lambda w: w.edit("forwarding", "routes", remove_item, where(node=NODE, prefix=OTHER_BLOCK)),
        ("NET-ROUTE-008",),
        (NODE, "10.11.2.0/24", "no route"),
    ),
    FaultCase(
        "tunnel endpoint wrong for one node",
        lambda w: w.edit(
            "forwarding",
            "routes",
            lambda r: replace(r, tunnel_endpoints=(address("10.2.1.4"),)),
            where(node=NODE, prefix=OTHER_BLOCK),
        ),
        ("NET-ROUTE-008",),
        (NODE, "10.11.2.0/24", "next hop westus/crdb-westus-node1 (10.2.1.4)"),
    ),
    FaultCase(
        "stale tunnel endpoint",
        lambda w: w.edit(
            "forwarding",
            "routes",
            lambda r: replace(r, tunnel_endpoints=(address("10.2.1.77"),)),
            where(prefix=OTHER_BLOCK),
        ),
        ("NET-ROUTE-008",),
        ("10.2.1.77 (not a node)",),
    ),
    FaultCase(
        "route bypasses the tunnel",
        lambda w: w.edit(
            "forwarding",
            "routes",
            lambda r: replace(r, gateways=((address("10.1.1.1"), "eth0"),)),
            where(node=NODE, prefix=OTHER_BLOCK),
        ),
        ("NET-ROUTE-008",),
        (NODE, "output device eth0"),
    ),
    FaultCase(
        "route into another cluster's services",
        lambda w: w.add(
            "forwarding",
            "routes",
            FibRoute(
                EAST,
                NODE,
                network("10.43.0.0/24"),
                "unicast",
                "static",
                ((address("10.2.1.4"), TUNNEL),),
                (address("10.2.1.4"),),
            ),
        ),
        ("NET-ROUTE-011",),
        (NODE, "10.43.0.0/24", "no route: each node translates ClusterIPs locally", "10.2.1.4"),
    ),
    FaultCase(
        "service CIDR advertised",
        lambda w: w.edit(
            "configuration",
            "identities",
            lambda i: replace(i, advertised_service_cidrs=(network("10.43.0.0/16"),)),
            where(region=NORTH),
        ),
        ("NET-ROUTE-011",),
        ("northeurope", "to advertise no service CIDR"),
    ),
    FaultCase(
        "SNAT of pod-to-pod traffic",
        lambda w: w.edit(
            "reachability",
            "probes",
            lambda p: replace(p, seen_source=address("10.1.1.5")),
            lambda p: (
                p.seen_source is not None
                and w.reachability.endpoints[p.source].node == NODE
                and not w.reachability.endpoints[p.source].on_host
                and w.reachability.endpoints[p.target].region == WEST
            ),
        ),
        ("NET-ROUTE-014", "NET-POD-004"),
        (f"{NODE} -> pods of westus", "SNAT to 10.1.1.5", "the node masquerades"),
    ),
    FaultCase(
        "tunnel peer outside the mesh",
        lambda w: w.add(
            "federation", "nodes", KnownNode(EAST, NODE, cluster(WEST), "intruder", address("203.0.113.9"))
        ),
        ("NET-ROUTE-015", "NET-ROUTE-019"),
        (NODE, "203.0.113.9", "outside the mesh"),
    ),
    FaultCase(
        "node missing from one agent's list",
        known(remove_item, node=NODE, name=OTHER),
        ("NET-ROUTE-019",),
        (f"agents on eastus/{NODE}: node westus/{OTHER}", "not in the agent's list"),
    ),
    FaultCase(
        "stale address of a replaced node",
        known(lambda n: replace(n, address=address("10.2.1.77")), name=OTHER),
        ("NET-ROUTE-019",),
        ("at 10.2.1.6", "at 10.2.1.77", "replaced or renumbered"),
    ),
    FaultCase(
        "node listed under another cluster's name",
        known(lambda n: replace(n, cluster="crdb-cilium-wetsus"), name=OTHER),
        ("NET-ROUTE-019",),
        ("crdb-cilium-wetsus/crdb-westus-node3", "did you mean 'crdb-cilium-westus'?"),
    ),
    FaultCase(
        "node listed with wrong pod CIDR",
        known(lambda n: replace(n, pod_cidrs=(network("10.42.2.0/24"),)), name=OTHER),
        ("NET-ROUTE-019",),
        ("pod CIDR 10.11.2.0/24", "listed with 10.42.2.0/24"),
    ),
    FaultCase(
        "deleted node still listed",
        lambda w: w.add(
            "federation", "nodes", KnownNode(EAST, NODE, cluster(WEST), "crdb-westus-node4", address("10.2.1.7"))
        ),
        ("NET-ROUTE-019",),
        ("crdb-westus-node4", "has no such node"),
    ),
    FaultCase(
        "identities of a cluster unknown",
        lambda w: w.edit("federation", "identities", remove_item, where(node=NODE, cluster=cluster(WEST))),
        ("NET-ROUTE-020",),
        (NODE, "crdb-cilium-westus", "no identities"),
    ),
    FaultCase(
        "identities outside their cluster's range",
        lambda w: w.edit(
            "federation", "identities", lambda i: replace(i, out_of_range=4), where(cluster=cluster(WEST))
        ),
        ("NET-ROUTE-020",),
        ("4 of 6 out of range",),
    ),
    FaultCase(
        "identities under a misspelled name",
        lambda w: w.add("federation", "identities", IdentityCount(EAST, NODE, "crdb-cilium-wetsus", 5)),
        ("NET-ROUTE-020",),
        ("crdb-cilium-wetsus", "5 identities, did you mean 'crdb-cilium-westus'?"),
    ),
    FaultCase(
        "ClusterIP answered by another cluster",
        lambda w: w.edit(
            "paths", "services", lambda p: replace(p, answered_by=WEST), lambda p: p.source.region == EAST
        ),
        ("NET-POD-008",),
        ("10.43.0.10:53", "answered by the DNS of westus"),
    ),
    FaultCase(
        "local DNS times out",
        lambda w: w.edit(
            "paths",
            "services",
            lambda p: replace(p, outcome=ProbeOutcome.DROPPED, answered_by=""),
            lambda p: p.source.region == EAST,
        ),
        ("NET-POD-008",),
        ("10.43.0.10:53", "no answer"),
    ),
]

CONTROL_PLANE = [
    FaultCase(
        "kvstore down",
        lambda w: kvstore_down(w, WEST),
        ("MESH-CP-001", "MESH-CP-002", "NET-ROUTE-006", "MESH-CP-012", "NET-ROUTE-004"),
        ("clustermesh-apiserver in westus", "2 replicas ready"),
    ),
    FaultCase(
        "component missing in one cluster",
        components(remove_item, region=NORTH, name="cilium-operator"),
        ("MESH-CP-001",),
        ("cilium-operator in northeurope", "not found, although eastus and westus have it"),
    ),
    FaultCase(
        "kvstore holds another cluster's state",
        lambda w: w.add("federation", "contents", DatastoreContent(EAST, cluster(WEST), "nodes", 3)),
        ("MESH-CP-003",),
        ("datastore of eastus", "3 of crdb-cilium-westus (nodes)"),
    ),
    FaultCase(
        "kvstore has no local entries",
        lambda w: w.edit("federation", "contents", lambda c: replace(c, entries=0), where(region=EAST)),
        ("MESH-CP-003",),
        ("datastore of eastus", "no entries of its own cluster"),
    ),
    FaultCase(
        "remote role with write permissions",
        lambda w: w.edit(
            "federation",
            "trials",
            lambda t: replace(t, allowed=True, detail="the key was put"),
            where(region=WEST, access=AccessKind.WRITE),
        ),
        ("MESH-CP-004",),
        ("eastus -> datastore of westus", "write allowed (the key was put)"),
    ),
    FaultCase(
        "remote role that cannot read",
        lambda w: w.edit(
            "federation",
            "trials",
            lambda t: replace(t, allowed=False, detail="permission denied"),
            where(region=WEST, tried_from=EAST, credential=CredentialKind.REMOTE),
        ),
        ("MESH-CP-004",),
        ("eastus -> datastore of westus", "read denied (permission denied)"),
    ),
    FaultCase(
        "kvstore without client certificates",
        lambda w: w.edit(
            "federation",
            "trials",
            lambda t: replace(t, allowed=True),
            where(region=WEST, tried_from=EAST, credential=CredentialKind.NONE),
        ),
        ("MESH-CP-005",),
        ("datastore of westus, without a client certificate", "accepted from eastus"),
    ),
    FaultCase(
        "kvstore certificate from another CA",
        lambda w: w.edit(
            "federation",
            "certificates",
            lambda c: replace(
                c, verified=False, problem="unable to get local issuer certificate", issuer="CN=Other CA"
            ),
            where(region=WEST),
        ),
        ("MESH-CP-006",),
        ("eastus -> datastore of westus", "issued by CN=Other CA", "does not trust"),
    ),
    FaultCase(
        "kvstore certificate for another name",
        lambda w: w.edit(
            "federation",
            "certificates",
            lambda c: replace(c, verified=False, names=("localhost",), problem="Hostname mismatch"),
            where(region=WEST, seen_from=EAST),
        ),
        ("MESH-CP-006",),
        ("valid for crdb-cilium-westus.mesh.cilium.io", "valid for localhost", "not among the certificate's SANs"),
    ),
    FaultCase(
        "separate CA",
        lambda w: w.edit(
            "federation",
            "certificates",
            lambda c: replace(c, verified=False, problem="unknown issuer"),
            where(seen_from=NORTH),
        ),
        ("MESH-CP-006",),
        ("northeurope -> datastore of eastus", "issued by CN=Cilium CA", "does not trust the issuing CA"),
    ),
    FaultCase(
        "configuration for a misspelled cluster",
        lambda w: w.edit(
            "federation",
            "settings",
            lambda s: replace(s, remote="crdb-cilium-wetsus"),
            where(region=EAST, remote=cluster(WEST)),
        ),
        ("MESH-CP-008",),
        (
            "crdb-cilium-westus is not configured",
            "configuration for crdb-cilium-wetsus, did you mean 'crdb-cilium-westus'?",
        ),
    ),
    FaultCase(
        "key is missing",
        lambda w: w.edit(
            "federation", "settings", lambda s: replace(s, credentials=("ca", "certificate")), where(region=EAST)
        ),
        ("MESH-CP-008",),
        ("eastus: configuration for", "no key; found ca and certificate"),
    ),
    FaultCase(
        "kvstore port blocked for one node",
        lambda w: w.edit(
            "federation",
            "connects",
            lambda k: replace(k, outcome=ProbeOutcome.DROPPED),
            where(node=NODE, remote=cluster(WEST)),
        ),
        ("MESH-CP-012",),
        (f"{NODE} -> crdb-cilium-westus (10.2.1.4:32380)", "no answer", "a firewall"),
    ),
    FaultCase(
        "tunnel protocol differs between clusters",
        lambda w: w.edit(
            "components", "datapaths", lambda d: replace(d, encapsulation="geneve", port=6081), where(region=NORTH)
        ),
        ("MESH-CP-014", "NET-MTU-006"),
        ("all 3 nodes of northeurope", "tunnel vxlan port 8472", "tunnel geneve port 6081"),
    ),
    FaultCase(
        "version skew",
        lambda w: w.edit(
            "components", "components", lambda c: replace(c, version="1.14.9"), where(region=NORTH, name="cilium")
        ),
        ("MESH-CP-014",),
        ("1.14.9 in northeurope", "1.16.5 in eastus and westus"),
    ),
    FaultCase(
        "health probe fails",
        lambda w: w.edit(
            "federation",
            "health",
            lambda h: replace(h, reachable=False, detail="connection timed out"),
            where(name=OTHER),
        ),
        ("MESH-CP-015",),
        ("-> westus/crdb-westus-node3", "not reachable: connection timed out", "TCP 4240"),
    ),
    FaultCase(
        "health of a node is not probed",
        lambda w: w.edit("federation", "health", remove_item, where(node=NODE, name=OTHER)),
        ("MESH-CP-015",),
        (NODE, "not a probe target"),
    ),
    FaultCase(
        "second CNI's interface",
        lambda w: w.edit(
            "components", "datapaths", lambda d: replace(d, foreign_devices=("flannel.1",)), where(node=NODE)
        ),
        ("MESH-CP-017",),
        (NODE, "flannel.1"),
    ),
    FaultCase(
        "second CNI's pod",
        lambda w: w.add(
            "inventory",
            "pods",
            Pod(EAST, "kube-flannel", "kube-flannel-ds-x", NODE, address("10.1.1.5"), True, "Running", True),
        ),
        ("MESH-CP-017",),
        ("a pod of Flannel",),
    ),
    FaultCase(
        "k3s with its default network",
        lambda w: w.edit(
            "inventory",
            "nodes",
            lambda n: replace(n, annotations=(("k3s.io/node-args", '["server"]'),)),
            where(name=NODE),
        ),
        ("MESH-CP-017",),
        ("--flannel-backend=none", "--disable-network-policy"),
    ),
    FaultCase(
        "global service of the database",
        lambda w: w.add(
            "federation", "services", GlobalService(EAST, EAST, "cockroachdb", ((cluster(EAST), 1), (cluster(WEST), 1)))
        ),
        ("MESH-CP-018",),
        ("service eastus/cockroachdb in eastus", "the Service is global"),
    ),
    FaultCase(
        "global service in one cluster only",
        lambda w: w.edit(
            "federation", "services", lambda s: replace(s, backends=((cluster(EAST), 2),)), where(region=EAST)
        ),
        ("MESH-CP-018",),
        ("demo/front in eastus", "crdb-cilium-eastus only"),
    ),
    FaultCase(
        "server is not a voter",
        lambda w: w.edit(
            "inventory",
            "nodes",
            lambda n: replace(n, conditions=(("EtcdIsVoter", "False"), ("Ready", "True"))),
            where(name=NODE),
        ),
        ("MESH-CP-019",),
        (NODE, "EtcdIsVoter is False", "2 voting members, 2 of them Ready, 2 needed"),
    ),
    FaultCase(
        "member not Ready",
        lambda w: w.edit("inventory", "nodes", lambda n: replace(n, ready=False), where(name=NODE)),
        ("MESH-CP-019", "NET-ADDR-013"),
        ("3 voting members, 2 of them Ready, 2 needed",),
    ),
    FaultCase(
        "UDP loss with a healthy control plane",
        lambda w: fail_probes(
            w,
            lambda s, t, p: (
                not s.on_host and s.region != t.region and t.node == OTHER and p.protocol is ProbeProtocol.UDP
            ),
        ),
        ("NET-POD-002",),
        ("-> pod on westus/crdb-westus-node3",),
    ),
]

FAULTS = [*ROUTES, *CONTROL_PLANE]


def test_healthy_mesh_meets_all():
    assert {verdict.outcome for verdict in verdicts(PERFECT).values()} == {Outcome.MET}


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name.replace(" ", "-"))
def test_fault_violates_only_expected_requirements(fault):
    results = verdicts(fault.inject(PERFECT))
    assert ids_with_outcome(Outcome.VIOLATED, results) == set(fault.violates)
    findings = results[fault.violates[0]].findings
    assert len(findings) <= 24
    text = "\n".join(
        f"{finding.subject}: {finding.expected}; {finding.observed}; {finding.cause}" for finding in findings
    )
    assert [fragment for fragment in fault.messages if fragment not in text] == []


def test_pending_cluster_id_change_is_violated():
    configured = MeshIdentity(WEST, cluster_id=1, cluster_name=cluster(WEST))
    identities = (configured, *PERFECT.configuration.identities)
    world = replace(PERFECT, configuration=replace(PERFECT.configuration, identities=identities))
    verdict = verdicts(world)["NET-ROUTE-001"]
    assert verdict.outcome is Outcome.VIOLATED
    assert [finding.observed for finding in verdict.findings] == ["cluster id 1", "share cluster id 1"]


def test_cluster_name_defaults_to_region():
    """Every name-based check fails in this case, so NET-ROUTE-001 must report the cause."""
    nameless = tuple(replace(region, cluster_name=None) for region in PERFECT.plan.regions)
    verdict = verdicts(replace(PERFECT, plan=replace(PERFECT.plan, regions=nameless)))["NET-ROUTE-001"]
    assert verdict.findings[0].observed == "cluster name crdb-cilium-eastus"
    assert "has no cluster_name for this region" in (verdict.cause or "")


def test_cached_entries_are_not_foreign():
    world = PERFECT.add("federation", "contents", DatastoreContent(EAST, cluster(WEST), "nodes", 3, cached=True))
    assert verdicts(world)["MESH-CP-003"].outcome is Outcome.MET


def test_ignores_configuration_for_local_cluster():
    local = RemoteClusterConfig(EAST, cluster(EAST), "127.0.0.1", 2379)
    results = verdicts(PERFECT.add("federation", "settings", local))
    assert ids_with_outcome(Outcome.VIOLATED, results) == set()


def test_unresolved_host_is_violated_only_if_disconnected():
    unresolved = PERFECT.edit("federation", "settings", lambda s: replace(s, addresses=()), where(remote=cluster(WEST)))
    assert verdicts(unresolved)["NET-ROUTE-007"].outcome is Outcome.INCONCLUSIVE
    disconnected = remotes(lambda r: replace(r, connected=False, ready=False), region=EAST, remote=cluster(WEST))(
        unresolved
    )
    verdict = verdicts(disconnected)["NET-ROUTE-007"]
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.findings[0].observed == "crdb-cilium-westus.mesh.cilium.io has no address"


@pytest.mark.parametrize("desired", [1, 2])
def test_single_ready_kvstore_replica_is_violated(desired):
    world = components(lambda c: replace(c, desired=desired, ready=1), name="clustermesh-apiserver")(PERFECT)
    verdict = verdicts(replace(world, plan=replace(world.plan, waivers=())))["NET-ROUTE-004"]
    assert verdict.outcome is Outcome.VIOLATED
    assert len(verdict.findings) == 3


def test_minor_version_skew_warns():
    world = components(lambda c: replace(c, version="1.17.1"), region=NORTH)(PERFECT)
    verdict = verdicts(world)["MESH-CP-014"]
    assert verdict.outcome is Outcome.MET
    assert any("1.17.1 in northeurope" in remark for remark in verdict.remarks)


def test_not_tested_without_global_services():
    assert verdicts(PERFECT.edit("federation", "services", remove_item))["MESH-CP-018"].outcome is Outcome.NOT_TESTED


def test_missing_cache_ttl_warns():
    world = PERFECT.edit("federation", "services", lambda s: replace(s, keeps_stale_backends=True), where(region=EAST))
    verdict = verdicts(world)["MESH-CP-018"]
    assert verdict.outcome is Outcome.MET
    assert any("clustermesh-cache-ttl is not set in eastus" in remark for remark in verdict.remarks)


def test_orphaned_backends_are_violated():
    backends = (("", 1), (cluster(EAST), 2), (cluster(WEST), 2))
    verdict = verdicts(PERFECT.edit("federation", "services", lambda s: replace(s, backends=backends)))["MESH-CP-018"]
    assert verdict.outcome is Outcome.VIOLATED
    assert {finding.observed for finding in verdict.findings} == {"backends in an unknown cluster"}


def test_etcd_checks_follow_embedded_etcd():
    world = PERFECT.edit("inventory", "nodes", lambda n: replace(n, labels=()))
    declared = verdicts(world)
    assert declared["MESH-CP-019"].outcome is Outcome.VIOLATED, "the file declares embedded etcd, and there is none"
    results = verdicts(replace(world, plan=replace(world.plan, embedded_etcd=False)))
    assert results["MESH-CP-019"].outcome is Outcome.NOT_APPLICABLE


def test_accepts_reachable_load_balancer():
    balancer = address("20.1.2.3")
    world = PERFECT.edit(
        "federation", "settings", lambda s: replace(s, addresses=(balancer,)), where(remote=cluster(WEST))
    ).edit("federation", "connects", lambda k: replace(k, address=balancer), where(remote=cluster(WEST)))
    assert verdicts(world)["NET-ROUTE-007"].outcome is Outcome.MET
