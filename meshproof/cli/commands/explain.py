"""`meshproof explain`: show the manual page of a requirement."""

import sys
from dataclasses import replace

import click
from rich.console import Console
from rich.markdown import Markdown

from meshproof.model.catalogue import Catalogue, CatalogueError, load_catalogue, watch_requirements
from meshproof.reporting.manual import requirement_page


def _full_catalogue() -> Catalogue:
    catalogue = load_catalogue()
    return replace(catalogue, requirements=(*catalogue.requirements, *watch_requirements()))


def _complete(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    return [each.id for each in _full_catalogue().requirements if each.id.startswith(prefix.upper())]


@click.command()
@click.argument("words", nargs=-1, metavar="[ID|AREA|WORD...]", shell_complete=_complete)
def explain(words: tuple[str, ...]) -> None:
    """Show how a requirement (NET-ADDR-005) is verified and what to do if it is violated.

    With an area (NET-ADDR), search words (bgp) or no argument, list the requirements.
    """
    catalogue = _full_catalogue()
    try:
        selected = catalogue.select(word.upper() for word in words)
    except CatalogueError as error:
        wanted = " ".join(words).lower().split()
        pages = [each for each in catalogue.requirements if all(x in requirement_page(each).lower() for x in wanted)]
        selected = tuple([each for each in pages if all(x in each.title.lower() for x in wanted)] or pages)
        if not selected:
            raise click.UsageError(f"no description matches, and {error}") from error
    if len(selected) > 1:
        click.echo("\n".join(f"{each.id:<14} {each.title}" for each in selected))
    elif sys.stdout.isatty():
        Console().print(Markdown(requirement_page(selected[0])))
    else:
        click.echo(requirement_page(selected[0]), nl=False)
