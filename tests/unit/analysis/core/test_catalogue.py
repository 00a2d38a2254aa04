"""The catalogue is whole, and says clearly what is wrong with a bad entry."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from analysis.core.catalogue import CatalogueError, Level, parse_catalogue
from analysis.core.fleet import ABSENT_BY_DESIGN, ENABLED_BY, Capability, Fleet
from analysis.core.verdict import Outcome
from lab.topology import aws_calico

CATALOGUE_FILE = Path(__file__).parents[4] / "suites" / "requirements.yaml"


@pytest.fixture(scope="module")
def catalogue():
    return parse_catalogue(yaml.safe_load(CATALOGUE_FILE.read_text()))


def test_every_requirement_is_there_once(catalogue):
    assert len(catalogue.requirements) == 191
    assert len({requirement.id for requirement in catalogue.requirements}) == 191
    assert Counter(requirement.area for requirement in catalogue.requirements) == {
        "NET-ADDR": 13,
        "NET-UNDR": 20,
        "NET-ROUTE": 21,
        "NET-POD": 14,
        "NET-MTU": 11,
        "NET-DNS": 19,
        "DB-FORM": 23,
        "DB-SURV": 14,
        "NET-POL": 22,
        "SEC-TLS": 15,
        "MESH-CP": 19,
    }


def test_numbers_run_on_without_holes(catalogue):
    for area in {requirement.area for requirement in catalogue.requirements}:
        numbers = [int(item.id.rpartition("-")[2]) for item in catalogue.requirements if item.area == area]
        assert numbers == list(range(1, len(numbers) + 1))


def test_titles_are_sentences_of_their_own(catalogue):
    titles = [requirement.title for requirement in catalogue.requirements]
    assert len(set(titles)) == len(titles)
    assert all(title[0].isupper() and title.endswith(".") for title in titles)


def fleet_of(*capabilities, **changes):
    return Fleet(replace(aws_calico("prod").plan, **changes), "attach", (), frozenset(capabilities))


@pytest.mark.parametrize(
    ("requirement", "fleet", "reason"),
    [
        ("NET-ROUTE-019", fleet_of(*Capability), "applies to cilium; cni.kind is calico-bgp"),
        ("NET-ROUTE-019", fleet_of(*Capability, profile="on-premises"), "applies to cilium; cni.kind is calico-bgp"),
        ("NET-UNDR-005", fleet_of(), "applies to azure; underlay.cloud is aws"),
        ("MESH-CP-002", fleet_of(Capability.BGP), "the design has no federation (cni.federation)"),
        ("MESH-CP-010", fleet_of(Capability.BGP, Capability.DISRUPTION, typha=False), "neither Typha (cni.typha)"),
        ("MESH-CP-011", fleet_of(Capability.BGP, typha=False), "neither Typha (cni.typha)"),
    ],
)
def test_what_the_design_lacks_is_not_applicable(catalogue, requirement, fleet, reason):
    verdict = catalogue.get(requirement).unavailable(fleet)
    assert verdict.outcome is Outcome.NOT_APPLICABLE
    assert reason in verdict.observed


@pytest.mark.parametrize(
    ("requirement", "fleet", "reason", "opt_in"),
    [
        ("DB-FORM-001", fleet_of(database=None), "needs the database section", True),
        ("DB-FORM-001", fleet_of(Capability.DATABASE_WORKLOAD), "needs database.access", False),
        ("DB-SURV-001", fleet_of(Capability.DATABASE), "needs --allow-disruption", True),
        ("MESH-CP-010", fleet_of(Capability.BGP), "needs --allow-disruption", True),
        ("NET-ADDR-001", fleet_of(), "needs underlay.cloud_facts", True),
        ("NET-ROUTE-008", fleet_of(Capability.BGP), "needs probes.host_network", False),
    ],
)
def test_a_missing_section_or_flag_is_not_tested(catalogue, requirement, fleet, reason, opt_in):
    verdict = catalogue.get(requirement).unavailable(fleet)
    assert (verdict.outcome, verdict.observed, verdict.opt_in) == (Outcome.NOT_TESTED, reason, opt_in)


def test_workloads_and_certificates_are_judged_without_a_login(catalogue):
    fleet = fleet_of(Capability.DATABASE_WORKLOAD)
    assert sum(item.unavailable(fleet) is None for item in catalogue.select(["DB-FORM", "SEC-TLS"])) == 19


def test_every_capability_is_either_design_or_access():
    assert sorted([*ABSENT_BY_DESIGN, *ENABLED_BY]) == sorted(Capability)


def test_recommendations_are_told_from_obligations(catalogue):
    assert catalogue.get("NET-ROUTE-004").level is Level.SHOULD
    assert catalogue.get("NET-ROUTE-005").level is Level.MUST


def test_selection_by_area_and_by_id(catalogue):
    chosen = catalogue.select(["NET-POD", "NET-ADDR-003"])
    assert [item.id for item in chosen][:2] == ["NET-ADDR-003", "NET-POD-001"]
    assert len(chosen) == 15
    assert catalogue.select([]) == catalogue.requirements


def test_a_misspelt_id_gets_the_nearest_right_one(catalogue):
    with pytest.raises(CatalogueError, match="did you mean 'NET-ROUTE-008'"):
        catalogue.get("NET-ROUT-008")
    with pytest.raises(CatalogueError, match="did you mean 'NET-ROUTE'"):
        catalogue.select(["NET-ROUTES"])


@pytest.mark.parametrize(
    ("entry", "complaint"),
    [
        ({"severity": "minor"}, "NET-X-001: title is missing"),
        ({"title": "A."}, "NET-X-001: severity is missing"),
        ({"title": "A.", "severity": "bad"}, "NET-X-001: 'bad' is not a valid Severity"),
        ({"title": "A.", "severity": "minor", "needs": ["magic"]}, "NET-X-001: 'magic' is not a valid Capability"),
        ({"title": "A.", "severity": "minor", "cni": ["weave"]}, "unknown cni weave"),
        ({"title": "A.", "severity": "minor", "sevrity": "minor"}, "unknown field sevrity"),
    ],
)
def test_a_bad_entry_is_refused_with_its_id(entry, complaint):
    with pytest.raises(CatalogueError, match=complaint):
        parse_catalogue({"NET-X": {"name": "X", "requirements": {"NET-X-001": entry}}})


def test_an_entry_in_the_wrong_area_is_refused():
    entry = {"title": "A.", "severity": "minor"}
    with pytest.raises(CatalogueError, match="NET-Y-001 stands under NET-X"):
        parse_catalogue({"NET-X": {"name": "X", "requirements": {"NET-Y-001": entry}}})
