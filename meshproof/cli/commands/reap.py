"""`meshproof reap`: delete environments whose TTL has expired."""

from datetime import UTC, datetime

import click

from meshproof.cli.provisioning import load_pipeline
from meshproof.provision.cloud.tags import EXPIRES_TAG
from meshproof.provision.outages.journaled import interrupt_on_termination


@click.command()
@click.argument("file", type=click.Path())
@click.option("--dry-run", is_flag=True, help="Only list what would be deleted.")
def reap(file: str, dry_run: bool) -> None:
    """Delete every expired environment in the cloud account and regions of FILE."""
    with interrupt_on_termination():
        expired = load_pipeline(file).reap(datetime.now(UTC), dry_run=dry_run)
    verb = "would delete" if dry_run else "deleted"
    lines = (f"{verb} {r.region} {r.kind} {r.id} ({r.environment}, expired {r.tags[EXPIRES_TAG]})" for r in expired)
    click.echo("\n".join(lines) or "nothing has expired")
