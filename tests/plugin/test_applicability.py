"""What is set aside, with a reason: capabilities, disruption, recordings."""

from __future__ import annotations

import multiprocessing

import pytest

from storage.locks import hold

pytest_plugins = ["pytester"]

NEEDS = """
@pytest.mark.requirement("NET-ROUTE-005")
def test_catalogue_needs_bgp(plan, require):
    require(met())

@pytest.mark.requirement("NET-ADDR-001")
@pytest.mark.needs(Capability.CLOUD_NETWORK)
def test_marker_needs_a_cloud(plan, require):
    require(met())

@pytest.mark.disruptive
@pytest.mark.requirement("NET-ROUTE-021")
def test_breaks_something(plan, require):
    require(met())

@pytest.mark.requirement("NET-POD-001")
def test_needs_nothing(plan, require):
    require(met())
"""


def test_not_applicable_and_not_tested_are_told_apart(project):
    project.settings("{'capabilities': frozenset()}")
    project.suite(NEEDS)
    assert project.run().ret == 0
    rows = [project.row(name) for name in ("NET-ROUTE-005", "NET-ADDR-001", "NET-ROUTE-021")]
    assert [(row["verdict"], row["reason"]) for row in rows] == [
        ("not-applicable", "cni.kind is not calico-bgp"),
        ("not-tested", "needs underlay.cloud_facts"),
        ("not-tested", "needs --allow-disruption"),
    ]


TWO_KINDS_OF_MESH = """
@pytest.mark.requirement("NET-POD-001")
@pytest.mark.needs(Capability.BGP)
def test_sessions(plan, require):
    require({sessions})

@pytest.mark.requirement("NET-POD-001")
@pytest.mark.needs(Capability.TUNNEL_MAP)
def test_agents(plan, require):
    require({agents})
"""


@pytest.mark.parametrize(
    ("offered", "agents", "verdict"),
    [
        ("Capability.TUNNEL_MAP", "met()", "met"),
        ("Capability.TUNNEL_MAP", "violated()", "violated"),
        ("Capability.BGP", "violated()", "met"),
        ("Capability.DISRUPTION", "met()", "not-applicable"),
        ("Capability.BGP, Capability.TUNNEL_MAP", "unclear()", "inconclusive"),
    ],
)
def test_a_check_that_does_not_apply_hides_no_verdict_of_one_that_does(project, offered, agents, verdict):
    project.settings(f"{{'capabilities': frozenset({{{offered}}})}}")
    project.suite(TWO_KINDS_OF_MESH.format(sessions="met()", agents=agents))
    project.run()
    assert project.verdict("NET-POD-001") == verdict
    assert (verdict == "not-applicable") == ("cni.kind is not" in project.row("NET-POD-001")["reason"])


def test_disruptive_checks_come_last(project):
    project.suite(NEEDS)
    result = project.run("-v")
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*test_needs_nothing PASSED*", "*test_breaks_something PASSED*"])


def test_a_disruptive_check_is_alone(project):
    project.suite("""
from pathlib import Path
BUSY = Path("busy")

@pytest.mark.requirement("NET-ADDR-001")
@pytest.mark.parametrize("n", range(6))
def test_shares(plan, require, n):
    assert not BUSY.exists()
    require(met())

@pytest.mark.disruptive
@pytest.mark.requirement("NET-ROUTE-021")
@pytest.mark.parametrize("n", range(3))
def test_breaks(plan, require, n):
    BUSY.touch(exist_ok=False)
    try:
        require(met())
    finally:
        BUSY.unlink()
""")
    assert project.run("-n", "2", apart=True).ret == 0


def test_a_check_can_be_alone_where_nothing_may_be_disrupted(project):
    project.settings("{'capabilities': frozenset()}")
    project.suite("""
import fcntl
from storage.locks import lease_folder

@pytest.mark.alone
@pytest.mark.requirement("NET-ADDR-001")
def test_nobody_gets_in(fleet, require):
    with (lease_folder(fleet) / ".inside").open() as lease, pytest.raises(BlockingIOError):
        fcntl.flock(lease, fcntl.LOCK_SH | fcntl.LOCK_NB)
    require(met())
""")
    project.run()
    assert project.verdict("NET-ADDR-001") == "met"


def _touch_alone(folder, done):
    with hold(folder, alone=True):
        done.set()


def test_the_lease_lets_readers_in_together_and_a_writer_alone(tmp_path):
    spawn = multiprocessing.get_context("spawn")
    done = spawn.Event()
    writer = spawn.Process(target=_touch_alone, args=(tmp_path, done))
    with hold(tmp_path, alone=False), hold(tmp_path, alone=False):
        writer.start()
        assert not done.wait(0.5)
    assert done.wait(30)
    writer.join()


RECORDED = """
@pytest.mark.requirement("NET-ADDR-001")
def test_facts(facts, require):
    assert len(facts.inventory.nodes) == 3
    require(met())
"""


def test_a_recording_is_judged_without_environment(project):
    project.suite(RECORDED)
    assert project.run("--record", "kept").ret == 0
    assert "/nowhere/kubeconfig" not in (project.pytester.path / "kept" / "fleet.json").read_text()
    project.suite(
        RECORDED
        + """
@pytest.mark.requirement("NET-ROUTE-005")
def test_not_recorded(facts, require):
    require(met() if facts.routing else met())

@pytest.mark.requirement("NET-POD-001")
def test_reaches_in(mesh, require):
    require(met())
"""
    )
    project.log.unlink()
    assert project.run("--replay", "kept").ret == 11
    assert project.events == []
    assert project.verdict("NET-ADDR-001") == "met"
    assert project.row("NET-ROUTE-005")["reason"] == "the recording kept has no facts about routing"
    assert project.verdict("NET-POD-001") == "not-tested"


def test_a_recording_holds_no_facts_of_the_one_that_it_replaces(project):
    project.suite(RECORDED)
    project.run("--record", "kept")
    project.settings("{'broken': 'observe'}")
    assert project.run("--record", "kept").ret == 11
    assert project.run("--replay", "kept").ret == 11
    assert "the double is blind" in project.row("NET-ADDR-001")["reason"]


@pytest.mark.parametrize(
    ("offered", "live", "replayed"),
    [
        ("Capability.DISRUPTION, Capability.BGP", "violated", "not-tested"),
        ("Capability.DISRUPTION", "met", "met"),
        ("Capability.BGP", "not-tested", "not-tested"),
    ],
)
def test_a_recording_does_not_call_met_what_a_check_in_the_environment_may_have_seen_violated(
    project, offered, live, replayed
):
    project.settings(f"{{'capabilities': frozenset({{{offered}}})}}")
    project.suite(
        RECORDED
        + """
@pytest.mark.disruptive
@pytest.mark.needs(Capability.BGP)
@pytest.mark.requirement("NET-ADDR-001")
def test_breaks(plan, require):
    require(violated())
"""
    )
    project.run("--record", "kept")
    assert project.verdict("NET-ADDR-001") == live
    project.run("--replay", "kept")
    assert project.verdict("NET-ADDR-001") == replayed


def test_a_recording_of_all_outages_is_judged_by_all_of_them(project):
    project.suite("""
from dataclasses import replace
from analysis.core.fleet import OutageMode
from fixtures.survival import possible_here

@pytest.mark.requirement("NET-ADDR-001")
def test_hangs(survival, fleet, pytestconfig, require):
    hangs = possible_here(pytestconfig, replace(fleet, outage_modes=frozenset({OutageMode.HANG})))
    require(violated() if hangs else met())
""")
    project.run("--record", "kept", "--outages", "all").stdout.fnmatch_lines(["*::test_hangs --outages all"])
    assert project.run("--replay", "kept").ret == 1
    project.run("--record", "kept")
    assert project.run("--replay", "kept").ret == 0


@pytest.mark.parametrize(("probes", "verdict"), [("open", "met"), ("dropped", "inconclusive")])
def test_nothing_is_changed_in_a_mesh_in_parts(project, probes, verdict):
    project.settings(f"{{'probes': {probes!r}}}")
    project.suite("""
@pytest.mark.requirement("NET-ADDR-001")
def test_judges(facts, require):
    require(met() if facts.inventory else unclear())

@pytest.fixture
def probe_set():
    pass

@pytest.mark.requirement("NET-POD-001")
def test_changes_something(probe_set, require):
    require(met())

@pytest.mark.requirement("NET-POD-013")
def test_measures_between_regions(facts, require):
    require(met() if facts.quality else unclear())
""")
    project.run()
    assert project.verdict("NET-ADDR-001") == "met"
    assert project.verdict("NET-POD-001") == verdict
    assert ("observe quality" in project.events) == (probes == "open")
    if probes == "dropped":
        for requirement in ("NET-POD-001", "NET-POD-013"):
            assert "nothing passes between us-east-1 and us-east-2" in project.row(requirement)["reason"]


def test_evidence_is_kept_and_named(project):
    project.suite("""
@pytest.mark.requirement("NET-ADDR-001")
def test_it(facts, require, evidence):
    evidence.text("route.txt", "default via 10.0.1.1")
    evidence.json("seen.json", {"nodes": [node.internal_ip for node in facts.inventory.nodes]})
    evidence.data("cut.pcap", b"packets")
    with pytest.raises(ValueError, match="a plain file name"):
        evidence.text("../escape.txt", "")
    require(met())
""")
    assert project.run().ret == 0
    kept = {record["path"]: record["media_type"] for record in project.row("NET-ADDR-001")["evidence"]}
    folder = "evidence/addressing_test_it.py_test_it"
    assert kept == {
        f"{folder}/route.txt": "text/plain",
        f"{folder}/seen.json": "application/json",
        f"{folder}/cut.pcap": "application/vnd.tcpdump.pcap",
        "facts/inventory.json": "application/json",
        "fleet.json": "application/json",
    }
    assert (project.folder / folder / "cut.pcap").read_bytes() == b"packets"


def test_a_check_that_is_set_aside_rests_on_no_facts(project):
    project.settings("{'capabilities': frozenset()}")
    project.suite("""
@pytest.mark.requirement("NET-ADDR-001")
def test_reads(facts, require):
    assert facts.inventory
    require(met())

@pytest.mark.requirement("NET-ROUTE-005")
def test_needs_bgp(facts, require):
    assert facts.routing
    require(met())
""")
    assert project.run().ret == 0
    assert [record["path"] for record in project.row("NET-ADDR-001")["evidence"]] == [
        "facts/inventory.json",
        "fleet.json",
    ]
    assert [record["path"] for record in project.row("NET-ROUTE-005")["evidence"]] == ["fleet.json"]


def test_the_checks_of_a_requirement_can_be_listed(project):
    project.suite(NEEDS)
    result = project.run("--collect-only", "-q", "--requirement", "NET-POD-001")
    result.stdout.fnmatch_lines(["*::test_needs_nothing"])
    result.stdout.no_fnmatch_line("*::test_marker_needs_a_cloud")
    assert project.events == []
