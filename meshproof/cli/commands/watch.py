"""`meshproof watch`: measure downtime and data loss during a change that the user makes."""

import shutil
from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import click

from meshproof.cli.commands.doctor import connect_reachable
from meshproof.cli.watched_command import WatchedCommand
from meshproof.gathering.firewall import resolve_probe_traffic
from meshproof.gathering.leftovers import leftover_databases, leftover_objects
from meshproof.gathering.on_demand import journal_probes
from meshproof.judge.gate import EXIT_INTERRUPTED, EXIT_UNDECIDED, EXIT_VIOLATED
from meshproof.judge.watch import watch_gate
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.logs import ignore_errors, log
from meshproof.model.bugs import Bug, on_thread_crash, report_bug
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import escape_controls
from meshproof.model.resources import ResourceEvent
from meshproof.model.section import InvalidValueError
from meshproof.model.tier import Tier
from meshproof.model.values import parse_duration
from meshproof.model.verdict import Finding, GapReason, Outcome, conclude
from meshproof.probes import preflight
from meshproof.probes.database.factory import open_database
from meshproof.probes.database.interface import DatabaseAdapter, DatabaseError
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.observers.formation.workloads import all_database_pods, sample_pods
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.namespace import NAMESPACES
from meshproof.probes.runtime.probe_pods import POD_TTL, ProbeSet
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.reporting.compliance import Report, build_compliance
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.terminal import format_summary
from meshproof.reporting.watch import write_records
from meshproof.reporting.writer import write_reports
from meshproof.scenarios.preconditions import require_writable
from meshproof.scenarios.survival.cache import HISTORIES
from meshproof.scenarios.watch.monitor import SupervisedMonitor
from meshproof.scenarios.watch.watcher import BASELINE_TIMEOUT, Watcher, WatchResult
from meshproof.scenarios.watch.workload import RotatingWorkload
from meshproof.storage.run_folder import Run, begin_run
from meshproof.storage.run_log import log_to_run, read_events
from meshproof.suites.survival.watch import watch_catalogue, watch_verdicts

MAX_DURATION = timedelta(hours=20)
"""The longest watch. Other runs drop a temporary database that is a day old."""


def _duration(_context: click.Context, _option: click.Parameter, text: str | None) -> timedelta | None:
    if text is None:
        return None
    with suppress(InvalidValueError):
        if timedelta(0) < (duration := parse_duration(text)) <= MAX_DURATION:
            return duration
    raise click.BadParameter(
        f"{text}: expected a duration of up to {MAX_DURATION // timedelta(hours=1)}h, like 90s or 2h"
    )


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("command", nargs=-1, metavar="[-- COMMAND]")
@click.option("--for", "duration", metavar="DURATION", callback=_duration, help="Watch for this long, like 30m.")
@click.option("--expect-loss", metavar="REGION", help="You take this region down and restore it. Verify survival.")
@click.option("--reports", type=click.Path(file_okay=False), default="reports", help="Where to write reports.")
def watch(
    file: Path, command: tuple[str, ...], duration: timedelta | None, expect_loss: str | None, reports: str
) -> int:
    """Watch the network, DNS and database of FILE while COMMAND runs, for a DURATION, or until Ctrl-C.

    No fault is injected. Exits with 1 if a budget is exceeded, a write is lost or COMMAND fails, or 11 if unknown.
    """
    if command and duration:
        raise click.UsageError("Give either --for or a command.")
    if command and not shutil.which(command[0]):
        raise click.UsageError(f"{command[0]}: command not found")
    fleet = _connect(file, expect_loss)
    # Under another name, so that drift and --rerun-failed do not take it for the environment's last run.
    run = begin_run(Path(reports).resolve(), f"{fleet.plan.name}-watch")
    session = _Session(run, fleet, WatchedCommand(command), duration, expect_loss)
    with session.command.handling_signals():
        with log_to_run(run), on_thread_crash(partial(report_bug, "a thread of the watch")):
            report = replace(session.evaluate(session.observe()), command=f"meshproof watch {file}")
            log.info("%s; exit code %d", report.headline, report.exit_code)
        _publish(report)
    return report.exit_code


def _connect(file: Path, expected_loss: str | None) -> Fleet:
    fleet = connect_reachable(load_environment(file))
    regions = [region.name for region in fleet.plan.regions]
    if expected_loss is not None and expected_loss not in regions:
        raise click.UsageError(f"--expect-loss {expected_loss}: expected one of {', '.join(regions)}")
    if expected_loss and fleet.unreachable:
        raise ProvisionError(str(fleet.unreachable[0]), where="--expect-loss", remedy="take no region down now")
    if verdict := missing_capability_verdict(fleet, frozenset({Capability.PROBE_PODS})):
        raise ProvisionError(f"watch {verdict.observed}", where=str(file))
    return replace(fleet, tier=Tier.PROBES, probes_per_node=1)


def _reachable_part(fleet: Fleet) -> Fleet:
    """Return the fleet without its unreachable regions and, if there are any, without SQL access to the database.

    Nothing may be written to a database whose members cannot all be observed.
    """
    if not fleet.unreachable:
        return fleet
    plan = replace(fleet.plan, regions=tuple(fleet.plan.region(cluster.region) for cluster in fleet.reachable))
    return replace(fleet, plan=plan, clusters=fleet.reachable, capabilities=fleet.capabilities - {Capability.DATABASE})


@dataclass
class _Session:
    """The setup, observation, cleanup and evaluation of one run of `meshproof watch`."""

    run: Run
    fleet: Fleet
    command: WatchedCommand
    duration: timedelta | None
    expected_loss: str | None
    _states: Mapping[str, str] = field(default_factory=dict)
    _left_behind: tuple[str, ...] = ()
    _cut_short: bool = False

    def observe(self) -> WatchResult:
        try:
            with ExitStack() as stack:
                stack.callback(self.command.wait)
                watcher = self._set_up(stack)
                _say("watching")
                self.command.start()
                watcher.observe(self.command.has_ended, within=self.duration or MAX_DURATION)
                if self.command.arguments:
                    self._cut_short = self.command.interrupted or not self.command.has_ended()
                elif self.duration:
                    self._cut_short = self.command.interrupted
                if not self.command.interrupted:
                    _say("waiting for service to be stable; Ctrl-C ends the wait")
                    watcher.settle(lambda: self.command.interrupted)
                _say("evaluating and cleaning up")
                return watcher.finish()
        except BaseException:
            log.error("the watch ended without a result", exc_info=True)
            for leftover in self._left_behind:
                _say(f"left behind: {leftover}")
            raise

    def evaluate(self, result: WatchResult) -> Report:
        verdicts = watch_verdicts(_reachable_part(self.fleet), result, self.expected_loss)
        bugs = tuple(dict.fromkeys(bug.summary for bug in read_events(self.run, Bug)))
        if bugs:  # a client or monitor that stopped would look like downtime
            gap = Finding("the watch", "no bug", bugs[0], reason=GapReason.BUG)
            verdicts = {
                key: conclude(expected=verdict.expected, examined=0, gaps=[gap]) for key, verdict in verdicts.items()
            }
        evidence = write_records(self.run, self.fleet, result.records)
        gate = watch_gate(self.run, self.fleet, watch_catalogue(), verdicts, evidence)
        code = gate.exit_code or (EXIT_UNDECIDED if self._left_behind else 0)
        report = Report(
            self.run, self.fleet.plan.name, self.fleet, gate, code, left_behind=self._left_behind, bugs=bugs
        )
        if self._cut_short:
            return replace(report, exit_code=EXIT_INTERRUPTED, problem="the watch ended early")
        if status := self.command.wait():
            return replace(report, exit_code=EXIT_VIOLATED, problem=f"the command exited with {status}")
        return report

    def _set_up(self, stack: ExitStack) -> Watcher:
        clusters = stack.enter_context(closing(Clusters(self.fleet, self.run.id)))
        stack.callback(self._find_leftovers, clusters)
        _say("starting the probe pods")
        preflight.check(clusters)
        identities = preflight.identify_clusters(clusters)
        ttl = (self.duration or MAX_DURATION) + self.fleet.plan.budgets.rejoin + POD_TTL
        first_pods = sample_pods(clusters, clusters.regions) if self.fleet.plan.database else []
        probe_set = _deploy(clusters, ttl, stack)
        self.fleet = replace(resolve_probe_traffic(clusters, probe_set), identities=identities)
        clusters.fleet = _reachable_part(self.fleet)
        tunnels = stack.enter_context(closing(Tunnels(clusters, probe_set)))
        database = workload = None
        if Capability.DATABASE in clusters.fleet.effective_capabilities:
            tunnels.start()
            database = stack.enter_context(closing(open_database(clusters, probe_set, tunnels)))
            require_writable(self.fleet.plan, database, partial(all_database_pods, clusters), BASELINE_TIMEOUT)
            _say("creating a temporary database")
            stack.callback(_drop, database)
            if remark := database.prepare(indexed=True):
                _say(f"warning: {remark}")
            workload = RotatingWorkload(self.fleet.plan, database, self.run.folder / HISTORIES)
        elif self.fleet.plan.database:
            missing = "all clusters" if self.fleet.unreachable else "database.access"
            _say(f"warning: SQL is not watched, because that needs {missing}")
        monitor = SupervisedMonitor(clusters, probe_set, database, tunnels)
        watcher = Watcher(clusters.fleet, monitor, workload, expected_loss=self.expected_loss, show=self._show)
        stack.callback(watcher.stop)
        watcher.start(first_pods)
        return watcher

    def _show(self, states: Mapping[str, str]) -> None:
        """Print a line for each region whose state has changed. Nothing is redrawn: the command shares the terminal."""
        for region, state in states.items():
            if state != self._states.get(region):
                _say(f"{region}: {state}")
        self._states = states

    def _find_leftovers(self, clusters: Clusters) -> None:
        shared = f"{NAMESPACES}/{self.fleet.probe_namespace}"  # the last of several concurrent runs deletes it
        events = [
            event for event in read_events(self.run, ResourceEvent) if getattr(event.resource, "path", "") != shared
        ]
        self._left_behind = (*leftover_databases(events), *leftover_objects(events, clusters))


def _deploy(clusters: Clusters, ttl: timedelta, stack: ExitStack) -> ProbeSet:
    label = deploy.run_label(clusters.run_id)
    deploy.delete_expired(clusters)
    journal = journal_probes(clusters.fleet, label)

    @stack.callback
    def remove() -> None:
        everything = ProbeSet(label, clusters.fleet.probe_namespace, "", ())
        with ignore_errors("deleting the probe pods", ProbeError, OSError):  # the summary names what remains
            deploy.remove(clusters, everything)
            journal.path.unlink(missing_ok=True)

    probe_set = deploy.wait_ready(clusters, deploy.create_probe_pods(clusters, ttl=ttl))
    if missing := set(clusters.reachable_regions) - {pod.region for pod in probe_set.on_pods()}:
        raise probe_set.absence(min(missing))
    return probe_set


def _drop(database: DatabaseAdapter) -> None:
    with ignore_errors("dropping the workload database", DatabaseError, ProbeError):
        database.clear()


def _say(text: str) -> None:
    log.info("%s", text)
    with suppress(OSError):  # a closed terminal must not prevent the reports
        click.echo(f"{datetime.now(UTC):%H:%M:%S} {escape_controls(redact(text))}", err=True)


def _publish(report: Report) -> None:
    compliance = build_compliance(report)
    write_reports(FinishedRun(report.run.folder, compliance))
    for row in compliance.requirements:
        if row.verdict is Outcome.MET:
            click.echo(escape_controls(f"{row.id:<13} {row.reason}"))
    for remark in dict.fromkeys(remark for row in compliance.requirements for remark in row.remarks):
        click.echo(escape_controls(f"{'Remark':<13} {remark}"))
    location = f"{report.run.display_path}/compliance.html"
    width = max(60, shutil.get_terminal_size().columns)
    click.echo("\n".join(format_summary(compliance, location, "", width, _markup)))


def _markup(text: str, bold: bool = False, **colours: Any) -> str:
    return click.style(text, fg=next(iter(colours), None), bold=bold)
