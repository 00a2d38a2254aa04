"""`meshproof down`: delete a provisioned environment."""

from collections import Counter

import click

from meshproof.cli.output import echo_tables
from meshproof.cli.provisioning import load_pipeline
from meshproof.provision.outages.journaled import interrupt_on_termination


@click.command()
@click.argument("file", type=click.Path())
def down(file: str) -> None:
    """Delete every resource that is tagged as part of the environment of FILE."""
    pipeline = load_pipeline(file)
    with pipeline.state.locked(), interrupt_on_termination():
        deleted = Counter(each.kind for each in pipeline.down())
    echo_tables(deleted, {pipeline.plan.name: "removed; nothing is left" if deleted else "nothing to remove"})
