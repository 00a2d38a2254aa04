"""Every check refers to a known requirement, and every requirement has a check."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from meshproof.lab.cluster.profiles import PROFILES
from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.catalogue import load_catalogue
from meshproof.model.fleet import Capability, Fleet

SUITES = Path(__file__).parents[3] / "suites"


def checks():
    """Name, docstring, requirement and needs of every check, read without importing it."""
    for path in sorted(SUITES.glob("*/test_*.py")):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
                marks = {"pytest.mark.requirement": [], "pytest.mark.needs": []}
                for mark in node.decorator_list:
                    if isinstance(mark, ast.Call) and ast.unparse(mark.func) in marks:
                        marks[ast.unparse(mark.func)] += [argument.value for argument in mark.args]
                name = f"{path.relative_to(SUITES)}::{node.name}"
                yield name, ast.get_docstring(node), marks["pytest.mark.requirement"], set(marks["pytest.mark.needs"])


def test_every_check_has_one_known_requirement():
    known = {requirement.id for requirement in load_catalogue().requirements}
    for name, _, marks, _ in checks():
        assert len(marks) == 1, name
        assert marks[0] in known, name


def test_no_check_repeats_its_title():
    titles = {requirement.id: requirement.title for requirement in load_catalogue().requirements}
    for name, docstring, (requirement,), _ in checks():
        assert titles[requirement] not in (docstring or ""), name


@pytest.mark.parametrize("profile", ["aws-calico", "azure-cilium", "kubeadm"])
def test_every_requirement_has_a_check_wherever_it_applies(profile):
    fleet = Fleet(TOPOLOGIES[profile]("lab").plan, "lab", (), PROFILES[profile].capabilities | {Capability.DATABASE})
    known = load_catalogue()
    checked = {
        name for _, _, (name,), needs in checks() if not known.get(name).skip_verdict(fleet, map(Capability, needs))
    }
    assert checked == {requirement.id for requirement in known.requirements if not requirement.skip_verdict(fleet)}


def test_needs_markers_name_known_capabilities():
    known = {capability.value for capability in Capability}
    for name, _, _, needs in checks():
        assert needs <= known, name


def test_checks_do_not_branch_on_cni_or_provider():
    for path in sorted(SUITES.glob("*/test_*.py")):
        names = {node.attr for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Attribute)}
        assert not names & {"cni", "provider", "profile"}, path
