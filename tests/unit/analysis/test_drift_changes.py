"""The change that a comparison of two runs reports for one edit of healthy facts."""

from datetime import UTC, datetime

import pytest

from meshproof.analysis.drift.compare import FAMILIES, Snapshot, compare
from meshproof.analysis.drift.derived import with_derived
from meshproof.analysis.drift.objects import compare_objects
from meshproof.model.facts.objects import Objects
from tests.cases.edges.edits import edited
from tests.cases.edges.test_edges import healthy

GAP = "routing.gaps added {region=us-east-1, subject=BIRD, error=timeout, node=us-east-1-node-%d}"


def snapshot(world):
    return Snapshot("run", {}, world.plan, {name: facts for name, facts in vars(world).items() if name in FAMILIES}, {})


@pytest.mark.parametrize(
    ("name", "edits", "change"),
    [
        ("calico", "inventory.nodes[0] {ready=false}", "Ready at 10.0.1.10 -> down, worse"),
        ("calico", "routing.sessions[0] {state=Idle}", "with 10.1.1.10: Established, AS 64513 -> down, worse"),
        ("calico", "routing.sessions[0] removed; " + GAP % 1, ""),
        ("calico", "routing.sessions[0] removed; " + GAP % 2, "AS 64513 -> absent, worse"),
        ("calico", "routing.routes[3] {as_path=[]}", "AS path 64513 -> via 10.1.1.10, AS path empty"),
        ("calico", "routing.routes[3] copied {best=false, as_path=[1]}", ""),
        ("calico", "forwarding.routes[0] {gateways=[[null, eth1]]}", "via 10.0.1.1 dev eth0 -> dev eth1"),
        ("calico", "forwarding.routes[3] removed", ""),
        ("calico", "forwarding.routes[3] {kind=blackhole, gateways=[]}", "absent -> blackhole"),
        ("calico", "forwarding.links[2] {mtu=1400}", "MTU of pod interfaces: 1450 -> 1400, worse"),
        ("calico", "forwarding.links[0] copied {mtu=9001}", "MTU of eth0: 1500 -> 1500 and 9001"),
        ("calico", "forwarding.links[0] {up=false}", ""),
        ("calico", "mtu.paths[0] {largest=1451}", "to pods on us-east-2/us-east-2-node-1: 1450 -> 1451"),
        ("calico", "mtu.paths[0] {largest=null}", ""),
        ("calico", "performance.pairs[0] {pod_rtt=0.0025}", ""),
        ("calico", "performance.pairs[0] {pod_rtt=0.5}", "0.6 ms -> 500.0 ms, worse"),
        ("cilium", "federation.remotes[0] {ready=false}", "ready -> down, worse"),
        ("cilium", "federation.certificates {not_after=''}", ""),
        ("cockroachdb", "database.nodes {version=v24}", "v23.2.5 -> v24"),
        ("cockroachdb", "database.nodes {version=''}", ""),
        ("tls", "tls.presented.chain {fingerprint=0123456789abcdef0}", "0123456789abcdef, expires 2027-11-22)"),
        ("tls", "tls.presented.chain copied {subject=intermediate}", ""),
        ("tls", "tls {handshakes_only=true, secrets=[], presented=[]}", ""),
        ("tls", "tls.trusted_cas removed", "-> absent"),
    ],
)
def test_change(name, edits, change):
    changes = compare(snapshot(healthy(name)), snapshot(edited(healthy(name), edits))).changes
    found = [
        f"{change.subject}: {change.before} -> {change.after}" + ", worse" * change.regression for change in changes
    ]
    assert {line.endswith(change) for line in found} == ({True} if change else set()), found


@pytest.mark.parametrize(
    ("name", "edits", "change"),
    [
        ("aws", "networks.peerings[0] {active=false}", "active: true -> false"),
        ("aws", "networks.peerings[0] removed", "was deleted"),
        ("aws", "networks.route_tables[0].routes[0] removed", "} -> absent"),
        ("aws", "networks.security_groups[0] {rules=[]}", "} -> absent"),
        (
            "aws",
            "networks.security_groups[0].rules added {name=a, allow=false, protocol=6, sources=[10.0.0.0/8]}",
            '"10.0.0.0/8"',
        ),
        ("cockroachdb", "database.goals[0] {goal=zone}", "SQL database meshproof, goal: region -> zone"),
        ("cockroachdb", "database {engine=postgresql}; database.goals[0] {primary=other}", ""),
        ("cockroachdb", "database {zones=[], goals=[], maximum_offset=null}", ""),
    ],
)
def test_edit(name, edits, change):
    def objects(world):
        facts = (vars(world).get(family) for family in ("networks", "database"))
        return with_derived(Objects(datetime.now(UTC)), *facts)

    found = [
        entry.edit.text for entry in compare_objects(objects(healthy(name)), objects(edited(healthy(name), edits)))
    ]
    assert [change in text for text in found] == ([True] if change else []), found
