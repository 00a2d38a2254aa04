"""A wrong pod CIDR in the environment file is one cause."""

import shutil
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from meshproof.model.fleet import Fleet
from meshproof.storage.facts import read_facts
from meshproof.storage.serialization import to_json
from tests.cases.expected import RECORDINGS
from tests.cases.replays import replay_in_process

pytestmark = pytest.mark.slow


def test_a_wrong_pod_cidr_in_the_file_is_not_blamed_on_the_pools_too(tmp_path):
    healthy = RECORDINGS["cases/real_faults/calico-probes-healthy"]
    copy = shutil.copytree(healthy, tmp_path / "copy", ignore=shutil.ignore_patterns("manifest.json"))
    fleet = read_facts(copy / "fleet.json", Fleet)
    first, *others = fleet.plan.regions
    plan = replace(fleet.plan, regions=(replace(first, pod_cidrs=(IPv4Network("10.77.0.0/18"),)), *others))
    (copy / "fleet.json").write_text(to_json(replace(fleet, plan=plan)))

    report = replay_in_process(copy, tmp_path / "reports")

    cause = report["root_cause"]
    assert (cause["requirement"], report["other_causes"]) == ("NET-ADDR-006", [])
    assert "NET-ROUTE-013" in cause["explains"]
