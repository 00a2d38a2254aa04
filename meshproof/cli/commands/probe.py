"""`meshproof probe`: test one flow, and name the layer in which it fails."""

import secrets
import signal
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal

import click

from meshproof.analysis.flows import FlowEvaluator
from meshproof.cli.commands.doctor import connect_existing
from meshproof.gathering.on_demand import probe_pods
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.fleet import Capability
from meshproof.model.flows import DeclaredFlow
from meshproof.model.formatting import escape_controls
from meshproof.model.values import LAST_PORT
from meshproof.model.verdict import Outcome, worst_outcome
from meshproof.probes.observers.flows import FlowProber
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.policy_checks import check_declared_flow
from meshproof.provision.errors import ProvisionError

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
    fleet = connect_existing(environment)
    fleet = replace(fleet, plan=replace(fleet.plan, flows=(flow,)))
    if verdict := missing_capability_verdict(fleet, frozenset({Capability.PROBE_PODS})):
        raise ProvisionError(f"probe {verdict.observed}", where=str(file))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the pods are deleted
    try:
        with closing(Clusters(fleet, f"probe-{secrets.token_hex(3)}")) as clusters, probe_pods(clusters) as probes_on:
            flows = FlowProber(clusters, probes_on).run(settle=timedelta(0))
            verdicts = list(FlowEvaluator(fleet.plan, flows, policies := read_policies(clusters)).verdicts(flow))
    except ProbeError as error:
        raise ProvisionError(redact(str(error)), where=str(file), remedy=f"run `meshproof doctor {file}`") from error
    for gap in policies.gaps[:1]:
        click.echo(escape_controls(redact(f"Warning: network policy was not fully read: {gap.error}")), err=True)
    for each in verdicts:
        result = each.outcome.value if expect else _OBSERVATIONS.get(each.outcome, each.outcome.value)
        click.echo(escape_controls(redact(f"{each.region}: {result}: {each.observed}")))
    return _EXIT_CODES[worst_outcome(each.outcome for each in verdicts)]
