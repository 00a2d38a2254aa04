"""`meshproof addons`: install the add-ons in existing clusters."""

import json
from pathlib import Path

import click

from meshproof.cli.output import StatusLine
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.addons.stage import install_addons, selected_addons, with_database_access
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.steps import StepRunner


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--state", required=True, type=click.Path(path_type=Path), help="Directory for CAs, keys and logs.")
def addons(file: Path, state: Path) -> None:
    """Install the CNI, DNS stub zones, CockroachDB and its network policy in the clusters of FILE."""
    environment, folder = load_environment(file), state.absolute()
    clusters = [
        ClusterHandle(region.name, str(environment.kubeconfig_of(region)), environment.context_of(region))
        for region in environment.regions
    ]
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise ProvisionError(f"cannot create the directory: {error.strerror}", where=f"--state {folder}") from None
    with StatusLine(environment.name) as line:
        install_addons(environment, clusters, folder, StepRunner(folder / "logs", line))
    click.echo(f"{environment.name}: installed {', '.join(selected_addons(environment)) or 'nothing'}")
    database = with_database_access(environment, folder).database
    if database and database.access and database != environment.database:
        click.echo(f"To verify the database, set database.access to {json.dumps(database.access.dump())}")
