"""`meshproof probe`: test one flow, and name the layer and the hop at which it fails."""

import secrets
import signal
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal

import click

from meshproof.analysis.flows import FlowEvaluator, FlowLayer, FlowVerdict
from meshproof.analysis.policy.conformance.observed import FlowResult
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.cli.commands.doctor import connect_reachable
from meshproof.gathering.on_demand import probe_pods
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.logs import ignore_errors
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.facts.trace import Trace
from meshproof.model.fleet import Capability
from meshproof.model.flows import DeclaredFlow
from meshproof.model.formatting import escape_controls
from meshproof.model.unreachable import unreachable_verdict
from meshproof.model.values import LAST_PORT
from meshproof.model.verdict import Outcome, worst_outcome
from meshproof.probes.observers.flows import FlowProber
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.trace.flows import traceable_flow
from meshproof.probes.observers.trace.tracer import may_capture, trace_flow
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.policy_checks import check_declared_flow
from meshproof.provision.errors import ProvisionError
from meshproof.reporting.traces.text import format_trace

_EXIT_CODES = {Outcome.MET: 0, Outcome.VIOLATED: 1, Outcome.INCONCLUSIVE: 11}
_OBSERVATIONS = {Outcome.MET: "connected", Outcome.VIOLATED: "not connected"}
"""Shown instead of a verdict if the user stated no intent: a denial may well be correct."""


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO:PORT")
@click.option("--protocol", type=click.Choice(["tcp", "udp"]), default="tcp", help="The transport protocol.")
@click.option("--expect", type=click.Choice(["open", "closed"]), help="The intended result, for a verdict.")
def probe(file: Path, source: str, target: str, expect: Literal["open", "closed"] | None, **options: Any) -> int:
    """Test one connection in the clusters of FILE, and name the layer in which it fails.

    FROM is ROLE, namespace/NAME or REGION. TO is ROLE, service/NAMESPACE/NAME, a DNS name or an IPv4 address. @REGION
    limits a role, namespace or Service to one region. Exits with 1 if the result is not as expected (by default, open),
    or 11 if it is unknown.
    """
    environment = load_environment(file)
    host, _, port = target.rpartition(":")
    if not (port.isdecimal() and 0 < int(port) <= LAST_PORT):
        raise click.UsageError(f"{target}: expected TO:PORT with a port from 1 to {LAST_PORT}, like api:443")
    flow = DeclaredFlow("probe", source, host, int(port), expect=expect or "open", **options)
    for problem in check_declared_flow(environment, flow):
        raise ProvisionError(problem.render(file))
    fleet = connect_reachable(environment)
    fleet = replace(fleet, plan=replace(fleet.plan, flows=(flow,)))
    if verdict := missing_capability_verdict(fleet, frozenset({Capability.PROBE_PODS})):
        raise ProvisionError(f"probe {verdict.observed}", where=str(file))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the pods are deleted
    try:
        with ExitStack() as cleanup:
            clusters = cleanup.enter_context(closing(Clusters(fleet, f"probe-{secrets.token_hex(3)}")))
            return _EXIT_CODES[_probe_and_print(clusters, cleanup, labels={} if expect else _OBSERVATIONS)]
    except ProbeError as error:
        raise ProvisionError(redact(str(error)), where=str(file), remedy=f"run `meshproof doctor {file}`") from error


def _probe_and_print(clusters: Clusters, cleanup: ExitStack, *, labels: Mapping[Outcome, str]) -> Outcome:
    """Probe the plan's only flow from each region, print the results and return the worst outcome.

    `labels` maps some outcomes to words that are printed instead of their names. Raises ProbeError.
    """
    plan, probes_on = clusters.fleet.plan, cleanup.enter_context(probe_pods(clusters))
    prober = FlowProber(clusters, probes_on)
    flows, policies = prober.probe(timedelta(0), cleanup), read_policies(clusters)
    predictor = PolicyPredictor(plan, policies, flows.participants)
    verdicts = list(FlowEvaluator(plan, flows, policies).verdicts(plan.flows[0]))
    if any(verdict.layer and _is_traced(clusters, verdict) for verdict in verdicts):
        unused = set(clusters.reachable_regions) - {pod.region for pod in probes_on(set()).pods}
        with ignore_errors("starting a peer for control flows", ProbeError):
            probes_on({(region, "") for region in sorted(unused)[:1]})

    def trace(_cluster: Cluster, verdict: FlowVerdict) -> Trace | None:
        if not (verdict.probe and _is_traced(clusters, verdict) and (flow := traceable_flow(plan, verdict.probe))):
            return None
        traced = trace_flow(clusters, probes_on(set()), flow, prober.sender(verdict.probe.trial.source))
        return replace(traced, policy=predictor.describe(verdict.probe))

    for gap in policies.gaps[:1]:
        click.echo(escape_controls(redact(f"Warning: network policy was not fully read: {gap.error}")), err=True)
    for verdict, traced in clusters.each(verdicts, lambda verdict: verdict.region, trace):
        label = labels.get(Outcome.MET if verdict.layer is FlowLayer.LOSS else verdict.outcome, verdict.outcome.value)
        for line in _format_result(verdict, label, traced):
            click.echo(escape_controls(redact(line)))
    outcomes = [verdict.outcome for verdict in verdicts]
    if clusters.unreachable:
        outcomes.append(unreachable_verdict(clusters.unreachable).outcome)
    return worst_outcome(outcomes)


def _is_traced(clusters: Clusters, verdict: FlowVerdict) -> bool:
    """Return whether to trace a flow: always if packets can be captured, and otherwise only if they are lost."""
    if verdict.probe is None:
        return False
    is_blocked = verdict.layer is not None and verdict.probe.result is FlowResult.BLOCKED
    return may_capture(clusters.fleet) or is_blocked or verdict.layer is FlowLayer.LOSS


def _format_result(verdict: FlowVerdict, label: str, trace: Trace | ProbeError | None) -> Iterator[str]:
    verdict = verdict.with_trace(trace) if isinstance(trace, Trace) else verdict
    headline = f"{verdict.region}: {label}: {verdict.observed}"
    if isinstance(trace, Trace):
        yield headline.replace(f"; {trace.policy}", "") if trace.policy else headline  # it has a line of its own
        yield from (f"  {line}" for line in format_trace(trace))
    else:
        yield headline
        if trace:
            yield f"  not traced: {trace}"
