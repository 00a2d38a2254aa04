"""Tests that root cause analysis finds the layer of each fault from its recorded violations.

`violations.json` lists, by profile and fault, the requirements violated in a run of `lab/tools/prove.py`. The suffix
`@layer` is the layer that the judge reported.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshproof.analysis.diagnosis.root_cause import Violation, find_root_cause
from meshproof.lab.faults import CATALOGUES
from meshproof.model.catalogue import load_catalogue
from meshproof.model.layer import Layer

VIOLATIONS: dict[str, dict[str, list[str]]] = json.loads(Path(__file__).with_name("violations.json").read_text())
MIN_ACCURACY = 0.95


def diagnose(violations: list[str]) -> Layer | None:
    """Return the root cause layer for entries of `violations.json`."""
    split = (text.partition("@") for text in violations)
    cause = find_root_cause(
        [Violation(load_catalogue().get(name), Layer(layer) if layer else None) for name, _, layer in split]
    )
    return cause.layer if cause else None


@pytest.mark.parametrize("profile", sorted(VIOLATIONS))
def test_diagnoses_fault_layer(profile: str) -> None:
    layers = {fault.name: fault.layer for fault in CATALOGUES[profile]()}
    recorded = {name: violations for name, violations in VIOLATIONS[profile].items() if name in layers}
    mismatches = {
        name: f"{layers[name].value}, not {diagnosed.value if diagnosed else 'nothing'}"
        for name, violations in recorded.items()
        if (diagnosed := diagnose(violations)) is not layers[name]
    }
    assert len(recorded) > 50
    assert len(mismatches) <= (1 - MIN_ACCURACY) * len(recorded), mismatches
