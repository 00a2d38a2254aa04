"""A reset from a real pod is no connection, and shows an open port only if declared connections work."""

from ipaddress import IPv4Address

import pytest

from meshproof.analysis.policy.conformance.flows import observed_flows
from meshproof.model.facts import Enforcement, FlowTrial, Participant, PeerKind, ProbeOutcome

CLIENT, PEER, NO_ROLE, TARGET = range(4)


@pytest.mark.parametrize(
    ("idle", "outcomes", "results"),
    [
        pytest.param(False, "open open dropped refused", "passed passed blocked passed", id="hole to a closed port"),
        pytest.param(False, "open open refused refused", "passed passed blocked blocked", id="policy resets"),
        pytest.param(False, "refused open dropped dropped", "blocked passed blocked blocked", id="one source"),
        pytest.param(False, "refused refused refused refused", "blocked blocked undecided undecided", id="all reset"),
        pytest.param(False, "refused refused dropped dropped", "undecided undecided blocked blocked", id="no listener"),
        pytest.param(False, "refused open refused refused", "blocked passed undecided undecided", id="rate limit"),
        pytest.param(True, "refused refused refused refused", "passed passed passed passed", id="placeholder"),
    ],
)
def test_resets(idle, outcomes, results):
    ends = (
        (PeerKind.ROLE, "client"),
        (PeerKind.MEMBER, "database"),
        (PeerKind.NO_ROLE, ""),
        (PeerKind.MEMBER, "database"),
    )
    pods = tuple(
        Participant("east", kind, str(n), IPv4Address(n), role, idle=idle) for n, (kind, role) in enumerate(ends)
    )
    probes = (CLIENT, 26257, None), (PEER, 26257, None), (NO_ROLE, 26257, True), (NO_ROLE, 22, True)
    trials = tuple(
        FlowTrial(source, TARGET, "TCP", port, ProbeOutcome(outcome), control=control)
        for (source, port, control), outcome in zip(probes, outcomes.split(), strict=True)
    )
    assert [flow.result.value for flow in observed_flows(Enforcement(pods, trials))] == results.split()


@pytest.mark.parametrize(
    ("region", "outcome", "result"),
    [
        pytest.param("east", "open", "passed", id="another pod of the region serves the port"),
        pytest.param("west", "open", "blocked", id="only another region serves it"),
        pytest.param("west", "refused", "undecided", id="no pod serves it"),
    ],
)
def test_a_reset_from_a_dependency_is_judged_by_the_other_pods_of_its_role(region, outcome, result):
    ends = ("east", "database"), ("east", "store"), (region, "store")
    pods = tuple(Participant(at, PeerKind.MEMBER, str(n), IPv4Address(n), role) for n, (at, role) in enumerate(ends))
    trials = FlowTrial(0, 1, "TCP", 2379, ProbeOutcome.REFUSED), FlowTrial(0, 2, "TCP", 2379, ProbeOutcome(outcome))

    refused, _ = observed_flows(Enforcement(pods, trials))

    assert refused.result.value == result


@pytest.mark.parametrize("outcome", [ProbeOutcome.INCONCLUSIVE, ProbeOutcome.REFUSED])
def test_a_reset_from_one_of_several_pods_of_a_dependency_is_no_violation(outcome):
    ends = ("east", "database"), ("east", "store"), ("east", "store"), ("west", "store")
    pods = tuple(Participant(at, PeerKind.MEMBER, role, IPv4Address(n), role) for n, (at, role) in enumerate(ends))
    outcomes = ProbeOutcome.REFUSED, outcome, ProbeOutcome.OPEN
    trials = tuple(FlowTrial(0, target, "TCP", 2379, result) for target, result in enumerate(outcomes, 1))

    flows = observed_flows(Enforcement(pods, trials))

    assert [flow.result.value for flow in flows] == ["undecided", "undecided", "passed"]
