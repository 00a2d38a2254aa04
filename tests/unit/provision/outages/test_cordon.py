"""A cordon is journaled first and always reverted."""

import pytest

from meshproof.provision.outages import OutageError
from meshproof.provision.outages import cordon as outage
from meshproof.provision.outages.cordon import CORDONED, plan_cordon
from meshproof.provision.outages.journal import journal_of
from tests.guards import applied
from tests.unit.provision.outages.api_double import managed_by

NODE = "us-east-1-node-4"


def node_cordoned(fleet, region, node):
    return applied(fleet, f"{node} of {region} cordoned", lambda: plan_cordon(fleet.cluster(region), node))


class FakeApi:
    """A cluster with one node."""

    def __init__(self):
        self.spec = {"podCIDR": "192.168.0.0/24"}
        self.annotations = {}
        self.manager = "meshproof"

    def get(self, path, **parameters):
        assert (path, parameters) == ("/api/v1/nodes", {"fieldSelector": f"metadata.name={NODE}"})
        metadata = {"annotations": self.annotations, "managedFields": [managed_by(self.manager, "unschedulable")]}
        return {"items": [{"metadata": metadata, "spec": self.spec}]}

    def patch(self, path, changes):
        assert path == f"/api/v1/nodes/{NODE}"
        self.annotations = {key: value for key, value in changes["metadata"]["annotations"].items() if value}
        merged = self.spec | changes["spec"]
        self.spec = {key: value for key, value in merged.items() if value is not None}


@pytest.fixture
def api(connect):
    return connect(outage, FakeApi())


@pytest.mark.parametrize("exception", [None, KeyboardInterrupt])
def test_cordons_and_restores_node(api, fleet, exception):
    before = api.spec
    try:
        with node_cordoned(fleet, "us-east-1", NODE):
            assert api.spec["unschedulable"]
            assert f"{NODE} of us-east-1 cordoned" in journal_of(fleet).summary
            if exception:
                raise exception
    except KeyboardInterrupt:
        pass
    assert api.spec == before
    assert journal_of(fleet).read() is None


def test_heal_uncordons_from_journal(api, fleet):
    with node_cordoned(fleet, "us-east-1", NODE):
        rollbacks = journal_of(fleet).read().rollbacks
    journal_of(fleet).write("unit", "a node cordoned", rollbacks)
    api.spec["unschedulable"] = True
    api.annotations[CORDONED] = rollbacks[0].token
    assert f"us-east-1: node {NODE} uncordoned" in journal_of(fleet).heal()
    assert "unschedulable" not in api.spec


def test_preserves_existing_cordon(api, fleet):
    api.spec["unschedulable"] = True
    with pytest.raises(OutageError, match="already cordoned"), node_cordoned(fleet, "us-east-1", NODE):
        pytest.fail("the block must not run")
    assert api.spec["unschedulable"]


@pytest.mark.parametrize("change", [{"manager": "kubectl"}, {"annotations": {CORDONED: "of-another-run"}}])
def test_preserves_a_later_cordon(api, fleet, change):
    with node_cordoned(fleet, "us-east-1", NODE):
        vars(api).update(change)
    assert api.spec["unschedulable"]
