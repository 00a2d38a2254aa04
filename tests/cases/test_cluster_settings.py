"""A setting that must agree between clusters is a fault before any agent restarts, at every tier."""

from dataclasses import replace

import pytest

from meshproof.model.facts import Components, MeshConfiguration
from meshproof.probes.observers.calico.components import with_vxlan_settings
from meshproof.probes.observers.cilium.components import configured_datapath
from meshproof.probes.observers.cilium.configuration import read_identity
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.suites.mtu import test_path_mtu
from meshproof.suites.routing import test_cluster_id
from tests.unit.analysis.cilium_world import perfect_cilium
from tests.unit.analysis.world import healthy_world


def violations(world, configure):
    """Return what NET-MTU-006 observes, which must not depend on whether the nodes' interfaces were read."""
    configured = tuple(map(configure, world.components.datapaths))
    default, higher = (
        test_path_mtu.test_encapsulation_is_consistent(
            world.plan, world.inventory, world.addressing, components
        ).violations
        for components in (
            Components((), configured, configured_only=True),
            replace(world.components, configured=configured),
        )
    )
    assert default == higher
    return [finding.observed for finding in default]


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"tunnel-port": "8472"}, []),
        ({"tunnel-port": "4789"}, ["UDP port 4789"]),
        ({"enable-wireguard": "true"}, ["encryption wireguard"]),
        ({"enable-ipsec": "true"}, ["encryption ipsec"]),
    ],
)
def test_cilium(config, expected):
    def configure(node):
        return configured_datapath(AgentPod(node.region, node.node, {}), config if node.region == "westus" else {})

    assert violations(perfect_cilium(), configure) == expected


@pytest.mark.parametrize(
    ("specs", "variables", "expected"),
    [
        ({"default": {"vxlanPort": 4789, "vxlanVNI": 4096}}, [], []),
        ({"default": {"vxlanPort": 8472}}, [], ["UDP port 8472"]),
        ({"default": {"vxlanVNI": 1}}, [], ["VNI 1"]),
        ({"node.us-west-1-node-1": {"vxlanVNI": 1}}, [], ["VNI 1"]),
        ({"default": {"vxlanVNI": 1}}, [{"name": "FELIX_VXLANVNI", "value": "4096"}], []),
    ],
)
def test_calico(specs, variables, expected):
    def configure(node):
        pod = {"spec": {"containers": [{"env": variables}]}}
        return with_vxlan_settings(node, specs if node.region == "us-west-1" else {}, pod)

    assert violations(healthy_world(nodes=2), configure) == expected


@pytest.mark.parametrize(("limit", "expected"), [("255", []), ("511", ["cluster westus"])])
def test_the_limit_of_connected_clusters(limit, expected):
    def identity(region):
        config = {"cluster-id": str(region.cluster_id), "cluster-name": region.cluster_name}
        return read_identity(region.name, config | {"max-connected-clusters": limit if region.name == "westus" else ""})

    plan = perfect_cilium().plan
    configuration = MeshConfiguration(tuple(map(identity, plan.regions)))
    verdict = test_cluster_id.test_cluster_identifiers_are_unique(plan, perfect_cilium().inventory, configuration)
    assert [violation.subject for violation in verdict.violations] == expected
