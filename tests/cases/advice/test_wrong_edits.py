"""After one wrong edit, the edited object is named, and no fix creates or changes another."""

import shutil
from dataclasses import make_dataclass, replace
from pathlib import Path

import pytest

from meshproof.model.advice import NextCheck
from meshproof.model.fleet import Fleet
from meshproof.probes.observers.observer import families
from meshproof.storage.facts import read_facts, write_facts
from meshproof.suites.tls import test_certificates
from tests.cases.edges.edits import edited
from tests.cases.replays import replay_in_process
from tests.topologies import aws_calico
from tests.unit.analysis.formation import database_world
from tests.unit.analysis.tls.tls_world import conforming_tls

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
HEALTHY = HERE.parent / "real_faults/calico-probes-healthy"
FAMILIES = ("addressing", "configuration", "inventory", "routing")

POOL = "addressing.pools[region=us-east-1][name=us-east-2-pods]"
IDENTITY = "configuration.identities[region=us-east-1]"
PEERS = "configuration.peerings[region=us-east-1]"
ONE_PEER = f"{PEERS}[name=us-east-2-us-east-2-node-2] removed; {PEERS}[name=us-east-2-us-east-2-node-1]"
FIRST_PEER = "the BGPPeer us-east-2-us-east-2-node-1"
SESSIONS = "routing.sessions[region=us-east-1]"
NO_LOCAL_SESSIONS = f"{SESSIONS}[peer_address=10.0.1.10] removed; {SESSIONS}[peer_address=10.0.1.11] removed"


@pytest.fixture
def causes_after(tmp_path):
    """Return a function that replays a healthy run of real Calico with edits, in the notation of the edge cases."""

    def run(edits, exit_code=1):
        folder = shutil.copytree(HEALTHY, tmp_path / "edited", ignore=shutil.ignore_patterns("manifest.json"))
        paths = {name: folder / f"facts/{name}.json.gz" for name in FAMILIES} | {"fleet": folder / "fleet.json"}
        kinds = {name: families()[name].kind for name in FAMILIES} | {"fleet": Fleet}
        world = make_dataclass("World", kinds.items())(*(read_facts(paths[name], kinds[name]) for name in kinds))
        for name, facts in vars(edited(world, edits)).items():
            write_facts(paths[name], facts)
        report = replay_in_process(folder, tmp_path / "reports", exit_code)
        return [report["root_cause"], *report["other_causes"]]

    return run


def changes(causes):
    return [change for cause in causes for change in cause["changes"]]


def field_of(cause):
    return "{region} {kind} {name} {path}".format_map(cause["setting"])


def test_an_own_pool_without_its_tunnel_is_the_only_cause(tmp_path):
    report = replay_in_process(HERE / "own-pool-without-tunnel", tmp_path)

    assert field_of(report["root_cause"]) == "us-east-1 IPPool default-ipv4-ippool spec.ipipMode"
    assert (report["other_causes"], report["root_cause"]["fix"]) == ([], None)
    assert "NET-ROUTE-013" not in report["gate"]["blocking"]
    assert "none never" not in str(report["screen"])


@pytest.mark.parametrize(
    ("edits", "field"),
    [
        ("[region=us-east-1] {encapsulation=vxlan}", "us-east-1 IPPool default-ipv4-ippool spec.vxlanMode"),
        ("[:2] {encapsulation_mode=cross-subnet}", "us-east-1 IPPool default-ipv4-ippool spec.ipipMode"),
        ("[:2] {encapsulation=none, encapsulation_mode=never}", "us-east-1 IPPool default-ipv4-ippool spec.ipipMode"),
    ],
    ids=["another protocol", "a majority with another mode", "a majority without a tunnel"],
)
def test_an_own_pool_is_judged_by_the_file(causes_after, edits, field):
    causes = causes_after(f"addressing.pools[disabled=False]{edits}")

    assert (field_of(causes[0]), changes(causes)) == (field, [])


def test_an_outdated_encapsulation_in_the_file_is_not_written_to_any_pool(causes_after):
    causes = causes_after(f"addressing.pools {{encapsulation=vxlan}}; {POOL} {{nat_outgoing=true}}; {POOL} removed")

    assert changes(causes) == []


@pytest.mark.parametrize("cidr", ["100.96.0.0/18", "192.168.64.0/19"])
def test_a_remote_pool_with_another_cidr_is_named(causes_after, cidr):
    causes = causes_after(f"{POOL} {{cidr={cidr}}}", exit_code=0)

    assert (field_of(causes[0]), changes(causes)) == ("us-east-1 IPPool us-east-2-pods spec.cidr", [])
    assert "not found" not in str(causes)


@pytest.mark.parametrize(
    ("edits", "exit_code", "named"),
    [
        (f"{POOL} {{cidr=192.168.128.0/18}}", 0, "IPPool us-east-2-pods"),
        (f"{POOL} {{cidr=192.168.0.0/18}}", 0, "IPPool us-east-2-pods"),
        (f"{ONE_PEER} {{peer_ip=10.9.1.10}}", 1, "BGPPeer us-east-2-us-east-2-node-1"),
        (f"{ONE_PEER} {{peer_ip=10.2.1.10}}", 1, "BGPPeer us-east-2-us-east-2-node-1"),
        (f"{ONE_PEER} {{peer_ip=10.0.1.10}}", 1, "BGPPeer us-east-2-us-east-2-node-1"),
        (
            f"{PEERS}[name=route-reflectors] {{node_selector=has(rack)}}; {NO_LOCAL_SESSIONS}",
            1,
            "BGPPeer route-reflectors in us-east-1: spec.nodeSelector",
        ),
        (
            f"{PEERS}[name=route-reflectors] {{peer_selector=route-reflector == 'false'}}; {NO_LOCAL_SESSIONS}",
            1,
            "BGPPeer route-reflectors in us-east-1: spec.peerSelector",
        ),
        (
            f"{PEERS}[name=route-reflectors] {{peer_selector=alll()}}; {NO_LOCAL_SESSIONS}",
            1,
            "BGPPeer route-reflectors in us-east-1: spec.peerSelector",
        ),
        (
            f"{ONE_PEER} {{node_selector=route-reflectorr == 'true'}}; {SESSIONS}[peer_address=10.1.1.10] removed; "
            f"{SESSIONS}[peer_address=10.1.1.11] removed",
            1,
            "BGPPeer us-east-2-us-east-2-node-1 in us-east-1: spec.nodeSelector",
        ),
        ("inventory.nodes[name=us-east-2-node-2] {labels=[]}", 1, "labels of us-east-2-node-2"),
        (f"{IDENTITY} {{advertised_service_cidrs=[100.96.0.0/16]}}", 1, "100.96.0.0/16 in `serviceClusterIPs`"),
    ],
)
def test_a_mistyped_object_is_named_and_not_replaced(causes_after, edits, exit_code, named):
    causes = causes_after(edits, exit_code)

    assert changes(causes) == []
    assert named in str(causes[0])


@pytest.mark.parametrize(
    ("edits", "exit_code", "change"),
    [
        (f"{POOL} removed", 0, "Create a disabled IPPool for 192.168.64.0/18 in us-east-1."),
        (f"{ONE_PEER} {{peer_ip=10.1.1.106}}", 1, f"Set `peerIP: 10.1.1.10` in {FIRST_PEER} of us-east-1."),
        (
            f"{IDENTITY} {{accepted_tunnel_sources=[100.96.0.0/24, 10.2.1.0/24], felix_resource_version=v7}}",
            1,
            "Add 10.1.1.0/24 to `externalNodesList` in FelixConfiguration/default of us-east-1.",
        ),
    ],
)
def test_an_object_that_is_missing_or_differs_from_the_file_gets_its_fix(causes_after, edits, exit_code, change):
    assert changes(causes_after(edits, exit_code)) == [change]


def test_a_certificate_is_not_reissued_for_a_name_that_only_a_start_command_has():
    plan = aws_calico("demo", engine="cockroachdb").plan
    entry = f"cockroachdb-0.cockroachdb.{plan.database.namespace('us-east-1')}.svc"
    start = ("cockroach", "start", f"--join={entry}")
    workloads = database_world.workloads(plan)
    workloads = replace(workloads, stateful_sets=tuple(replace(sts, command=start) for sts in workloads.stateful_sets))

    verdict = test_certificates.test_node_certificates_have_planned_sans(plan, conforming_tls(), workloads)

    assert {type(finding.advice) for finding in verdict.violations} == {NextCheck}
    assert entry in verdict.violations[0].advice.text
