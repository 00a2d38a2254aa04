"""Test the initial policy of a Calico lab."""

import pytest

from meshproof.analysis.routing.calico_objects import RECOMMENDED_REFLECTORS
from meshproof.lab.calico.policy.objects import read_network_set, read_policy
from meshproof.lab.calico.policy.seed import isolation_policy, objects
from meshproof.lab.topology import aws_calico, azure_cilium
from meshproof.provision.lab_options import PolicyPeers

LAB = aws_calico("lab")
EAST, OHIO, WEST = LAB.regions


def test_policy_selects_database_pods_of_its_region():
    policy = read_policy(isolation_policy(LAB, EAST))
    assert policy.selects({"app": "cockroachdb", "geography": EAST.name})
    assert not policy.selects({"app": "cockroachdb", "geography": OHIO.name})
    assert not policy.selects({"app": "cockroachdb"})


def test_network_sets_come_with_the_design_of_the_addon():
    lab = aws_calico("lab", nodes=3, policy_peers=PolicyPeers.NETWORK_SETS)
    _tier, *sets, policy = objects(lab, lab.regions[0])
    labels = [read_network_set(manifest).labels for manifest in sets]
    assert [label["geography"] for label in labels if label["app"] == "cockroachdb"] == [OHIO.name, WEST.name]
    for namespace, selected in {EAST.name: True, "meshproof": False}.items():
        assert read_policy(policy).selects({"app": "cockroachdb", "projectcalico.org/namespace": namespace}) is selected
    assert ({len(region.reflectors) for region in lab.regions}, lab.plan.waivers) == ({RECOMMENDED_REFLECTORS}, ())


def test_network_sets_require_calico():
    with pytest.raises(ValueError, match="network sets"):
        azure_cilium("lab", policy_peers=PolicyPeers.NETWORK_SETS)
