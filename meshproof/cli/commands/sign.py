"""`meshproof sign`: sign the checksums of a run."""

from pathlib import Path

import click

from meshproof.reporting.integrity import SIGNATURE, sign_checksums


@click.command()
@click.argument("run", type=click.Path(path_type=Path))
@click.option(
    "--key", required=True, type=click.Path(path_type=Path), help="A private SSH key, or a public key in ssh-agent."
)
def sign(run: Path, key: Path) -> None:
    """Sign the SHA256SUMS of the run folder RUN with `ssh-keygen -Y`. A modified folder is rejected."""
    sign_checksums(run, key)
    click.echo(f"signed: {run / SIGNATURE}")
