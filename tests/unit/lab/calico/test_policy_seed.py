"""Test the initial policy of a Calico lab."""

import pytest

from meshproof.lab.calico.policy.objects import read_network_set, read_policy
from meshproof.lab.calico.policy.seed import isolation_policy, objects
from meshproof.lab.topology import aws_calico, azure_cilium
from meshproof.provision.lab_options import PolicyPeers

LAB = aws_calico("lab")
EAST, OHIO, _ = LAB.regions


def test_policy_selects_database_pods_of_its_region():
    policy = read_policy(isolation_policy(LAB, EAST))
    assert policy.selects({"app": "cockroachdb", "geography": EAST.name})
    assert not policy.selects({"app": "cockroachdb", "geography": OHIO.name})
    assert not policy.selects({"app": "cockroachdb"})


def test_network_sets_cover_remote_pod_cidrs():
    lab = aws_calico("lab", policy_peers=PolicyPeers.NETWORK_SETS)
    sets = [read_network_set(obj) for obj in objects(lab, lab.regions[0]) if obj["kind"] == "GlobalNetworkSet"]
    assert [(network_set.labels["geography"], network_set.nets) for network_set in sets] == [
        (region.name, (region.plan.pod_cidr,)) for region in lab.regions[1:]
    ]
    assert all(network_set.labels["app"] == "cockroachdb" for network_set in sets)


def test_network_sets_require_calico():
    with pytest.raises(ValueError, match="network sets"):
        azure_cilium("lab", policy_peers=PolicyPeers.NETWORK_SETS)
