"""What the matrices, links, policy table and outage table of compliance.html claim."""

from dataclasses import replace

import pytest

from meshproof.model.facts import Enforcement, Mtu, PathPerformance, ProbeOutcome, RegionPairPerformance, Routing
from meshproof.model.subjects import InOutage
from meshproof.model.verdict import Outcome
from meshproof.reporting.html import outages
from meshproof.reporting.html.matrices import MAX_ROWS, Cell, build_links, build_matrices
from meshproof.reporting.html.page import key_figures
from meshproof.reporting.html.policy import access_rows
from meshproof.storage.facts import facts_file, read_facts
from tests.unit.analysis.survival.outage_samples import UNTIL_HEALED, outage
from tests.unit.reporting.html_samples import PLAN, RECORDINGS, A, B, C, finished_run, probe_matrix


def recorded(kind):
    return read_facts(facts_file(RECORDINGS / "aws-calico/facts", kind.__name__.lower()), kind)


def test_failing_node_among_500_has_its_own_row():
    matrix = build_matrices(PLAN, probe_matrix(500, 487), None, None)["pods"]
    assert len(matrix.rows) == MAX_ROWS
    assert (A, "493 other nodes") in matrix.rows
    assert {source for (source, _), cell in matrix.nodes.items() if cell.status != "ok"} == {(A, "node-487")}
    assert matrix.regions[A, B] == Cell("failed", "998/1000", "2 TCP dropped")


@pytest.mark.parametrize(("healthy", "status"), [(True, "failed"), (False, "unknown")])
def test_loss_breaks_a_link_only_between_healthy_agents(healthy, status):
    links = build_links(PLAN, build_matrices(PLAN, probe_matrix(2, 1, healthy=healthy), None, None), None, None)
    assert {link.ends: link.status for link in links} == {(A, B): status, (A, C): "ok", (B, C): "ok"}


def test_filtered_tcp_port_is_not_an_underlay_failure():
    matrix = probe_matrix(2, 1)
    hosts = replace(matrix, endpoints=tuple(replace(end, on_host=True) for end in matrix.endpoints))
    assert not build_matrices(PLAN, hosts, None, None)


def test_ipv6_loss_breaks_a_link():
    matrices = build_matrices(PLAN, replace(probe_matrix(2), ipv6=probe_matrix(2, 1)), None, None)
    assert build_links(PLAN, matrices, None, None)[0].broken == ["IPv6"]


def test_sessions_can_break_a_link_but_not_prove_it():
    sessions = [
        replace(each, state="Active") if (each.region, each.peer_as) == (C, PLAN.region(B).as_number) else each
        for each in recorded(Routing).sessions
    ]
    links = build_links(PLAN, {}, Routing(tuple(sessions), ()), None)
    assert (links[0].ends, links[0].broken) == ((B, C), ["BGP"])
    assert [link.status for link in links] == ["failed", "unknown", "unknown"]


@pytest.mark.parametrize(("shortfall", "status"), [(0, "ok"), (150, "failed"), (None, "unknown")])
def test_one_path_decides_the_mtu_cell(shortfall, status):
    path = next(path for path in recorded(Mtu).paths if not path.source.on_host)
    largest = None if shortfall is None else path.largest - shortfall
    (cell,) = build_matrices(PLAN, None, None, Mtu((path, replace(path, largest=largest))))["mtu"].regions.values()
    assert (cell.status, cell.text) == (status, str(largest or path.largest))


@pytest.mark.parametrize(
    ("pod_rtt", "node_rtt", "status"),
    [(0.012, 0.0115, "ok"), (0.012, 0.005, "failed"), (0.012, None, "unknown"), (2.0, 2.0, "failed")],
)
def test_latency_is_compared_with_the_underlay_and_the_budget(pod_rtt, node_rtt, status):
    performance = PathPerformance((RegionPairPerformance(A, B, 9, pod_rtt, node_rtt),))
    cell = build_matrices(PLAN, None, performance, None)["latency"].regions[A, B]
    assert (cell.status, float(cell.text)) == (status, pod_rtt * 1000)


def test_a_small_path_mtu_is_no_failure_if_its_requirement_is_met():
    path = next(path for path in recorded(Mtu).paths if not path.source.on_host)
    matrix = build_matrices(PLAN, None, None, Mtu((replace(path, largest=1300),)))["mtu"]
    assert [matrix.agreeing_with(each).status for each in (Outcome.MET, Outcome.VIOLATED)] == ["neutral", "failed"]


@pytest.mark.parametrize(
    ("changes", "status", "text"),
    [
        ({}, "ok", "as intended"),
        ({"outcome": ProbeOutcome.OPEN}, "failed", "not denied: TCP 26257"),
        ({"outcome": ProbeOutcome.DROPPED, "received": False}, "failed", "blocked: TCP 26257"),
        ({"control": False}, "unknown", "inconclusive: TCP 26257"),
    ],
)
def test_worst_policy_row_is_first(changes, status, text):
    facts = recorded(Enforcement)
    trials = tuple(
        replace(trial, **changes) if (trial.protocol, trial.port) == ("TCP", 26257) else trial for trial in facts.trials
    )
    result = access_rows(PLAN.policy, replace(facts, trials=trials))[0].result
    assert result.status == status
    assert text in result.text


@pytest.mark.parametrize(("anomaly", "rpo"), [("lost write", "writes lost"), ("stale read", "not confirmed")])
def test_failed_outage(tmp_path, monkeypatch, anomaly, rpo):
    record = outage(downtime={B: UNTIL_HEALED})
    monkeypatch.setattr(outages, "MAX_EMBEDDED_BYTES", 100)
    (row,) = outages.outage_rows(finished_run(tmp_path, {"DB-SURV-005": record.about(anomaly=anomaly)}, outage=record))
    assert (row.rto.status, row.rto.text[0], row.rpo.text, row.timeline) == ("failed", "≥", rpo, "")


def test_outage_figures_agree_with_the_verdicts(tmp_path):
    record = outage()
    run = finished_run(tmp_path, outage=record)

    def marks(requirement, verdict, name, **measured):
        update = {"verdict": verdict, "outages": (InOutage(name),)}
        rows = [x.model_copy(update=update) if x.id == requirement else x for x in run.compliance.requirements]
        entries = [each.model_copy(update=measured) for each in run.compliance.outages]
        changed = replace(run, compliance=run.compliance.model_copy(update={"requirements": rows, "outages": entries}))
        (row,) = outages.outage_rows(changed)
        return key_figures(changed, PLAN, [row])[0][2].status, row.rto.status, row.rejoin.status

    assert marks("DB-SURV-002", Outcome.INCONCLUSIVE, record.name) == ("unknown", "neutral", "neutral")
    assert marks("DB-SURV-002", Outcome.INCONCLUSIVE, "another-outage") == ("unknown", "ok", "neutral")
    assert marks("DB-SURV-001", Outcome.VIOLATED, record.name) == ("failed", "neutral", "neutral")
    assert marks("DB-SURV-004", Outcome.INCONCLUSIVE, record.name, rejoined_s=None) == ("ok", "ok", "unknown")
    for seconds in (None, 9999):
        assert marks("DB-SURV-004", Outcome.VIOLATED, record.name, rejoined_s=seconds) == ("ok", "ok", "failed")
