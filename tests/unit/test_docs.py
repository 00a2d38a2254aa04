"""The make targets, options, links and examples in the documentation are valid."""

import ast
import re
import shutil
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from meshproof.cli.main import cli
from meshproof.lab.topology import aws_calico
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import Inventory, Node
from meshproof.model.verdict import Outcome

ROOT = Path(__file__).resolve().parents[2]
OUTSIDE_THE_MANUAL = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "SECURITY.md"]
PAGES = [*OUTSIDE_THE_MANUAL, *sorted((ROOT / "docs").rglob("*.md"))]
MAKEFILE = (ROOT / "Makefile").read_text()
TARGETS = set(re.findall(r"^([a-z-]+):.*## ", MAKEFILE, flags=re.MULTILINE))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_documented_make_targets_exist(page: Path) -> None:
    named = set(re.findall(r"(?:`|^|: )make ([a-z-]+)", page.read_text(), flags=re.MULTILINE))
    assert named <= TARGETS


def test_readme_names_the_two_commands() -> None:
    assert {"verify", "test"} <= set(re.findall(r"^make ([a-z-]+)", (ROOT / "README.md").read_text(), re.MULTILINE))


def test_every_target_has_help_and_is_phony() -> None:
    rules = set(re.findall(r"^([a-z-]+):", MAKEFILE, flags=re.MULTILINE))
    phony = set(re.search(r"^\.PHONY: (.*)$", MAKEFILE, flags=re.MULTILINE)[1].split())
    assert rules == TARGETS == phony


@pytest.mark.parametrize("page", OUTSIDE_THE_MANUAL, ids=lambda page: page.name)
def test_link_targets_exist(page: Path) -> None:
    """`make docs` checks the links in docs/."""
    links = re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text())
    assert [link for link in links if not (page.parent / link).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_documented_options_exist(page: Path, pytestconfig: pytest.Config) -> None:
    """Every command line names a command, and only options that it or, for a run, pytest knows."""
    known = {name for option in pytestconfig._parser._anonymous.options for name in option.names()}
    known |= {name for group in pytestconfig._parser._groups for option in group.options for name in option.names()}
    for line in re.findall(r"pytest suites/[^\n`$]*", page.read_text()):
        assert options_in(line) <= known, line
    blocks = "".join(re.findall(r"```(?:sh|console)\n(.*?)```", page.read_text(), re.S))
    lines = re.findall(r"`meshproof ([a-z][^\n`]*)`", page.read_text())
    for line in lines + re.findall(r"(?<![\w/-])(?<!-n )meshproof ([a-z][^\n#|`]*)", blocks):
        command, words = cli, line.split()
        while isinstance(command, click.Group) and words:
            _, command, words = command.resolve_command(click.Context(command), words)
        own = {name for option in command.params for name in (*option.opts, *option.secondary_opts)}
        passed_on = known if command.context_settings.get("ignore_unknown_options") else set()
        assert options_in(line) <= own | passed_on | {"--help"}, line


def options_in(line: str) -> set[str]:
    return set(re.findall(r"(?<=\s)--[a-z][a-z\d-]*", line.partition(" -- ")[0]))


def test_contributing_example(tmp_path: Path) -> None:
    text = (ROOT / "CONTRIBUTING.md").read_text()
    entry, *modules = re.findall(r"^```(?:yaml|python)\n(.*?)^```", text, re.M | re.S)
    example = SimpleNamespace()
    for module in modules:
        exec(module, vars(example))
    suites = shutil.copytree(ROOT / "suites", tmp_path / "suites", ignore=shutil.ignore_patterns("*.py*"))
    with (suites / "addressing/requirements.yaml").open("a") as file:
        file.write(entry)
    [fault] = example.faults(aws_calico("lab"))
    assert load_catalogue(suites).get(fault.requirement).layer is fault.layer

    verdicts = []
    for labels in ("ab", "aa", ""):
        nodes = tuple(Node("east", "node", None, True, (("kubernetes.io/hostname", name),)) for name in labels)
        verdicts.append(example.test_hostname_labels_are_unique(Inventory(nodes, (), ())))
    assert [verdict.outcome for verdict in verdicts] == [Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE]


def test_messages_name_pages_of_the_manual_and_no_files_that_the_wheel_lacks():
    titles = {page.read_text().partition("\n")[0].removeprefix("# ") for page in ROOT.glob("docs/**/*.md")}
    wrong = []
    for package in ("meshproof", "fixtures", "probes", "provision", "suites", "lab"):
        for path in (ROOT / package).rglob("*.py"):
            if not re.search(r"docs/|examples/|in the manual", source := path.read_text()):
                continue
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for text in (
                str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings
            ):
                wrong += re.findall(r"(?<![\w/])(?:docs|examples)/(?!\S*schema\.json)\S*", text)
                wrong += set(re.findall(r'"([^"]+)" in the manual', text)) - titles
    assert wrong == []
