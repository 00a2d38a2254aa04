"""The traces of a failed run, on the facts of the demo."""

import json
import shutil
import subprocess
import sys
import threading
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest

from meshproof.cli.commands.run import RECORDING
from meshproof.gathering import tracing
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Policies, ProbeOutcome, ReachabilityMatrix
from meshproof.model.facts.trace import TRACES, OtherPaths, Trace, Traces
from meshproof.model.fleet import Fleet
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.reporting.loader import load_run
from meshproof.storage.facts import facts_file, read_facts, read_optional, write_facts
from meshproof.storage.manifest import MANIFEST
from tests.paths import ROOT
from tests.unit.analysis.test_trace import FLOW, attempt


@pytest.fixture
def facts(tmp_path):
    ignored = shutil.ignore_patterns(MANIFEST, f"{TRACES}.*")
    return shutil.copytree(RECORDING, tmp_path / "recording", ignore=ignored) / "facts"


@pytest.fixture
def trace_with(facts, monkeypatch):
    def run(tracer, *, family="reachability", cancel=None):
        clusters = Clusters(read_facts(RECORDING / "fleet.json", Fleet), "run")
        clusters.cluster, clusters.cancel = lambda _region: None, cancel
        clusters.policies = lambda: read_facts(facts_file(facts, "policies"), Policies)
        ends = read_facts(facts_file(facts, "reachability"), ReachabilityMatrix).endpoints
        pods = tuple(ProbePod(end.region, end.node, "", end.name, end.on_host, end.address) for end in ends)
        monkeypatch.setattr(tracing, "trace_flow", lambda _clusters, _probes, flow, _source, _nodes: tracer(flow))
        monkeypatch.setattr(tracing, "TIME_LIMIT", timedelta(minutes=0 if cancel else 5))
        checks = [tracing.ViolatedCheck("NET-POD-002", [family], ())]
        finish = tracing.start_tracing(SimpleNamespace(facts=facts), clusters, ProbeSet("run", "", "", pods), checks)
        finish()
        return read_optional(facts_file(facts, TRACES), Traces)

    return run


def test_a_failed_trace_costs_no_other(trace_with):
    errors = iter([ProbeError("exec failed")])

    def tracer(flow):
        for error in errors:
            raise error
        return Trace(flow, ())

    result = trace_with(tracer)
    assert [trace.requirements for trace in result.traces] == [("NET-POD-002",)] * (tracing.MAX_TRACES - 1)
    assert [gap.error for gap in result.gaps] == ["exec failed"]
    assert all(trace.policy.startswith("policy allows it") for trace in result.traces)


def test_a_trace_has_the_other_paths_of_its_ends(trace_with, facts):
    file = facts_file(facts, "reachability")
    matrix = read_facts(file, ReachabilityMatrix)
    pods = [end for end in matrix.endpoints if not end.on_host]
    cut_off = pods[-1]

    def outcome(probe):
        is_lost = matrix.endpoints[probe.target] == cut_off and matrix.endpoints[probe.source].region != cut_off.region
        return ProbeOutcome.DROPPED if is_lost else ProbeOutcome.OPEN

    write_facts(file, replace(matrix, probes=tuple(replace(probe, outcome=outcome(probe)) for probe in matrix.probes)))
    others = len({end.node for end in pods if end.region == cut_off.region}) - 1
    traces = trace_with(lambda flow: Trace(flow, ())).traces
    assert {(trace.source_paths, trace.target_paths) for trace in traces} == {
        (OtherPaths(others, 0), OtherPaths(0, others))
    }


def test_a_stuck_trace_is_cancelled(trace_with, monkeypatch):
    cancelled = threading.Event()
    monkeypatch.setattr(tracing._Tracing, "run", lambda _self: cancelled.wait())
    assert "took more than" in trace_with(None, cancel=cancelled.set).gaps[0].error
    assert cancelled.is_set()


def test_other_violations_are_not_traced(trace_with):
    assert trace_with(lambda flow: Trace(flow, ()), family="tls") is None


@pytest.mark.usefixtures("fast_python")
def test_replay_reports_the_traces_of_its_requirements(facts, tmp_path):
    trace = Trace(FLOW, (attempt("012"),) * 2, (attempt("01234567", ProbeOutcome.OPEN),), pcap="AA==")
    traces = tuple(replace(trace, requirements=(requirement,)) for requirement in ("NET-POD-002", "NET-POD-015"))
    write_facts(facts_file(facts, TRACES), Traces(traces))
    options = ["--requirement=NET-POD-002", f"--reports={tmp_path}"]
    command = [sys.executable, "-m", "meshproof", "replay", str(facts.parent), *options]
    assert "request dropped on node r/b" in subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    run = load_run(tmp_path / "latest")
    (entry,) = run.compliance.traces
    for name in ("compliance.html", entry.files[0].path):
        assert "r/&lt;server&gt;" in (run.folder / name).read_text()
    results = (json.loads(path.read_text()) for path in run.folder.glob("allure-results/*-result.json"))
    assert {"trace-1.svg", "trace-1.pcap"} <= {
        attachment["name"] for result in results for attachment in result.get("attachments", ())
    }
