"""`meshproof cloud-facts`: export the cloud's network configuration."""

from pathlib import Path

import click

from meshproof.provision.cloud.file import generate_cloud_file
from meshproof.provision.environment.file import load_environment


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("exports", nargs=-1, metavar="[REGION=FILE]...")
def cloud_facts(file: Path, exports: tuple[str, ...]) -> None:
    """Query AWS or Azure for the networks in FILE, and print a file for underlay.cloud_facts.

    With REGION=FILE arguments, read saved output of `aws ec2 describe-…` instead of calling AWS.
    """
    saved = {}
    for export in exports:
        region, _, path = export.partition("=")
        if not path:
            raise click.UsageError(f"{export!r} names no file, write {region}=FILE")
        saved[region] = Path(path)
    click.echo(generate_cloud_file(load_environment(file, kubeconfigs=False), saved), nl=False)
