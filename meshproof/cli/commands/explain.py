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
    return [known.id for known in _full_catalogue().requirements if known.id.startswith(prefix.upper())]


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
        pages = [
            candidate
            for candidate in catalogue.requirements
            if all(word in requirement_page(candidate).lower() for word in wanted)
        ]
        selected = tuple([page for page in pages if all(word in page.title.lower() for word in wanted)] or pages)
        if not selected:
            raise click.UsageError(f"no description matches, and {error}") from error
    if len(selected) > 1:
        click.echo("\n".join(f"{page.id:<14} {page.title}" for page in selected))
    elif sys.stdout.isatty():
        Console().print(Markdown(requirement_page(selected[0])))
    else:
        click.echo(requirement_page(selected[0]), nl=False)
