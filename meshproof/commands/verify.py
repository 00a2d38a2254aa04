"""`meshproof verify`: check the integrity of a run folder."""

from pathlib import Path

import click

from reporting.integrity import ALLURE_REPORT, CHECKSUMS, SIGNATURE, verify_checksums, verify_signature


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
    click.echo(f"{len(verify_checksums(run))} files match {CHECKSUMS}.\n{signer}")
    if (run / ALLURE_REPORT).exists():
        click.echo(f"{ALLURE_REPORT}/ is not covered; `meshproof report` rebuilds it.")
