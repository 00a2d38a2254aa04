"""Missing facts for one region or node never turn a met verdict into a violation."""

from dataclasses import fields, replace
from functools import cache
from importlib import import_module
from inspect import getmembers, isfunction, signature
from pathlib import Path

import pytest

from meshproof.gathering.cache import FactCache
from meshproof.lab.tools.sweep.recording import FIXTURES
from meshproof.lab.tools.sweep.replay import is_flip, judge
from meshproof.model.facts import Gap
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import Outcome
from meshproof.storage.facts import read_facts
from meshproof.storage.serialization import from_json

ROOT = Path(__file__).resolve().parents[3]
LISTED = ("inventory", "addressing", "configuration", "components", "dns", "policies")
"""Families that list the objects of each cluster."""


def checks():
    for path in sorted(ROOT.glob("suites/*/test_*.py")):
        module = f"meshproof.suites.{path.parent.name}.{path.stem}"
        for name, function in getmembers(import_module(module), isfunction):
            if name.startswith("test_") and FIXTURES.issuperset(signature(function).parameters):
                yield "", module, name


@cache
def recorded(profile):
    folder = ROOT / "tests/recordings" / profile
    plan = from_json(Fleet, (folder / "fleet.json").read_bytes()).plan
    files = {path.name.partition(".")[0]: path for path in folder.glob("facts/*")}
    del files["enforcement"]
    facts = {family: read_facts(path, getattr(FactCache, family).kind) for family, path in files.items()}
    return plan, facts, {check: judge(check, plan, facts) for check in checks()}


def without(facts, region):
    """Remove a region's facts, except DNS responses: other clusters still query its records."""
    names = {field.name for field in fields(facts)} - {"responses", "gaps"}
    remaining = {
        name: tuple(item for item in getattr(facts, name) if getattr(item, "region", "") != region) for name in names
    }
    return replace(facts, **remaining, gaps=(Gap(region, "objects", "the API did not answer"),))


@pytest.mark.parametrize("family", LISTED)
@pytest.mark.parametrize("profile", ["aws-calico", "azure-cilium"])
def test_an_unread_region_flips_no_verdict(profile, family):
    plan, facts, judged = recorded(profile)
    partial = facts | {family: without(facts[family], plan.regions[0].name)}
    assert flipped(plan, judged, family, partial) == []


def flipped(plan, judged, family, partial):
    met = {check: each for check, each in judged.items() if each.outcome is Outcome.MET and family in each.families}
    assert met
    return [check[2] for check in met if is_flip(met[check], judge(check, plan, partial), "error")]


@pytest.mark.parametrize("family", ["components", "underlay"])
@pytest.mark.parametrize("profile", ["aws-calico", "azure-cilium"])
def test_an_unread_node_flips_no_verdict(profile, family):
    plan, facts, judged = recorded(profile)
    node, part = facts["inventory"].nodes[0], {"components": "datapaths", "underlay": "traces"}[family]
    remaining = tuple(item for item in getattr(facts[family], part) if getattr(item, "source", item).node != node.name)
    gap = Gap(node.region, f"node {node.name}", "the stream broke", (part,))
    assert (
        flipped(plan, judged, family, facts | {family: replace(facts[family], **{part: remaining}, gaps=(gap,))}) == []
    )
