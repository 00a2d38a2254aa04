"""`meshproof verify`: check the integrity of a run folder."""

from pathlib import Path

import click

from meshproof.reporting.integrity import (
    ALLURE_PAGE,
    CHECKSUMS,
    SIGNATURE,
    covers_environment,
    verify_checksums,
    verify_signature,
)
from meshproof.storage.run_folder import ENVIRONMENT


@click.command()
@click.argument("run", type=click.Path(path_type=Path))
@click.option(
    "--allowed-signers",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Require a signature by a key in this file; see ALLOWED SIGNERS in ssh-keygen(1).",
)
def verify(run: Path, allowed_signers: Path | None) -> None:
    """Check that no file of the run folder RUN was modified, removed or added.

    The exit code is 0 if the folder is intact, whatever its gate result, and otherwise 4.
    """
    signer = "The signature was NOT checked: pass --allowed-signers." if (run / SIGNATURE).exists() else "Not signed."
    if allowed_signers:
        signer = verify_signature(run, allowed_signers)
    names = verify_checksums(run)
    click.echo(f"{len(names)} files match {CHECKSUMS}.\n{signer}")
    if (run / ALLURE_PAGE).exists():
        click.echo(f"{ALLURE_PAGE} is not covered; `meshproof report` rebuilds it.")
    if any((run / ENVIRONMENT).glob("*")) and not covers_environment(names):
        click.echo(f"{ENVIRONMENT}/ is not covered, and can contain private keys.")
