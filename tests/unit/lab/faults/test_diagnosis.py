"""Tests that root cause analysis finds the layer of each fault from its recorded violations.

`violations.json` lists, by profile and fault, the requirements violated in a run of `tests/trials/prove.py`. The suffix
`@layer` is the layer that the judge reported.
"""

import json
from pathlib import Path

import pytest

from meshproof.judge.diagnosis.root_cause import RootCause, Violation, find_root_causes
from meshproof.model.catalogue import load_catalogue
from meshproof.model.layer import Layer
from tests.trials.faults import CATALOGUES

VIOLATIONS: dict[str, dict[str, list[str]]] = json.loads(Path(__file__).with_name("violations.json").read_text())
MIN_ACCURACY = 0.95


def causes(violations: list[str]) -> tuple[RootCause, ...]:
    """Return the root causes for entries of `violations.json`."""
    split = (text.partition("@") for text in violations)
    return find_root_causes(
        [Violation(load_catalogue().get(name), Layer(layer) if layer else None) for name, _, layer in split]
    )


def diagnose(violations: list[str]) -> Layer | None:
    return next((cause.layer for cause in causes(violations)), None)


@pytest.mark.parametrize("profile", sorted(VIOLATIONS))
def test_one_fault_has_one_cause(profile: str) -> None:
    # The file has no findings. MESH-CP-004 is linked by its finding, and NET-DNS-014 is inconclusive without DNS.
    unlinked = {"MESH-CP-004", "NET-DNS-014"}
    found = {
        name: {cause.requirement for cause in causes(violations)} - unlinked
        for name, violations in VIOLATIONS[profile].items()
    }
    assert {name: ids for name, ids in found.items() if len(ids) > 1} == {}


@pytest.mark.parametrize("profile", sorted(VIOLATIONS))
def test_diagnoses_fault_layer(profile: str) -> None:
    layers = {fault.name: fault.layer for fault in CATALOGUES[profile]()}
    recorded = {name: violations for name, violations in VIOLATIONS[profile].items() if name in layers}
    mismatches = {
        name: f"{layers[name].value}, not {diagnosed.value}"
        for name, violations in recorded.items()
        if (diagnosed := diagnose(violations)) and diagnosed is not layers[name]
    }
    assert len(recorded) > 50
    # The file has neither traces nor most layers of findings, so a fault that only probes show has no layer here.
    assert sum(diagnose(violations) is None for violations in recorded.values()) < len(recorded) / 3
    assert len(mismatches) <= (1 - MIN_ACCURACY) * len(recorded), mismatches
