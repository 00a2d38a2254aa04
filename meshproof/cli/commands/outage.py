"""`meshproof outage plan`: describe the outages of a run for a change request, without injecting any."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from secrets import token_hex
from textwrap import indent

import click

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.survival.impact import SINGLE_POD_MODES, describe_impact, missing_acceptance, predict_impact
from meshproof.cli.commands.doctor import connect_existing
from meshproof.cli.output import StatusLine
from meshproof.cli.pytest_runner import OUTAGE_OPTIONS
from meshproof.gathering.live import journal_probes
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.model.facts import Database, Gap, Impact
from meshproof.model.fleet import Fleet, OutageMode
from meshproof.model.formatting import format_list, pluralize
from meshproof.probes.database.factory import open_database
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.outages import PARTITION_MODES, OutageError, OutageRequest
from meshproof.provision.outages.kubernetes import KubernetesOutages
from meshproof.provision.provider import allow_disruption
from meshproof.reporting.html.outages import TITLES
from meshproof.scenarios.survival.experiments import Experiment, FaultDurations, OutageSelection, TargetRegions

_ROLLBACKS = {
    OutageMode.PODS: "the StatefulSets, and any operator, are scaled back",
    OutageMode.POWER: "the nodes are started",
    OutageMode.HANG: "the processes get SIGCONT",
    OutageMode.CONTROL_PLANE: "the API server is made reachable",
    **dict.fromkeys(PARTITION_MODES, "the packet filter is removed, or the peerings are restored"),
}
"""The other modes delete pods, which their controllers recreate."""


@click.group()
def outage() -> None:
    """Prepare the outages of `run --allow-disruption`."""


@outage.command(params=[*OUTAGE_OPTIONS])
@click.option("--region", metavar="NAME", help="Plan only the outages of this region.")
@click.argument("file", type=click.Path(path_type=Path))
def plan(
    file: Path, outages: str | None, outage: tuple[str, ...], region: str | None, accept_quorum_loss: tuple[str, ...]
) -> int:
    """Print the outages that a run with the same options would inject: targets, duration, impact and rollback.

    Nothing is disrupted. Temporary probe pods read the replica placement. Exits with 1 if an outage could be refused.
    """
    selection = OutageSelection(outages == "all", outage, region)
    with StatusLine(str(file)) as status:
        status.stage("reading the replica placement")
        fleet = connect_existing(load_environment(file))
        fleet = allow_disruption(fleet, fleet.plan.name)
        if fleet.database is None:
            raise ProvisionError("outages need a login to the database", where=str(file), expected="database.access")
        experiments, database = selection.experiments(fleet), read_placement(fleet)
    now = datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC")
    lines = [f"{fleet.plan.name}: {pluralize(len(experiments), 'outage')}, predicted from the placement at {now}"]
    refused = False
    for number, each in enumerate(experiments, 1):
        candidates = (each.regions(fleet.plan, primary.name) for primary in fleet.plan.regions)
        impacts = {regions: predict_impact(fleet.plan, database, each.mode, regions) for regions in candidates}
        refused |= any(missing_acceptance(impact, accept_quorum_loss) for impact in impacts.values())
        lines += ["", f"{number}. {each.name}", *describe(fleet, database, each, impacts, accept_quorum_loss)]
        for regions in impacts:
            try:
                KubernetesOutages(fleet).check_targets(OutageRequest(each.mode, regions))
            except OutageError as error:
                refused = True
                lines.append(indent(f"REFUSED:   {error}", "   "))
    lines += [
        "",
        "The primary region is that of your databases, or else the one that leads the temporary test database.",
        "Each outage starts when the database is fully replicated, and is predicted again just before it starts.",
        f"If the run is killed, `meshproof heal {fleet.plan.name}` rolls back.",
    ]
    if not selection.is_narrow:
        lines.append("Without --outage or --region, MESH-CP-010, 011, NET-DNS-015 and NET-ROUTE-017 disrupt too.")
    click.echo(redact("\n".join(lines)))
    return int(refused)


def describe(
    fleet: Fleet,
    database: Database,
    experiment: Experiment,
    impacts: Mapping[tuple[str, ...], Impact],
    accepted: Collection[str],
) -> Iterator[str]:
    """Yield the lines about one outage. The primary region is known only at run time, so each candidate is listed."""
    plan, mode, durations = fleet.plan, experiment.mode, FaultDurations.of(fleet.plan, experiment)
    relative = {TargetRegions.PRIMARY: "the primary region", TargetRegions.OTHERS: "two non-primary regions"}
    yield f"   Fault:     {TITLES[mode].format(relative.get(experiment.targets) or format_list(min(impacts)))}"
    longest = f"at most {durations.longest.total_seconds():g} s once in effect"
    held = f"{durations.hold.total_seconds():g} s, " if durations.hold else ""
    yield f"   Duration:  {held}{longest}; then up to {plan.budgets.rejoin.total_seconds():g} s to rejoin"
    for regions, impact in impacts.items():
        limit = {OutageMode.PODS: None, **dict.fromkeys(SINGLE_POD_MODES, 1)}.get(mode, 0)
        if pods := [pod for at in regions for pod in sorted(x for x in database.pods if x[0] == at)[:limit]]:
            yield f"   Targets:   {', '.join(map('/'.join, pods))}"
        refusal = f"; REFUSED without {options}" if (options := missing_acceptance(impact, accepted)) else ""
        yield f"   Impact:    {'if in ' * (len(impacts) > 1)}{format_list(regions)}: {describe_impact(impact)}{refusal}"
    timers = {OutageMode.PODS: fleet.outage_timer, **dict.fromkeys(PARTITION_MODES, bool(fleet.partition_image))}
    if mode not in _ROLLBACKS:
        yield "   Rollback:  none is needed: the pods' controllers recreate them"
    else:
        timed = timers.get(mode) or (fleet.provider == "lab" and mode is not OutageMode.PODS)
        fallback = f"a timer does that after {durations.ttl.total_seconds():g} s" if timed else "NO timer does that"
        yield f"   Rollback:  {_ROLLBACKS[mode]}; if the runner is lost, {fallback}"


def read_placement(fleet: Fleet) -> Database:
    """Read the placement through probe pods, and delete them. An error becomes a gap."""
    run = f"plan-{token_hex(3)}"
    try:
        with ExitStack() as stack:
            clusters = stack.enter_context(closing(Clusters(fleet, run)))
            stack.callback(journal_probes(fleet, run).heal)
            probe_set = deploy.deploy(clusters)
            stack.callback(deploy.remove, clusters, probe_set)
            return stack.enter_context(closing(open_database(clusters, probe_set))).read_placement()
    except ProbeError as error:
        return Database(database_of(fleet.plan).engine, gaps=(Gap.of("", "placement", error),))
