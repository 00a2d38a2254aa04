"""`meshproof heal`: roll back what a killed run recorded in local journals and in the environment."""

from pathlib import Path

import click

from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import escape_controls
from meshproof.model.suggestions import did_you_mean
from meshproof.provision.errors import CompoundError
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.journal import journals, journals_of, known_environments, run_journals_of
from meshproof.provision.outages.recovery import READY_TIMEOUT, Recovery
from meshproof.provision.progress import NoProgress
lazy from meshproof.gathering.abandoned import drop_abandoned_databases
lazy from meshproof.probes.database.interface import DatabaseError
lazy from meshproof.provision.environment.file import load_environment
lazy from meshproof.provision.pipeline import Pipeline
lazy from meshproof.provision.providers.attach import planned_fleet


@click.command()
@click.argument("name", required=False, metavar="FILE|NAME")
@click.option("--list", "list_only", is_flag=True, help="Only list the environments with an outage in a local journal.")
@click.option("--dry-run", is_flag=True, help="Print what would be rolled back, and change nothing.")
def heal(name: str | None, list_only: bool, dry_run: bool) -> None:
    """Undo the outages, and delete the probe pods and the SQL database, that a killed run left behind.

    With the environment FILE, this works on any machine. With the NAME of an environment or lab, it reads only this
    machine's journals, and drops no database. The exit code is 0 only if no outage is left and the pods are Ready.
    """
    if list_only and name is not None:
        raise click.UsageError(f"--list reads only this machine's journals, and cannot examine {name}.")
    if list_only:
        click.echo("\n".join(open_outages()) or "no outage is in this machine's journals")
        return
    if name is None:
        raise click.UsageError("Name an environment, or pass --list.")
    fleet = _fleet_of(Path(name)) if "." in name or "/" in name else None
    name = fleet.plan.name if fleet else name
    if fleet is None and name not in (known := known_environments()):
        what = f"no run of {name} is known on this machine{did_you_mean(name, known)}"
        raise OutageError(what, remedy="to examine the environment itself, run `meshproof heal FILE`")
    recovery = _recover(name, fleet, dry_run=dry_run)
    if recovery.errors:
        raise CompoundError(f"{name} may still have an outage", recovery.errors)
    if fleet and fleet.database and {Capability.DATABASE, Capability.PROBE_PODS} <= fleet.effective_capabilities:
        _drop_databases(fleet, dry_run=dry_run)
    if recovery.healed:
        click.echo(f"{name}: nothing was changed (dry run)" if dry_run else f"{name}: healed")
    else:
        click.echo(f"{name}: no outage was left behind")
        if fleet is None:
            click.echo("Only this machine's journals were read. `meshproof heal FILE` examines the clusters.", err=True)
    for outage in open_outages():
        click.echo(f"warning: {outage}", err=True)


def _recover(name: str, fleet: Fleet | None, *, dry_run: bool) -> Recovery:
    with Recovery(fleet, dry_run=dry_run, report=click.echo) as recovery:
        for journal in journals_of(name):  # first, because they need not wait for the Lease to expire
            recovery.heal_journal(journal)
        if fleet:
            recovery.heal_environment(fleet)
        for journal in run_journals_of(name):
            with recovery.attempt():
                if (entry := journal.read()) and not entry.has_other_live_owner:
                    recovery.heal_journal(journal)
        if recovery.healed and not dry_run:
            click.echo(f"Waiting up to {READY_TIMEOUT.total_seconds():g} s for any pods to become Ready.", err=True)
    if fleet and Capability.DATABASE_WORKLOAD in fleet.capabilities and not (dry_run or recovery.errors):
        recovery.require_database(fleet)
    return recovery


def _drop_databases(fleet: Fleet, *, dry_run: bool) -> None:
    """Drop the SQL databases of killed runs. This comes last, because it needs a database that has recovered."""
    if dry_run:  # even a look needs probe pods
        click.echo("would drop any temporary SQL database, unless a run still has probe pods")
        return
    try:
        for line in drop_abandoned_databases(fleet):
            click.echo(line)
    except (DatabaseError, ProbeError, OSError) as error:  # this machine need not have a working SQL login
        reason = escape_controls(redact(str(error)))
        click.echo(f"warning: could not look for temporary SQL databases: {reason}", err=True)


def _fleet_of(file: Path) -> Fleet:
    """Return an environment file's fleet without contacting its clusters, which an outage may have cut off."""
    environment = load_environment(file, kubeconfigs=False)
    if environment.provider.kind not in ("attach", "lab"):
        environment = Pipeline(environment, NoProgress()).attached()
    return planned_fleet(environment)


def open_outages() -> list[str]:
    """Describe each outage that this machine's journals record as not rolled back, with the command that ends it."""
    return [f"{name} has an outage: {journal.summary}\n  meshproof heal {name}" for name, journal in journals()]
