"""`meshproof validate`: check an environment file offline."""

from pathlib import Path

import click

from meshproof.model.formatting import pluralize
from meshproof.provision.addons.stage import check_design
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.sections.provider import ProvisionedSettings
from meshproof.provision.extras import extras_for, has_extra, missing_extra


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--no-credentials", is_flag=True, help="Do not read the kubeconfigs, keys and other files it names.")
def validate(file: Path, no_credentials: bool) -> None:
    """Check the keys, CIDRs and waivers in FILE, and the files that it names. No cluster is contacted."""
    environment = load_environment(file, kubeconfigs=not no_credentials)
    if isinstance(environment.provider, ProvisionedSettings):
        check_design(environment, files=not no_credentials)
    for extra in extras_for(environment):
        if not has_extra(extra):
            click.echo(f"warning: {missing_extra(extra)}", err=True)
    click.echo(
        f"{file} is valid: {environment.name}, {pluralize(len(environment.regions), 'region')}, "
        f"{environment.cni.value}, provider {environment.provider.kind}"
    )
