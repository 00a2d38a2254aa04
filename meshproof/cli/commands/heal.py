"""`meshproof heal`: roll back what a killed run recorded in its journals."""

from pathlib import Path

import click

from meshproof.model.suggestions import did_you_mean
from meshproof.provision.outages.journal import journals, journals_of, known_environments, run_journals_of


@click.command()
@click.argument("name", required=False, metavar="NAME|FILE")
@click.option("--list", "list_only", is_flag=True, help="Only list the environments that have an outage.")
def heal(name: str | None, list_only: bool) -> None:
    """Undo the outages and delete the probe pods that a killed run on this machine left behind.

    Give the name of the environment or lab, or the environment file.
    """
    if list_only:
        click.echo("\n".join(open_outages()) or "no outage was left behind")
        return
    if name is None:
        raise click.UsageError("Name an environment, or pass --list.")
    if "." in name or "/" in name:
        from meshproof.provision.environment.file import load_environment

        name = load_environment(Path(name), kubeconfigs=False).name
    healed = [line for journal in journals_of(name) for line in journal.heal()]
    healed += [line for journal in run_journals_of(name) for line in journal.heal_abandoned()]
    known = known_environments()
    unknown = f"no run of {name} is known on this machine{did_you_mean(name, known)}"
    click.echo("\n".join(healed) or (f"{name}: no outage was left behind" if name in known else unknown))
    for outage in open_outages():  # a mistyped name must not look like success
        click.echo(f"warning: {outage}", err=True)


def open_outages() -> list[str]:
    """Describe each journaled outage, with the command that ends it."""
    return [f"{name} has an outage: {journal.summary}\n  meshproof heal {name}" for name, journal in journals()]
