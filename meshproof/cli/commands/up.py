"""`meshproof up`: provision an environment."""

import shlex
import sys

import click

from meshproof.cli.output import echo_tables
from meshproof.cli.provisioning import kubeconfig, load_pipeline, node_addresses
from meshproof.provision.errors import CompoundError, ProvisionError
from meshproof.provision.outages.journaled import interrupt_on_termination
from meshproof.provision.pipeline import ADDONS
from meshproof.provision.provider import STAGES


@click.command()
@click.argument("file", type=click.Path())
@click.option("--until", type=click.Choice(STAGES), default=STAGES[-1], help="The last stage to run.")
def up(file: str, until: str) -> None:
    """Create or resume the environment of FILE. It remains until `down`, even if a stage fails."""
    pipeline = load_pipeline(file)
    resume, delete = (f"meshproof {verb} {shlex.quote(file)}" for verb in ("up", "down"))
    with pipeline.state.locked(), interrupt_on_termination():
        run = pipeline.begin(keep=True, until=until)
        advice = f"the partial environment still exists: `{resume}` resumes, `{delete}` deletes it"
        try:
            pipeline.up(run, until)
        except ProvisionError as error:
            raise CompoundError(f"{run.environment} is incomplete", [error, ProvisionError(advice)]) from error
        except KeyboardInterrupt:
            sys.stderr.write(f"interrupted; {advice}\n")
            raise
    verify = f"meshproof run {shlex.quote(file)} --allow-disruption {run.environment}"
    fields = {"name": run.environment, "completed": until, "expires": run.expires, "kubeconfig": kubeconfig(pipeline)}
    echo_tables(fields, node_addresses(pipeline), {"next": verify if until == ADDONS else resume, "delete": delete})
