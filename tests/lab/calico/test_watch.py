"""`meshproof watch` during changes that are made with the Kubernetes API alone."""

import json
import subprocess
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from meshproof.polling import poll
from tests.lab.outages import LOST, OTHER
from tests.paths import ROOT
from tests.trials.faults.dns import DEPLOYMENT

pytestmark = pytest.mark.changes_lab


@contextmanager
def watching(lab, reports, *options, file=None):
    """The watched command is `cat`, which ends with its input."""
    argv = [
        sys.executable,
        "-m",
        "meshproof",
        "watch",
        file or lab.folder.environment,
        f"--reports={reports}",
        *options,
    ]
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([*argv, "--", "cat"], cwd=ROOT, text=True, **pipes) as process:
        process.states = {}
        try:
            yield process
            process.stdin.close()
            sys.stderr.write(process.stderr.read())
            process.wait()
        finally:
            process.terminate()


def wait_for(process, expected):
    """Read the live state until that of each region starts as expected."""
    states = process.states
    for line in process.stderr:
        sys.stderr.write(line)
        region, _, state = line.partition(" ")[2].partition(": ")
        states[region] = state
        if all(states.get(name, "").startswith(text) for name, text in expected.items()):
            return
    pytest.fail(f"the watch ended before {expected}")


def results(reports):
    report = json.loads((reports / "latest/compliance.json").read_text())
    assert report["run"]["left_behind"] == []
    return report, {row["id"]: row["verdict"] for row in report["requirements"] if row["verdict"] != "met"}


def test_a_dns_rollout_passes_and_is_no_region_loss(lab, admin, tmp_path):
    def is_rolled_out():
        deployment = admin.get(OTHER, DEPLOYMENT)
        status = deployment["status"]
        counts = {status.get(key) for key in ("replicas", "updatedReplicas", "availableReplicas")}
        current = status["observedGeneration"] == deployment["metadata"]["generation"]
        return current and counts == {deployment["spec"]["replicas"]}

    restart = {"kubectl.kubernetes.io/restartedAt": datetime.now(UTC).isoformat()}
    with watching(lab, tmp_path / "a") as plain, watching(lab, tmp_path / "b", f"--expect-loss={LOST}") as expecting:
        for process in (plain, expecting):
            wait_for(process, {OTHER: "SQL up, TCP up, DNS up"})
        admin.patch(OTHER, DEPLOYMENT, {"spec": {"template": {"metadata": {"annotations": restart}}}})
        assert poll(is_rolled_out, within=timedelta(minutes=1))
        plain.stdin.close()

    assert (plain.returncode, results(tmp_path / "a")[1]) == (0, {})
    unknown = dict.fromkeys(("OPS-WATCH-004", "DB-SURV-001"), "inconclusive")
    assert (expecting.returncode, results(tmp_path / "b")[1]) == (11, unknown)


@pytest.mark.scheduled(covered_by=["unit/scenarios/survival/test_watch.py", "lab/calico/test_watch.py"])
def test_a_region_loss_made_by_hand_is_measured_and_fails_a_watch_that_ends_first(lab, admin, tmp_path):
    environment = yaml.safe_load(lab.folder.environment.read_text())
    environment.setdefault("budgets", {})["rejoin"] = "1s"
    short_budget = tmp_path / "short-budget.yaml"
    short_budget.write_text(yaml.safe_dump(environment))
    path = f"/apis/apps/v1/namespaces/{LOST}/statefulsets/cockroachdb"
    replicas = admin.get(LOST, path)["spec"]["replicas"]
    with (
        watching(lab, tmp_path, f"--expect-loss={LOST}") as process,
        watching(lab, tmp_path / "plain", file=short_budget) as plain,
    ):
        for watcher in (process, plain):
            wait_for(watcher, {LOST: "SQL up"})
        try:
            admin.patch(LOST, path, {"spec": {"replicas": 0}})
            wait_for(process, {region.name: "SQL up" for region in admin.plan.regions} | {LOST: "lost"})
            plain.stdin.close()
            sys.stderr.write(plain.stderr.read())
        finally:
            admin.patch(LOST, path, {"spec": {"replicas": replicas}})

    report, unmet = results(tmp_path / "plain")
    assert (plain.returncode, unmet) == (1, {"OPS-WATCH-003": "violated"})
    assert f"0 of {replicas} are Ready in {LOST} at the end" in json.dumps(report)

    report, unmet = results(tmp_path)
    assert (process.returncode, unmet) == (0, {})
    [outage] = report["outages"]
    assert (outage["lost"], outage["rejoined_s"] is not None) == ([LOST], True)
    assert [row["kept"] for row in outage["service"] if row["region"] != LOST] == [True] * 4
