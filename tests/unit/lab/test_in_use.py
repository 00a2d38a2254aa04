"""The schedule of random events, and the objects of a lab in use."""

from itertools import islice, takewhile

import pytest

from meshproof.lab.admin import FaultError
from meshproof.lab.in_use.events import INTERVAL_S, RestartApiServer, schedule
from meshproof.lab.in_use.tenants import objects, require_simulated_cni
from meshproof.lab.kubeadm import workloads
from meshproof.lab.topology import TOPOLOGIES


@pytest.fixture(params=["aws-calico", "azure-cilium"])
def topology(request):
    return TOPOLOGIES[request.param]("in-use")


def first_events(topology, seed):
    return list(islice(schedule(topology, seed), 100))


def test_seed_determines_the_events(topology):
    assert first_events(topology, "1") == first_events(topology, "1") != first_events(topology, "2")


@pytest.mark.parametrize("seed", "123")
def test_first_round_has_every_action(topology, seed):
    events = first_events(topology, seed)
    actions = [event.action for event in events]
    first_round = takewhile(lambda event: event.at <= 7 * max(INTERVAL_S), events)

    assert events == sorted(events, key=lambda event: event.at)
    assert {event.action for event in first_round} == set(actions)
    assert actions.count(RestartApiServer()) == 1


def test_removal_deletes_no_object_of_the_still_lab(topology):
    def names(items):
        return {(item["kind"], item["metadata"].get("namespace"), item["metadata"]["name"]) for item in items}

    region = topology.regions[0]
    assert not names(objects(topology, region)) & names(workloads.objects(topology, region, secrets=[]))


def test_rejects_native_routing():
    with pytest.raises(FaultError, match="start lab:aws-calico or lab:azure-cilium"):
        require_simulated_cni(TOPOLOGIES["kubeadm"]("native"))
