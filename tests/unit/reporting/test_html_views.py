"""What the matrices, links, policy table and outage table of compliance.html claim."""

from dataclasses import replace

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import (
    Enforcement,
    Inventory,
    Mtu,
    PathPerformance,
    ProbeOutcome,
    RegionPairPerformance,
    Routing,
)
from meshproof.model.subjects import InOutage, LinkRef, NodeRef, PathRef, RegionRef
from meshproof.model.verdict import Outcome
from meshproof.reporting.html import outages
from meshproof.reporting.html.cells import Cell, Decisions, Observation
from meshproof.reporting.html.matrices import MAX_ROWS, build_matrices
from meshproof.reporting.html.page import EVALUATED_BY, decisions_by_figure, key_figures
from meshproof.reporting.html.policy import access_rows
from meshproof.reporting.html.topology import build_links, down_by_region
from meshproof.reporting.model import Compliance, MarkEntry, RequirementEntry, label_verdict
from meshproof.storage.facts import facts_file, read_facts
from tests.unit.analysis.survival.outage_samples import UNTIL_HEALED, outage
from tests.unit.reporting.html_samples import PLAN, RECORDINGS, A, B, C, finished_run, probe_matrix


def recorded(kind):
    return read_facts(facts_file(RECORDINGS / "aws-calico/facts", kind.__name__.lower()), kind)


VERDICTS = {
    "ok": Outcome.MET,
    "neutral": Outcome.WAIVED,
    "advisory": Outcome.VIOLATED,
    "undecided": Outcome.INCONCLUSIVE,
    "failed": Outcome.VIOLATED,
}


def entry(mark, *regions, identifier=""):
    marks = () if mark == "ok" else (MarkEntry(mark=mark, regions=regions),)
    return RequirementEntry.model_construct(id=identifier, verdict=VERDICTS[mark], marks=marks)


def decided(mark, *regions):
    return Decisions((entry(mark, *regions),))


def matrices_of(decisions, probes=None, performance=None, mtu=None):
    return build_matrices(PLAN, probes, performance, mtu, dict.fromkeys(EVALUATED_BY, decisions))


def links_of(decisions, probes):
    return build_links(PLAN, matrices_of(decisions, probes), None, None, about_peering(Decisions(())))


def about_peering(decisions):
    return {"peering": decisions, "datastore": Decisions(())}


@pytest.mark.parametrize(
    ("subject", "regions"),
    [
        ("the mesh", [()]),
        (NodeRef(A, "node-1") + " and " + RegionRef(C), [(A,), (C,)]),
        (PathRef(RegionRef(A) + RegionRef(C), NodeRef(B, "node-1")), [(A, B), (B, C)]),
        (LinkRef(RegionRef(C), RegionRef(A)), [(A, C)]),
    ],
)
def test_a_mark_has_the_regions_of_its_finding(tmp_path, subject, regions):
    row = finished_run(tmp_path, {"NET-POD-002": subject}).compliance.requirement("NET-POD-002")
    assert row.marks == tuple(MarkEntry(mark="failed", regions=region) for region in regions)


@pytest.mark.parametrize(
    ("decisions", "marks"),
    [
        (decided("failed", A, B), ["neutral", "failed", "neutral"]),
        (decided("failed", A), ["neutral", "failed", "neutral"]),
        (decided("failed", A, C), ["ok", "neutral", "neutral"]),
        (decided("undecided"), ["neutral", "undecided", "undecided"]),
        (decided("advisory"), ["neutral", "advisory", "neutral"]),
        (decided("neutral"), ["neutral", "neutral", "neutral"]),
        (decided("neutral", C), ["ok", "neutral", "neutral"]),
        (decided("ok"), ["ok", "neutral", "ok"]),
        (Decisions(()), ["neutral", "neutral", "neutral"]),
    ],
)
def test_an_observation_has_only_a_mark_that_was_decided_for_its_place(decisions, marks):
    observations = Observation("2/2"), Observation("1/2", deviates=True), Observation("1/2", incomplete=True)
    assert [decisions.cell(observation, (A, B)).mark for observation in observations] == marks


def test_failing_node_among_500_has_its_own_row():
    matrix = matrices_of(decided("failed"), probe_matrix(500, 487))["pods"]
    assert len(matrix.rows) == MAX_ROWS
    assert (A, "493 other nodes") in matrix.rows
    assert {source for (source, _), cell in matrix.nodes.items() if cell.mark == "failed"} == {(A, "node-487")}
    assert matrix.regions[A, B] == Cell("failed", "998/1000", "2 TCP dropped")


@pytest.mark.parametrize(("healthy", "status"), [(True, "failed"), (False, "undecided")])
def test_loss_breaks_a_link_only_between_healthy_agents(healthy, status):
    links = links_of(Decisions((entry("failed", A, B), entry("undecided", A, B))), probe_matrix(2, 1, healthy=healthy))
    assert {link.ends: link.mark for link in links} == {(A, B): status, (A, C): "ok", (B, C): "ok"}


def test_a_fault_within_a_cluster_marks_no_link():
    waived, within = entry("neutral", A, B, identifier="NET-POD-002"), entry("failed", A, identifier="NET-POD-006")
    links = links_of(Decisions((waived, within)), probe_matrix(2, 1))
    assert {link.ends: link.mark for link in links} == {(A, B): "neutral", (A, C): "ok", (B, C): "ok"}


def test_filtered_tcp_port_is_not_an_underlay_failure():
    matrix = probe_matrix(2, 1)
    hosts = replace(matrix, endpoints=tuple(replace(end, on_host=True) for end in matrix.endpoints))
    assert not matrices_of(decided("failed"), hosts)


def test_ipv6_loss_breaks_a_link():
    assert links_of(decided("failed"), replace(probe_matrix(2), ipv6=probe_matrix(2, 1)))[0].broken == ["IPv6"]


def test_sessions_can_break_a_link_but_not_prove_it():
    sessions = [
        replace(session, state="Active")
        if (session.region, session.peer_as) == (C, PLAN.region(B).as_number)
        else session
        for session in recorded(Routing).sessions
    ]
    links = build_links(PLAN, {}, Routing(tuple(sessions), ()), None, about_peering(decided("failed")))
    assert (links[0].ends, links[0].broken) == ((B, C), ["BGP"])
    assert [link.mark for link in links] == ["failed", "neutral", "neutral"]


@pytest.mark.parametrize(("state", "expected"), [("Established", None), ("Active", "0/1")])
def test_no_session_with_a_lost_region_is_shown_as_up(state, expected):
    sessions = tuple(replace(session, state=state) for session in recorded(Routing).sessions)
    links = build_links(PLAN, {}, Routing(sessions, ()), None, about_peering(decided("failed")), lost=[C])
    cells = {link.ends: link.layers["BGP"] for link in links}
    assert [cell and cell.text for cell in cells[B, C]] == [expected, expected]
    assert all(cells[A, B])


@pytest.mark.parametrize(("has_sessions", "text"), [(True, "1/1"), (False, "none seen")])
def test_a_finding_breaks_a_link_on_which_no_session_is_down(has_sessions, text):
    routing = recorded(Routing) if has_sessions else None
    matrices = matrices_of(decided("ok"), probe_matrix(2))
    links = build_links(PLAN, matrices, routing, None, about_peering(decided("failed", B, C)))
    assert [link.mark for link in links] == ["failed", "ok", "ok"]
    assert (links[0].ends, links[0].broken, links[0].layers["BGP"][0].text) == ((B, C), ["BGP"], text)


def test_a_region_that_lacks_a_node_is_marked(tmp_path):
    run = finished_run(tmp_path, {"NET-ADDR-013": RegionRef(B)})
    down = down_by_region(run.fleet, recorded(Inventory), decisions_by_figure(run.compliance)["nodes"])
    assert down == {B: Cell("failed", "2 nodes", "see NET-ADDR-013")}


@pytest.mark.parametrize(
    ("marks", "label"),
    [
        (("advisory", "failed", "undecided"), "violated"),
        (("advisory", "undecided"), "inconclusive"),
        (("advisory", "neutral"), "advisory"),
    ],
)
def test_only_what_passes_the_gate_is_called_an_advisory(marks, label):
    assert label_verdict(Outcome.VIOLATED, [MarkEntry(mark=mark) for mark in marks]) == label


@pytest.mark.parametrize(("shortfall", "status"), [(0, "ok"), (150, "failed"), (None, "undecided")])
def test_one_path_decides_the_mtu_cell(shortfall, status):
    path = next(path for path in recorded(Mtu).paths if not path.source.on_host)
    largest = None if shortfall is None else path.largest - shortfall
    (cell,) = matrices_of(decided(status), mtu=Mtu((path, replace(path, largest=largest))))["mtu"].regions.values()
    assert (cell.mark, cell.text) == (status, str(largest or path.largest))


@pytest.mark.parametrize(
    ("decisions", "node_rtt", "mark"),
    [
        (decided("ok"), 0.005, "ok"),
        (decided("ok"), None, "ok"),
        (decided("failed", A, B), 0.012, "failed"),
        (decided("advisory", A, B), 0.005, "advisory"),
        (decided("failed", A), 0.012, "neutral"),
    ],
)
def test_latency_is_marked_by_a_finding_about_its_link(decisions, node_rtt, mark):
    performance = PathPerformance((RegionPairPerformance(A, B, 9, 0.012, node_rtt),))
    cell = matrices_of(decisions, performance=performance)["latency"].regions[A, B]
    assert (cell.mark, cell.text) == (mark, "12.0")


def test_a_small_path_mtu_is_no_failure_if_its_requirement_is_met():
    path = next(path for path in recorded(Mtu).paths if not path.source.on_host)
    mtu = Mtu((replace(path, largest=1300),))
    assert [matrices_of(decided(name), mtu=mtu)["mtu"].mark for name in ("ok", "failed")] == ["neutral", "failed"]


@pytest.mark.parametrize(
    ("changes", "status", "text"),
    [
        ({}, "ok", "as intended"),
        ({"outcome": ProbeOutcome.OPEN}, "failed", "not denied: TCP 26257"),
        ({"outcome": ProbeOutcome.DROPPED, "received": False}, "failed", "blocked: TCP 26257"),
        ({"outcome": ProbeOutcome.OPEN}, "neutral", "not denied: TCP 26257"),
        ({"control": False}, "undecided", "inconclusive: TCP 26257"),
    ],
)
def test_worst_policy_row_is_first(changes, status, text):
    facts = recorded(Enforcement)
    trials = tuple(
        replace(trial, **changes) if (trial.protocol, trial.port) == ("TCP", 26257) else trial for trial in facts.trials
    )
    rows = [entry(status, identifier=requirement.id) for requirement in load_catalogue().select(["NET-POL"])]
    compliance = Compliance.model_construct(requirements=rows)
    result = access_rows(PLAN.policy, replace(facts, trials=trials), compliance)[0].result
    assert result.mark == status
    assert text in result.text


@pytest.mark.slow
@pytest.mark.parametrize(("anomaly", "rpo"), [("lost write", "writes lost"), ("stale read", "not confirmed")])
def test_failed_outage(tmp_path, monkeypatch, anomaly, rpo):
    record = outage(downtime={B: UNTIL_HEALED})
    monkeypatch.setattr(outages, "MAX_EMBEDDED_BYTES", 100)
    violated = {"DB-SURV-001": record.about(), "DB-SURV-005": record.about(anomaly=anomaly)}
    (row,) = outages.outage_rows(finished_run(tmp_path, violated, outage=record))
    assert (row.rto.mark, row.rto.text[0], row.rpo.text, row.timeline) == ("failed", "≥", rpo, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("short", "shown"), [("ok", "long"), ("neutral", "long"), ("undecided", "long"), ("failed", "short")]
)
def test_the_worst_rto_is_the_longest_unless_another_fails(tmp_path, short, shown):
    run = finished_run(tmp_path, outage=outage())
    (row,) = outages.outage_rows(run)
    slower = row.entry.model_copy(
        update={"service": [service.model_copy(update={"rto_s": 99}) for service in row.entry.service]}
    )
    rows = [replace(row, rto=Cell(short, "short")), replace(row, entry=slower, rto=Cell("ok", "long"))]
    _, _, figure = key_figures(run, PLAN, rows, decisions_by_figure(run.compliance))[0]
    assert (figure.mark, figure.text) == (short, shown)


def test_outage_figures_agree_with_the_verdicts(tmp_path):
    record = outage()
    run = finished_run(tmp_path, outage=record)

    def marks(requirement, verdict, name, **measured):
        mark = MarkEntry(mark="failed" if verdict is Outcome.VIOLATED else "undecided", outage=name)
        update = {"verdict": verdict, "marks": (mark,), "outages": (InOutage(name),)}
        rows = [
            other.model_copy(update=update) if other.id == requirement else other
            for other in run.compliance.requirements
        ]
        entries = [outage.model_copy(update=measured) for outage in run.compliance.outages]
        changed = replace(run, compliance=run.compliance.model_copy(update={"requirements": rows, "outages": entries}))
        (row,) = outages.outage_rows(changed)
        figures = key_figures(changed, PLAN, [row], decisions_by_figure(changed.compliance))
        return figures[0][2].mark, row.rto.mark, row.rejoin.mark

    assert marks("DB-SURV-002", Outcome.INCONCLUSIVE, record.name) == ("undecided", "neutral", "neutral")
    assert marks("DB-SURV-002", Outcome.INCONCLUSIVE, "another-outage") == ("undecided", "ok", "neutral")
    assert marks("DB-SURV-001", Outcome.VIOLATED, record.name) == ("failed", "neutral", "neutral")
    assert marks("DB-SURV-004", Outcome.INCONCLUSIVE, record.name, rejoined_s=None) == ("ok", "ok", "undecided")
    for seconds in (None, 9999):
        assert marks("DB-SURV-004", Outcome.VIOLATED, record.name, rejoined_s=seconds) == ("ok", "ok", "failed")
