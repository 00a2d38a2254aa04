"""Tests for the fault step that filters a standby's traffic."""

import json
from pathlib import Path

import pytest

from meshproof.lab.admin import CommandOutput, FaultError
from meshproof.lab.topology import azure_cilium
from tests.trials.faults.steps.database import FilterStandby

PLAN = azure_cilium("faults").plan
FIRST, SECOND, THIRD = (region.name for region in PLAN.regions)
FAULT = FilterStandby("cockroachdb-0", ("tcp dport 26257",))


class FakeLab:
    """A fake lab that reports Patroni members with the given roles and records the loaded filters."""

    plan = PLAN
    pki = Path("/nowhere")

    def __init__(self, **roles):
        self.members = [{"name": f"cockroachdb-0.{region}", "role": role} for region, role in roles.items()]
        self.filters = {}

    def run(self, location, argv, *, text=None, check=True):
        if argv[:3] == ["nft", "delete", "table"]:
            del self.filters[location]
        elif argv[0] == "nft":
            self.filters[location] = text
        return CommandOutput(0, json.dumps({"members": self.members}), "")


@pytest.mark.parametrize(("primary", "standby"), [(FIRST, THIRD), (SECOND, THIRD), (THIRD, SECOND)])
def test_filters_standby_not_primary(primary, standby):
    lab = FakeLab(**dict.fromkeys((FIRST, SECOND, THIRD), "replica") | {primary: "leader"})
    others = ", ".join(str(region.pod_cidr) for region in PLAN.others(standby))

    saved = FAULT.apply(lab)

    [(location, text)] = lab.filters.items()
    assert location == f"{standby}/{PLAN.database.namespace(standby)}/cockroachdb-0"
    assert f"ip daddr {{ {others} }} tcp dport 26257 drop" in text
    FAULT.heal(lab, saved)
    assert not lab.filters


def test_fails_without_standby():
    with pytest.raises(FaultError, match="no standby"):
        FAULT.apply(FakeLab(**{FIRST: "leader"}))
