"""Every recording, replayed whole, has the causes in causes.txt. A change to a rule of diagnosis shows as a diff."""

import os
import shutil
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from meshproof.model.fleet import Fleet
from meshproof.storage.facts import read_facts
from meshproof.storage.serialization import to_json
from tests.cases.stored_causes import RECORDINGS, assert_stored_causes, read_sections, store_causes
from tests.cases.whole_replay import WholeReplay

REPLAYED_ELSEWHERE = ("cases/day_two/", "cases/drawn/", "cases/fixes/", "cases/incidents/", "cases/setup/")
"""The tests in these folders replay each of their recordings whole, and compare the causes."""

REPLAYED = [name for name in RECORDINGS if os.environ.get("UPDATE_VERDICTS") or not name.startswith(REPLAYED_ELSEWHERE)]


@pytest.mark.parametrize("name", REPLAYED)
def test_a_recording_has_its_stored_causes(name, tmp_path):
    compliance = WholeReplay(RECORDINGS[name], tmp_path).compliance()

    store_causes(name, compliance)
    assert_stored_causes(name, compliance)


def test_causes_are_stored_for_exactly_the_recordings():
    assert list(read_sections()) == list(RECORDINGS), "run `make verdicts`"


def test_a_wrong_pod_cidr_in_the_file_is_not_blamed_on_the_pools_too(tmp_path):
    healthy = RECORDINGS["cases/real_faults/calico-probes-healthy"]
    copy = shutil.copytree(healthy, tmp_path / "copy", ignore=shutil.ignore_patterns("manifest.json"))
    fleet = read_facts(copy / "fleet.json", Fleet)
    first, *others = fleet.plan.regions
    plan = replace(fleet.plan, regions=(replace(first, pod_cidrs=(IPv4Network("10.77.0.0/18"),)), *others))
    (copy / "fleet.json").write_text(to_json(replace(fleet, plan=plan)))

    (cause,) = WholeReplay(copy, tmp_path).compliance().causes.values()

    assert (cause.requirement, "NET-ROUTE-013" in cause.explains) == ("NET-ADDR-006", True)
