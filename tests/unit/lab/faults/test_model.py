"""Tests that a step fails if the API server does not keep its change."""

from types import SimpleNamespace

import pytest

from meshproof.lab.faults.model import FaultError, Patch
from meshproof.lab.faults.steps.objects import EditObject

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
