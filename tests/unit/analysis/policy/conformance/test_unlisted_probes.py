"""A test pod counts as listed with the pods of its role, unless its probe shows that it is not."""

import json
from dataclasses import replace

import pytest

from meshproof.analysis.policy.conformance.observed import ObservedFlow
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.model.cni import Cni
from meshproof.model.facts import PolicyObject
from meshproof.model.plan import DATABASE
from tests.topologies import vary
from tests.unit.analysis.policy.conformance import policy_world as world

SOURCE, TARGET = world.role(world.WEST), world.role(world.EAST)
LISTED = f"{world.address(world.WEST, 50)}/32"


def network_set():
    labels = dict(world.INTENT.labels(DATABASE, world.WEST))
    listing = world.policy_object(world.EAST, {"nets": [LISTED]}, "west", "GlobalNetworkSet")
    document = json.loads(listing.document) | {"metadata": {"name": "west", "labels": labels}}
    return world.PLAN, (world.policy_object(world.EAST), replace(listing, document=json.dumps(document)))


def ip_block():
    document = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "database", "namespace": world.PROBES},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": LISTED}}]}]},
    }
    policy = PolicyObject(
        world.EAST, "NetworkPolicy", document["apiVersion"], world.PROBES, "database", json.dumps(document)
    )
    return vary(world.PLAN, cni=Cni.NATIVE), (policy,)


@pytest.mark.parametrize("listing", [network_set, ip_block])
@pytest.mark.parametrize(("probe", "allowed"), [(world.passed, True), (world.blocked, False)])
def test_either_result_of_an_unlisted_test_pod_is_predicted(listing, probe, allowed):
    plan, objects = listing()
    predictor = PolicyPredictor(plan, replace(world.policies(), objects=objects, remotes=()), world.PARTICIPANTS)
    flow = ObservedFlow(world.PARTICIPANTS[SOURCE], world.PARTICIPANTS[TARGET], probe(SOURCE, TARGET, world.SQL))
    assert predictor.decide(flow).allowed is allowed
