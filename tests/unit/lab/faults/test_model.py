"""Tests that a step fails if the API server does not keep its change."""

from types import SimpleNamespace

import pytest

from meshproof.lab.admin import FaultError
from meshproof.model.layer import Layer
from meshproof.model.verdict import Finding
from tests.trials.faults.model import Fault, NftFilter, Patch
from tests.trials.faults.steps.objects import EditObject

STORED = {"spec": {"replicas": 1, "ports": [{"port": 53, "protocol": "UDP"}]}}
UNCHANGED = SimpleNamespace(get=lambda *_: STORED, patch=lambda *_: None)


@pytest.mark.parametrize("spec", [{"replicas": 1}, {"absent": None}, {"ports": [{"port": 53}]}])
def test_patch_accepts_defaulted_fields(spec):
    assert Patch("east", "/object", {"spec": spec}).apply(UNCHANGED) == STORED


@pytest.mark.parametrize("spec", [{"replicas": 0}, {"replicas": None}, {"pruned": {"field": 1}}, {"ports": []}])
def test_patch_fails_if_reverted_or_pruned(spec):
    with pytest.raises(FaultError, match="does not reflect the patch"):
        Patch("east", "/object", {"spec": spec}).apply(UNCHANGED)


def test_edit_without_effect_fails():
    with pytest.raises(FaultError, match="does not change /object"):
        EditObject("east", "/object", lambda current: current).apply(UNCHANGED)


@pytest.mark.parametrize(
    ("location", "place", "subjects", "placed"),
    [
        ("east/node-1", "", ["west", "cluster east"], True),
        ("east/node-1", "", ["west"], False),
        ("internet", "", ["west"], True),
        ("east/node-1", "east/dns-*", ["east/dns-1", "east/dns-1"], True),
        ("east/node-1", "east/dns-*", ["east/dns-1", "east/dns-2"], False),
        ("east/node-1", "east/dns-*", ["cluster east"], False),
    ],
)
def test_violations_must_name_the_place_or_else_the_region(location, place, subjects, placed):
    fault = Fault("name", "", Layer.POLICY, "NET-POD-002", (NftFilter(location, ""),), place=place)
    assert fault.is_placed([Finding(subject, "", "") for subject in subjects]) is placed
