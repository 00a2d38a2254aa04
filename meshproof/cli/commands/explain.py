"""`meshproof explain`: show the manual page of a requirement."""

import sys

import click
from rich.console import Console
from rich.markdown import Markdown

from meshproof.model.catalogue import CatalogueError, load_catalogue
from meshproof.reporting.manual import requirement_page


def _complete(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    return [each.id for each in load_catalogue().requirements if each.id.startswith(prefix.upper())]


@click.command()
@click.argument("name", required=False, metavar="[ID|AREA]", shell_complete=_complete)
def explain(name: str | None) -> None:
    """Show how a requirement (NET-ADDR-003) is verified and what to do if it is violated.

    With an area (NET-ADDR) or no argument, list the requirements.
    """
    try:
        selected = load_catalogue().select([name.upper()] if name else [])
    except CatalogueError as error:
        raise click.UsageError(str(error)) from error
    if len(selected) > 1:
        click.echo("\n".join(f"{each.id:<14} {each.title}" for each in selected))
    elif sys.stdout.isatty():
        Console().print(Markdown(requirement_page(selected[0])))
    else:
        click.echo(requirement_page(selected[0]), nl=False)
