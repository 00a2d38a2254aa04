"""`meshproof policy lint`: check network policy manifests before they are applied."""

import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from meshproof.analysis.policy.lint.findings import CHECKS, LintFinding, LintLevel
from meshproof.analysis.policy.lint.manifests import (
    InventoryError,
    PodInventory,
    PolicyManifest,
    read_inventory,
    read_manifests,
)
from meshproof.analysis.policy.lint.report import COLOURED, PLAIN, as_json, as_sarif, as_text
from meshproof.analysis.policy.lint.run import lint
from meshproof.model.suggestions import did_you_mean

CLEAN, FINDINGS, USAGE = range(3)
_STANDARD_INPUT = "-"
_SUFFIXES = (".yaml", ".yml", ".json")


@click.group()
@click.pass_context
def policy(context: click.Context) -> None:
    """Work with network policy manifests. No cluster is needed."""
    context.meta["usage_exit_code"] = USAGE


@policy.command("lint")
@click.argument("files", nargs=-1, required=True, type=click.Path(allow_dash=True))
@click.option("--format", "output", type=click.Choice(["text", "json", "sarif"]), default="text", help="Output format.")
@click.option(
    "--endpoints",
    type=click.Path(allow_dash=True),
    help="Output of `kubectl get pods,namespaces,serviceaccounts -A -o json`, to find selectors that match nothing.",
)
@click.option(
    "--fail-on",
    type=click.Choice([level.value for level in LintLevel]),
    default=LintLevel.WARNING.value,
    show_default=True,
    help="The lowest severity that causes exit code 1.",
)
@click.option("--ignore", multiple=True, metavar="RULE", help="Omit the findings of a rule. Can be repeated.")
def lint_files(
    files: tuple[str, ...], output: str, endpoints: str | None, fail_on: str, ignore: tuple[str, ...]
) -> int:
    """Find mistakes in Kubernetes, Calico and Cilium network policies.

    Reports unknown fields, invalid objects, rules that never match, and what the policies allow. FILES are YAML or
    JSON files, directories, or - for standard input. Exit code: 0 clean, 1 findings (see --fail-on), 2 usage error.
    """
    if unknown := [rule for rule in ignore if rule not in CHECKS]:
        hint = did_you_mean(unknown[0], CHECKS) or f"; the rules are {', '.join(sorted(CHECKS))}"
        raise click.UsageError(f"--ignore: there is no rule {unknown[0]!r}{hint}")
    linted = lint(_manifests(files), _inventory(endpoints) if endpoints else None).without(ignore)
    if output == "text":
        coloured = sys.stdout.isatty() and not os.environ.get("NO_COLOR")
        click.echo(as_text(linted, COLOURED if coloured else PLAIN), nl=False)
    else:
        click.echo(as_json(linted) if output == "json" else as_sarif(linted))
    return FINDINGS if linted.reaches(LintLevel(fail_on)) else CLEAN


def _manifests(files: Sequence[str]) -> Iterator[PolicyManifest | LintFinding]:
    for name in files:
        path = Path(name)
        if name != _STANDARD_INPUT and os.path.isdir(path):  # noqa: PTH112 - Path.is_dir raises on EACCES
            paths = sorted(file for file in path.rglob("*") if file.suffix in _SUFFIXES)
            if not paths:
                raise click.UsageError(f"there is no {' or '.join(_SUFFIXES)} file in {name}")
            yield from (manifest for file in paths for manifest in read_manifests(str(file), _text(str(file))))
        else:
            yield from read_manifests("standard input" if name == _STANDARD_INPUT else name, _text(name))


def _inventory(name: str) -> PodInventory:
    try:
        return read_inventory(_text(name))
    except InventoryError as error:
        raise click.UsageError(f"{name}: {error}") from error


def _text(name: str) -> str:
    try:
        if name == _STANDARD_INPUT:
            return sys.stdin.read().encode().decode()  # in the C locale, invalid bytes arrive as surrogates
        return Path(name).read_text(encoding="utf-8")
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or "not valid UTF-8"
        raise click.UsageError(f"{name} cannot be read: {reason}") from error
