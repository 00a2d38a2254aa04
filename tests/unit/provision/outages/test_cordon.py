"""A node that is cordoned is written down first and takes pods again, whatever happens."""

import pytest

from provision.outages import OutageError
from provision.outages import cordon as outage
from provision.outages.cordon import node_cordoned
from provision.outages.journal import journal_of

NODE = "us-east-1-node-4"


class Api:
    """A cluster with one node."""

    def __init__(self):
        self.spec = {"podCIDR": "192.168.0.0/24"}

    def get(self, path, **parameters):
        assert (path, parameters) == ("/api/v1/nodes", {"fieldSelector": f"metadata.name={NODE}"})
        return {"items": [{"spec": self.spec}]}

    def patch(self, path, changes):
        assert path == f"/api/v1/nodes/{NODE}"
        merged = self.spec | changes["spec"]
        self.spec = {key: value for key, value in merged.items() if value is not None}


@pytest.fixture
def api(connect):
    return connect(outage, Api())


@pytest.mark.parametrize("ending", [None, KeyboardInterrupt])
def test_it_gets_no_pods_for_a_while_and_is_then_as_it_was(api, fleet, ending):
    before = api.spec
    try:
        with node_cordoned(fleet, "us-east-1", NODE):
            assert api.spec["unschedulable"]
            assert f"{NODE} of us-east-1 cordoned" in journal_of(fleet).summary
            if ending:
                raise ending
    except KeyboardInterrupt:
        pass
    assert api.spec == before
    assert journal_of(fleet).read() is None


def test_one_that_a_dead_process_left_cordoned_is_uncordoned_from_its_journal(api, fleet):
    with node_cordoned(fleet, "us-east-1", NODE):
        remedies = journal_of(fleet).read().remedies
    journal_of(fleet).write("unit", "a node cordoned", remedies)
    api.spec["unschedulable"] = True
    assert f"us-east-1: node {NODE} uncordoned" in journal_of(fleet).heal()
    assert "unschedulable" not in api.spec


def test_one_that_somebody_else_has_cordoned_stays_so(api, fleet):
    api.spec["unschedulable"] = True
    with pytest.raises(OutageError, match="so already"), node_cordoned(fleet, "us-east-1", NODE):
        pytest.fail("it is somebody else's")
    assert api.spec["unschedulable"]
