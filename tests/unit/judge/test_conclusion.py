"""The steps from a check's facts to its final verdict that no expected.txt shows."""

from dataclasses import replace

import pytest

from meshproof.gathering.cache import FactCache
from meshproof.gathering.replay import Recording
from meshproof.judge.checks import checks_of
from meshproof.judge.conclusion import CheckJudge
from meshproof.judge.replay import judge_checks
from meshproof.model.catalogue import load_catalogue
from meshproof.model.subjects import Place, RegionRef
from meshproof.model.verdict import Finding, Outcome, conclude
from meshproof.provision.progress import NoProgress
from meshproof.storage.evidence import Evidence
from meshproof.storage.run_folder import begin_run
from tests.cases.expected import RECORDINGS


@pytest.fixture
def judge(tmp_path):
    """The judge of a run in which us-east-1-node-2 was unplugged."""
    source, run = Recording(RECORDINGS["cases/advice/node-unplugged"]), begin_run(tmp_path, "prod")
    fleet = source.open(run, NoProgress())
    return CheckJudge(run, load_catalogue(), source, fleet, FactCache(source, run, fleet).read)


def test_a_met_verdict_names_the_node_that_it_does_not_cover(judge):
    (result,) = judge_checks(judge, checks_of("NET-ADDR-007"))

    assert result.outcome is Outcome.MET
    assert result.reason.endswith(", not covering us-east-1-node-2")


@pytest.mark.parametrize(("region", "is_violated"), [("us-east-1", True), ("us-west-1", False)])
def test_a_selected_region_limits_the_verdict_but_not_what_the_guard_sees(judge, region, is_violated):
    finding = Finding(RegionRef("us-east-1"), "a free range", "taken")
    (check,) = checks_of("NET-ADDR-007")
    check = replace(check, function=lambda: conclude(expected="free", examined=1, violations=[finding], gaps=()))

    conclusion = judge.conclude(check, {}, Evidence(judge.run, check.nodeid), places=[Place(region)])

    assert (conclusion.verdict.outcome is Outcome.VIOLATED) == is_violated
    assert conclusion.everywhere.outcome is Outcome.VIOLATED


def test_probes_that_a_policy_denies_prove_no_violation(judge, monkeypatch):
    finding = Finding(RegionRef("us-east-1"), "an answer", "none")
    check = checks_of("NET-POD-002")[0]
    check = replace(
        check, function=lambda reachability: conclude(expected="answers", examined=1, violations=[finding], gaps=())
    )
    monkeypatch.setattr(Recording, "probe_denial", lambda *_: "a policy denies the probes")

    (result,) = judge_checks(judge, [check])

    assert (result.outcome, result.reason) == (Outcome.INCONCLUSIVE, "a policy denies the probes")
