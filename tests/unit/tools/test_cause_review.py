"""How `make prove --default-tier` chooses its faults, and judges the causes in a report."""

import pytest

from meshproof.lab.admin import CommandOutput
from meshproof.lab.topology import TOPOLOGIES
from tests.trials.cause_review import (
    OUTSIDE_LAB,
    SAME_RESULT,
    SHOWS_FAULT,
    judge_confirm,
    run_confirm,
    wrong_places,
)
from tests.trials.faults import catalogue
from tests.trials.faults.generated import generate
from tests.trials.proof import FaultTrial
from tests.trials.trial_batches import suits_default_tier

LAB = TOPOLOGIES["aws-calico"]("demo")
FAULTS = {fault.name: fault for fault in catalogue(LAB)}


@pytest.mark.parametrize(
    ("name", "is_tried"),
    [
        ("route-withheld-from-one-node", True),
        ("tls-ca-key-in-secret", False),  # harmless
        ("wrong-peering-in-route-table", True),  # its own requirement needs cloud facts, but its harm does not
        ("no-default-route", False),  # needs an external host
    ],
)
def test_tries_harmful_faults_that_need_only_the_clusters(name, is_tried):
    assert suits_default_tier(FAULTS[name]) is is_tried


def test_tries_generated_faults_on_the_traffic_of_probe_pods():
    assert {(suits_default_tier(fault), fault.database) for fault in (generate(LAB, n) for n in range(9))} == {
        (True, False),
        (False, True),
    }


@pytest.mark.parametrize(
    ("text", "is_wrong"),
    [
        ("us-east-1-node-2 -> us-east-2-node-2: no route", False),
        ("us-east-1 -> us-east-2: no answer", False),
        ("no answer", False),
        ("us-east-1-node-1 -> us-east-2-node-2: no route", True),
        ("cluster us-west-1", True),
    ],
)
def test_a_cause_must_include_the_place_of_the_fault(text, is_wrong):
    assert wrong_places(FAULTS["route-withheld-from-one-node"], LAB, [text]) == [text] * is_wrong


@pytest.mark.parametrize(
    ("with_fault", "without_fault", "result"),
    [
        ("3 received, time 2003ms\nrtt min = 0.041 ms", "3 received, time 2051ms\nrtt min = 0.1 ms", SAME_RESULT),
        ("peer BGP up 18:52:01.123 Established", "peer BGP up 18:54:30.001 Established", SAME_RESULT),
        ("node-1 Ready 5m3s\nnode-2 Ready 5m", "node-2 Ready 12m\nnode-1 Ready 12m", SAME_RESULT),
        ('resourceVersion: "7"', 'resourceVersion: "9"', SAME_RESULT),
        ("0 received", "3 received", SHOWS_FAULT),
        ("mtu 1400", "mtu 1480", SHOWS_FAULT),
        ("via 10.0.1.10", "via 10.0.1.11", SHOWS_FAULT),
    ],
)
def test_times_and_counters_confirm_nothing(with_fault, without_fault, result):
    assert judge_confirm(CommandOutput(0, with_fault, ""), CommandOutput(0, without_fault, "")) == result


@pytest.mark.parametrize("command", ["true", "meshproof lab exec demo a/b -- true || true"])
def test_a_command_that_leaves_the_lab_is_not_run(command):
    assert judge_confirm(run_confirm(command), run_confirm(command)) == OUTSIDE_LAB


@pytest.mark.parametrize(
    ("fields", "passed"),
    [
        ({"layer_named": "rib", "confirms": {"show": SHOWS_FAULT}}, True),
        ({"layer_named": None}, True),
        ({"layer_named": "policy"}, False),
        ({"wrong_places": ["cluster us-west-1"]}, False),
        ({"confirms": {"show": SAME_RESULT}}, False),
    ],
)
def test_conditions_of_a_trial_at_the_default_tier(fields, passed):
    assert FaultTrial("a", "aws-calico", "NET-ROUTE-008", "rib", True, default_tier=True, **fields).passed is passed
