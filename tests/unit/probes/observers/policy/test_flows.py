"""A second try can clear up a doubt, and never takes back what was seen to get through."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from analysis.facts import FlowTrial, Participant, Party, ProbeOutcome, Way
from probes.observers.policy import flows
from probes.observers.policy.flows import Flow, Side, Tried, try_flows

SIDES = [Side(Participant("east", Party.STRANGER, f"pod-{n}", IPv4Address(f"10.1.0.{n}"))) for n in (1, 2)]
FORBIDDEN = Flow(0, 1, "tcp", 5432)
DENIED = FlowTrial(0, 1, "TCP", 5432, ProbeOutcome.DROPPED, Way.DIRECT, received=False, control=True)


@pytest.fixture
def counted(monkeypatch):
    """The trial that counts, of a flow that would go in these ways, one after the other."""

    def of(flow, *tries):
        answers = iter(tries)
        monkeypatch.setattr(flows, "_try_once", lambda *_, **__: Tried((next(answers),)))
        return try_flows(None, SIDES, [flow]).trials[0]

    return of


@pytest.mark.parametrize(
    ("outcome", "received"),
    [(ProbeOutcome.OPEN, True), (ProbeOutcome.DROPPED, True), (ProbeOutcome.REFUSED, None)],
    ids=["answered", "heard by the listener", "refused by the target itself"],
)
def test_a_forbidden_flow_that_got_through_stands_though_its_control_failed(counted, outcome, received):
    leak = replace(DENIED, outcome=outcome, received=received, control=False)
    assert counted(FORBIDDEN, leak, DENIED) == leak


def test_a_silence_whose_control_failed_is_tried_again_and_says_so(counted):
    assert counted(FORBIDDEN, replace(DENIED, control=False), DENIED) == replace(DENIED, detail="(tried twice)")


def test_a_flow_that_must_pass_is_tried_again_when_only_its_answer_was_lost(counted):
    unanswered = replace(DENIED, received=True)
    answered = replace(unanswered, outcome=ProbeOutcome.OPEN)
    assert counted(replace(FORBIDDEN, must_pass=True), unanswered, answered).outcome is ProbeOutcome.OPEN
