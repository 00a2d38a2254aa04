"""Tests that the fault catalogue is consistent with the requirements and covers their checks."""

import ast
from pathlib import Path

import pytest

from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.catalogue import load_catalogue
from tests.trials.faults import CATALOGUES, catalogue

ROOT = Path(__file__).parents[4]
CATALOGUE = {profile: faults() for profile, faults in CATALOGUES.items()}
FAULTS = [pytest.param(fault, id=f"{profile}-{fault.name}") for profile in CATALOGUE for fault in CATALOGUE[profile]]
MISSING_CAPABILITIES = {"aws-calico": {"cilium", "encryption"}, "azure-cilium": {"bgp", "encryption"}}
COCKROACHDB_ONLY = {
    "DB-FORM-007",
    "DB-FORM-013",
}
K3S_ONLY = {"MESH-CP-019"}
UNPROVEN = {
    "aws-calico": COCKROACHDB_ONLY,
    "azure-cilium": COCKROACHDB_ONLY | K3S_ONLY,
}
"""Checked requirements that are tested only on facts; docs/internals/fault-injection.md gives the reasons."""


@pytest.fixture(scope="module")
def requirements():
    return load_catalogue()


def checked_requirements(profile, requirements):
    """Yield the ids of the requirements with a check that applies to a profile."""
    for path in sorted((ROOT / "suites").glob("*/test_*.py")):
        for node in ast.parse(path.read_text()).body:
            marks = [mark for mark in getattr(node, "decorator_list", ()) if isinstance(mark, ast.Call)]
            markers = {ast.unparse(mark.func).rpartition(".")[2]: [arg.value for arg in mark.args] for mark in marks}
            for requirement in map(requirements.get, markers.get("requirement", ())):
                needs = {*markers.get("needs", ()), *(capability.value for capability in requirement.needs)}
                cloud, cni = profile.split("-")
                applies = requirement.cloud in ("", cloud) and cni in (requirement.cni or [cni])
                if applies and not needs & MISSING_CAPABILITIES[profile]:
                    yield requirement.id


def test_minimum_fault_count():
    assert sum(len(faults) for faults in CATALOGUE.values()) >= 45


@pytest.mark.parametrize("profile", CATALOGUE)
def test_names_are_unique(profile):
    names = [fault.name for fault in CATALOGUE[profile]]
    assert sorted(names) == sorted(set(names))


@pytest.mark.parametrize("fault", FAULTS)
def test_requirement_ids_exist(fault, requirements):
    for requirement in {fault.requirement, *fault.follows}:
        requirements.get(requirement)
    assert fault.steps


@pytest.mark.parametrize("profile", CATALOGUE)
def test_faults_target_checked_requirements(profile, requirements):
    assert {fault.requirement for fault in CATALOGUE[profile]} <= set(checked_requirements(profile, requirements))


@pytest.mark.parametrize("profile", CATALOGUE)
def test_checked_requirements_have_faults(profile, requirements):
    proven = {fault.requirement for fault in CATALOGUE[profile]}
    assert set(checked_requirements(profile, requirements)) - proven == UNPROVEN[profile]


@pytest.mark.parametrize("requirement", sorted(K3S_ONLY))
def test_k3s_requirements_are_violated_on_facts(requirement):
    cases = (ROOT / "tests/unit/analysis/test_cilium_faults.py").read_text()
    assert f'("{requirement}",),' in cases


@pytest.mark.parametrize("profile", CATALOGUE)
def test_larger_lab_has_the_same_faults(profile):
    larger = catalogue(TOPOLOGIES[profile]("large", nodes=4))
    assert [fault.name for fault in larger] == [fault.name for fault in CATALOGUE[profile]]


@pytest.mark.parametrize(("profile", "regions"), [("aws-calico", 2), ("kubeadm", 3)])
def test_rejects_unsuitable_lab(profile, regions):
    with pytest.raises(ValueError, match=f"lab small has no faults: it is {profile} with {regions} regions"):
        catalogue(TOPOLOGIES[profile]("small", regions=regions))
