"""Replay the states of CockroachDB's procedures, at the default tier and gate. procedures.yaml describes the keys."""

import re
from contextlib import ExitStack
from dataclasses import make_dataclass, replace
from fnmatch import fnmatch
from pathlib import Path

import pytest
import yaml

from meshproof.model.facts import ProbeOutcome
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.observers.observer import families
from meshproof.reporting.terminal import SCREEN_COLUMNS, format_summary
from meshproof.storage.facts import read_facts, write_facts
from tests.cases.day_two.six_nodes import examine
from tests.cases.edges.edits import edited
from tests.cases.harness import read_case
from tests.cases.replays import judge_in_process

pytestmark = pytest.mark.slow

CASES = read_case(Path(__file__).with_name("procedures.yaml"))
HEALTHY = Path(__file__).parents[1] / "real_faults/calico-probes-healthy"


def with_isolated_node(matrix, pattern):
    def result_of(probe):
        nodes = {matrix.endpoints[probe.source].node, matrix.endpoints[probe.target].node}
        if len(nodes) == 2 and any(fnmatch(node, pattern) for node in nodes):
            return replace(probe, outcome=ProbeOutcome.DROPPED, rtt=None, seen_source=None, ttl=None)
        return probe

    return replace(matrix, probes=tuple(map(result_of, matrix.probes)))


def with_cockroachdb(fleet, replicas=2, replicas_by_region=None):
    sizes = {"replicas": replicas, "replicas_by_region": tuple((replicas_by_region or {}).items())}
    plan = replace(fleet.plan, database=replace(fleet.plan.database, engine="cockroachdb", **sizes), policy=None)
    plan = replace(plan, scope=replace(plan.scope, exclude=("NET-POL",)))
    return replace(fleet, plan=plan, capabilities=fleet.capabilities - {Capability.POLICY})


def replay(case, folder):
    """Return the report, its last screen on one line, and why an outage would be refused."""
    paths = {path.name.partition(".")[0]: path for path in HEALTHY.glob("facts/*")}
    omitted = "traces", *case.get("without", ())
    facts = {name: read_facts(path, families()[name].kind) for name, path in paths.items() if name not in omitted}
    fleet, objection = read_facts(HEALTHY / "fleet.json", Fleet), ""
    if "isolated" in case:
        facts["reachability"] = with_isolated_node(facts["reachability"], case["isolated"])
    (folder / "run/facts").mkdir(parents=True)
    if "database" in facts:
        facts["policies"] = edited(facts["policies"], "objects[name=database-isolation] removed")
        with ExitStack() as stack:
            fleet, found, objection = examine(
                case, with_cockroachdb(fleet, **case.get("file", {})), facts, folder, stack
            )
        facts |= found
    world = make_dataclass("World", [(name, type(family)) for name, family in facts.items()])(**facts)
    for edit in case.get("edits", ()):
        world = edited(world, edit)
    write_facts(folder / "run/fleet.json", fleet)
    for name in facts:
        write_facts(folder / f"run/facts/{name}.json.gz", getattr(world, name))
    report = judge_in_process(folder / "run", folder / "reports").compliance
    # The cases are about live runs, whose screen loses no row to the notice of a replay.
    report = report.model_copy(update={"run": report.run.model_copy(update={"replay_label": ""})})
    lines = format_summary(report, "report", "", SCREEN_COLUMNS, lambda text, **_: text)
    print(*lines, sep="\n")  # noqa: T201 - shown if the test fails
    return report, " ".join(" ".join(lines).split()), objection


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_procedure(case, tmp_path):
    report, screen, objection = replay(case, tmp_path / "first")

    assert report.run.exit == case["exit"]
    assert [cause.requirement for cause in report.causes.values()] == case.get("causes", [])
    assert [text for text in case.get("says", ()) if text not in screen] == []
    assert [text for text in case.get("omits", ()) if text in screen] == []
    assert not any(cause.changes for cause in report.causes.values())
    if "refuses outages" in case:
        assert bool(objection) is case["refuses outages"]
    if case.get("passes with the printed line"):
        line = yaml.safe_load(re.search("the file needs `(.*?)`", screen)[1])
        report, _, objection = replay(case | {"file": case.get("file", {}) | line}, tmp_path / "second")
        assert (report.run.exit, report.causes, objection) == (0, {}, "")
