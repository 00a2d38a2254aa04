"""Where a fault of the database sits that is planted wherever a standby is."""

import json
from pathlib import Path

import pytest

from lab.faults.model import FaultError, Finished
from lab.faults.steps.database import StandbyFiltered
from lab.topology import azure_cilium

PLAN = azure_cilium("faults").plan
FIRST, SECOND, THIRD = (region.name for region in PLAN.regions)
FAULT = StandbyFiltered("cockroachdb-0", lambda others: f"to {others}")


class Lab:
    """Answers as the stand-in's members with those roles, and keeps the packet filters that are loaded."""

    plan = PLAN
    pki = Path("/nowhere")

    def __init__(self, **roles):
        self.members = [{"name": f"cockroachdb-0.{region}", "role": role} for region, role in roles.items()]
        self.filters = {}

    def run(self, place, argv, *, text=None, check=True):
        if argv[:3] == ["nft", "delete", "table"]:
            del self.filters[place]
        elif argv[0] == "nft":
            self.filters[place] = text
        return Finished(0, json.dumps({"members": self.members}), "")


@pytest.mark.parametrize(("primary", "standby"), [(FIRST, THIRD), (SECOND, THIRD), (THIRD, SECOND)])
def test_a_standby_is_cut_off_from_the_others_and_the_primary_never_is(primary, standby):
    lab = Lab(**dict.fromkeys((FIRST, SECOND, THIRD), "replica") | {primary: "leader"})
    others = ", ".join(str(region.pod_cidr) for region in PLAN.others(standby))

    memory = FAULT.apply(lab)

    [(place, text)] = lab.filters.items()
    assert place == f"{standby}/{PLAN.database.namespace(standby)}/cockroachdb-0"
    assert f"to {{ {others} }}" in text
    FAULT.heal(lab, memory)
    assert not lab.filters


def test_without_a_standby_nothing_is_planted():
    with pytest.raises(FaultError, match="no standby"):
        FAULT.apply(Lab(**{FIRST: "leader"}))
