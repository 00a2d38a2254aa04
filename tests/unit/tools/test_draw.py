"""The draw of failures, and the properties by which a run is judged. The reports are those of a recorded failure."""

from argparse import Namespace
from dataclasses import replace

import pytest

from meshproof.judge.answers import Answer
from meshproof.reporting.model import Compliance
from tests.cases.incidents.test_incidents import RECORDINGS
from tests.cases.replays import replay_in_process
from tests.trials.draw import draw, draw_noise
from tests.trials.faults.reference import LabHealth
from tests.trials.faults.survey import Failure
from tests.trials.properties import ScriptTrial, Trial, broken_properties

pytestmark = pytest.mark.slow

NAMES = {f"{region}.{name}": Failure(name, region, (), ()) for region in "ab" for name in "wxyz"}
HEALTHY = LabHealth(traffic=True, dns=True, members=3, silent_clusters=(), is_observable=True, is_ready=True)
UNREADY = replace(HEALTHY, is_ready=False)
KUBELET = Failure("freeze-kubelet-node-2", "us-east-1", (), ("us-east-1-node-2",))
POOL = Failure("edit-pool", "us-east-1", (), ("us-east-1-node-2", "IPPool"), path="/ippools/own", edit="a: 1 -> 0")
SCRIPT = ScriptTrial("remote-pool-settings", "", [("us-east-1", "/ippools/own")], (6, 6), [])


def options(**values):
    return Namespace(**{"region": None, "seed": "1", "sample": 9, "pairs": False, "edits": False, "noise": 0} | values)


def test_a_draw_leaves_out_what_was_tried_in_any_region():
    assert sorted(draw(NAMES, {"w": 0}, options())) == ["a.x", "a.y", "a.z"]
    assert sorted(draw(NAMES, {"w": 1}, options(region=["b"]))) == ["b.x", "b.y", "b.z"]
    assert draw(NAMES, {}, options(sample=2)) == draw(NAMES, {}, options())[:2]


def test_edits_are_drawn_apart_and_from_each_object_in_turn():
    paths = ["/workload"] * 20 + ["/pool", "/peer"]
    edits = {f"a.edit-{number}": replace(POOL, path=path) for number, path in enumerate(paths)}
    drawn = draw(NAMES | edits, {}, options(edits=True, sample=3))
    assert sorted(edits[name].path for name in drawn) == ["/peer", "/pool", "/workload"]
    assert sorted(draw(NAMES | edits, {}, options())) == ["a.w", "a.x", "a.y", "a.z"]


def test_noise_is_harmless_and_of_other_objects():
    edits = {
        f"{region}.{name}": replace(POOL, name=name, region=region, path=name[0])
        for region in "ab"
        for name in ("p1", "p2", "q1", "r1")
    }
    exits = {"p1": 1, "p2": 0, "q1": 0}

    assert draw(edits, exits, options(edits=True, noise=9)) == ["a.p1"]
    assert sorted(draw_noise(edits, exits, "a.p1", options(noise=9))) == ["a.q1", "b.p2", "b.q1"]


def test_a_pair_has_harmful_failures_of_different_regions():
    exits = {"w": 0, "x": 1, "y": 11}
    pairs = {name for seed in range(20) for name in draw(NAMES, exits, options(pairs=True, seed=seed))}
    assert pairs == {"a.x+b.y", "a.y+b.x", "b.x+a.y", "b.y+a.x"}


@pytest.fixture(scope="module")
def trial(tmp_path_factory):
    recording = next(path for path in RECORDINGS if path.match("aws-calico/down-kubelet-hangs"))
    report = Compliance.model_validate(replay_in_process(recording, tmp_path_factory.mktemp("replay"), 1))
    health = replace(UNREADY, members=2)
    return Trial([KUBELET], UNREADY, health, report, members=3)


def with_report(trial, **fields):
    return replace(trial, report=trial.report.model_copy(update=fields))


def with_exit(trial, code, **fields):
    return with_report(trial, run=trial.report.run.model_copy(update={"exit": code}), **fields)


def with_answer(trial, question, answer, figure=""):
    entry = next(entry for entry in trial.report.answers if entry.question == question)
    return with_report(trial, answers=(entry.model_copy(update={"answer": answer, "figure": figure, "notes": ()}),))


def with_health(trial, health):
    return replace(trial, before=health, after=health)


def with_fix(trial, change):
    return with_report(trial, root_cause=trial.report.root_cause.model_copy(update={"changes": (change,)}))


def with_script(trial, **fields):
    return replace(trial, failures=[POOL], scripts=[replace(SCRIPT, **fields)])


CASES = {
    "as recorded": (lambda trial: trial, ""),
    "harmless but red": (lambda trial: with_health(with_report(trial, answers=()), HEALTHY), "gate"),
    "latent and red": (
        lambda trial: replace(
            with_health(with_report(trial, answers=()), HEALTHY), failures=[replace(KUBELET, is_latent=True)]
        ),
        "",
    ),
    "broken but green": (
        lambda trial: with_health(with_exit(trial, 0, answers=()), replace(UNREADY, dns=False)),
        "gate",
    ),
    "a violation from less evidence": (
        lambda trial: with_health(with_report(trial, answers=()), replace(UNREADY, is_observable=False)),
        "gate",
    ),
    "a node that is not Ready is harm": (
        lambda trial: with_health(
            with_answer(trial, "pods", Answer.NO), replace(UNREADY, is_observable=False, are_nodes_ready=False)
        ),
        "",
    ),
    "nothing verified": (
        lambda trial: with_report(trial, gate=trial.report.gate.model_copy(update={"verified": 0})),
        "coverage",
    ),
    "undecided without a reason": (lambda trial: with_exit(trial, 11), "obstacle"),
    "another node": (lambda trial: replace(trial, failures=[replace(KUBELET, names=("node-9",))]), "place"),
    "two causes": (lambda trial: with_report(trial, other_causes=(trial.report.root_cause,)), "one cause"),
    "a fix of the broken node": (lambda trial: with_fix(trial, "Label us-east-1-node-2."), ""),
    "a fix of something else": (lambda trial: with_fix(trial, "Create the BGPPeer."), "advice"),
    "a fix of an edited object's kind": (lambda trial: with_fix(with_script(trial), "IPPool of us-east-1"), "advice"),
    "a script for the edited object": (with_script, ""),
    "a script for its twin": (lambda trial: with_script(trial, changed=[("us-east-2", "/ippools/own")]), "advice"),
    "a script that fails": (lambda trial: with_script(trial, error="exited with 1"), "script"),
    "a script that breaks a connection": (lambda trial: with_script(trial, lost=["a -> b"]), "harm"),
    "ports": (lambda trial: with_answer(trial, "ports", Answer.NO), "answers"),
    "pods": (lambda trial: with_answer(trial, "pods", Answer.NO), "answers"),
    "members": (lambda trial: with_answer(trial, "survival", Answer.NO, "1 of 3 members are live"), "answers"),
    "the database's state": (lambda trial: with_report(trial, database="1 of 3 members is live"), "answers"),
    "serving members": (lambda trial: with_report(trial, database="4 of 4 members accept SQL"), "answers"),
}


@pytest.mark.parametrize(("change", "broken"), CASES.values(), ids=CASES)
def test_each_property_can_fail(trial, change, broken):
    assert {text.partition(":")[0] for text in broken_properties(change(trial))} == {broken} - {""}
