"""A Ready pod that refuses its SQL port is named, unless a policy may be what rejects the probes."""

import pytest

from meshproof.model.facts import DatabasePorts, NodePair, PayloadAttempt, PayloadExchange
from meshproof.model.verdict import Outcome
from meshproof.suites.formation.test_pods import test_ready_pods_accept_connections
from tests.topologies import aws_calico
from tests.unit.analysis.formation.database_world import workloads

PLAN = aws_calico("demo").plan
SQL, HTTP = PLAN.database.ports
EAST, OHIO, WEST = (region.name for region in PLAN.regions)
OPEN, REFUSED = "answered", "refused"


def exchange(node, region, port, *outcomes):
    pair = NodePair((OHIO, node), (region, "host"))
    return PayloadExchange(pair, "cockroachdb-0", port, tuple(map(PayloadAttempt, outcomes)))


CLOSED, CONTROL = exchange("a", EAST, SQL, REFUSED), exchange("a", WEST, SQL, OPEN)


def judge(*exchanges):
    return test_ready_pods_accept_connections(PLAN, workloads(PLAN), DatabasePorts(exchanges))


def test_the_pod_and_the_number_of_refused_nodes_are_named():
    verdict = judge(CLOSED, exchange("b", EAST, SQL, REFUSED), exchange("c", EAST, HTTP, OPEN), CONTROL)
    (finding,) = verdict.findings
    assert verdict.outcome is Outcome.VIOLATED
    assert f"{EAST}/cockroachdb-0" in finding.subject
    assert finding.observed == f"is Ready, but refuses port {SQL} to the 2 nodes that tried"


CASES = {
    "refused, with a control": ([CLOSED, CONTROL], Outcome.VIOLATED),
    "refused at last": ([exchange("a", EAST, SQL, OPEN, REFUSED), CONTROL], Outcome.VIOLATED),
    "refused only at first": ([exchange("a", EAST, SQL, REFUSED, OPEN), CONTROL], Outcome.MET),
    "another node connects": ([CLOSED, exchange("b", EAST, SQL, OPEN), CONTROL], Outcome.MET),
    "its other port refuses too": ([CLOSED, exchange("a", EAST, HTTP, REFUSED), CONTROL], Outcome.MET),
    "the other pod refuses too": ([CLOSED, exchange("a", WEST, SQL, REFUSED)], Outcome.MET),
    "the control answers at last": ([CLOSED, exchange("a", WEST, SQL, REFUSED, OPEN)], Outcome.VIOLATED),
    "the control is from another node": ([CLOSED, exchange("b", WEST, SQL, OPEN)], Outcome.MET),
    "the control is on another port": ([CLOSED, exchange("a", WEST, HTTP, OPEN)], Outcome.MET),
    "no pod was probed": ([], Outcome.NOT_TESTED),
}


@pytest.mark.parametrize(("exchanges", "outcome"), CASES.values(), ids=CASES)
def test_a_refusal_counts_only_with_its_controls(exchanges, outcome):
    assert judge(*exchanges).outcome is outcome
