"""Lab topologies match the published environments and scale without address overlaps."""

from ipaddress import IPv4Address, IPv4Network
from itertools import combinations

import pytest

from meshproof.lab.topology import MAX_NODES, TOPOLOGIES, azure_cilium, topology_from_spec, vtep_mac
from meshproof.model.cni import Cni
from meshproof.provision.lab_options import MESH_PROFILES


def test_azure_cilium_matches_published_addresses():
    topology = azure_cilium("x", nodes=3)
    assert [(r.name, str(r.plan.network), str(r.plan.pod_cidr), r.plan.cluster_name) for r in topology.regions] == [
        ("eastus", "10.1.0.0/16", "10.10.0.0/16", "crdb-cilium-eastus"),
        ("westus", "10.2.0.0/16", "10.11.0.0/16", "crdb-cilium-westus"),
        ("northeurope", "10.3.0.0/16", "10.12.0.0/16", "crdb-cilium-northeurope"),
    ]
    assert [(n.name, n.alias, str(n.address), str(n.block)) for n in topology.regions[1].nodes] == [
        ("crdb-westus-node1", "node-1", "10.2.1.4", "10.11.0.0/24"),
        ("crdb-westus-node2", "node-2", "10.2.1.5", "10.11.1.0/24"),
        ("crdb-westus-node3", "node-3", "10.2.1.6", "10.11.2.0/24"),
    ]
    assert {str(r.plan.dns_address) for r in topology.regions} == {"10.43.0.10"}
    assert [node.is_control_plane for node in topology.regions[1].nodes] == [True, False, False]
    assert not any(node.is_reflector for node in topology.nodes)


def test_profile_cni_and_service_routing():
    plans = {name: build("x").plan for name, build in TOPOLOGIES.items()}
    assert {name: (plan.cni, plan.services_routed) for name, plan in plans.items()} == {
        "aws-calico": (Cni.CALICO_BGP, True),
        "azure-cilium": (Cni.CILIUM_CLUSTERMESH, False),
        "kubeadm": (Cni.NATIVE, True),
        "kubeadm-operator": (Cni.NATIVE, True),
    }


@pytest.mark.parametrize("profile", MESH_PROFILES)
def test_largest_lab_has_no_cidr_overlap(profile):
    topology = TOPOLOGIES[profile]("x", regions=8, nodes=MAX_NODES)
    plans = [region.plan for region in topology.regions]
    cidrs = [network for plan in plans for network in (plan.network, plan.pod_cidr)]
    cidrs += sorted({plan.service_cidr for plan in plans})
    assert not [pair for pair in combinations(cidrs, 2) if pair[0].overlaps(pair[1])]
    assert len({node.address for node in topology.nodes}) == len({node.block for node in topology.nodes}) == 64
    assert len({node.tunnel_mac for node in topology.nodes}) == 64
    for region in topology.regions:
        assert all(node.address in region.plan.node_cidr for node in region.nodes)
        assert all(node.block.subnet_of(region.plan.pod_cidr) for node in region.nodes)


@pytest.mark.parametrize("profile", TOPOLOGIES)
def test_spec_round_trip(profile):
    topology = TOPOLOGIES[profile]("x", regions=4, nodes=2, pods=0)
    assert topology_from_spec(topology.to_spec()) == topology


@pytest.mark.parametrize(
    ("size", "message"),
    [
        ({"regions": 1}, "2 to 8 regions"),
        ({"nodes": 9}, "2 to 8 nodes"),
        ({"pods": 51}, "0 to 50 sample pods"),
    ],
)
def test_rejects_invalid_options(size, message):
    with pytest.raises(ValueError, match=message):
        azure_cilium("x", **size)


def test_vtep_mac_is_derived_from_node_address():
    assert vtep_mac(IPv4Address("10.2.1.5")) == "66:c1:0a:02:01:05"
    assert azure_cilium("x").regions[1].nodes[1].tunnel_mac == "66:c1:0a:02:01:05"
    assert IPv4Network("10.11.1.0/24")[1] == azure_cilium("x").regions[1].nodes[1].tunnel_address


def test_k3s_requirements_do_not_apply_to_the_azure_lab():
    assert not azure_cilium("x").plan.has_embedded_etcd
