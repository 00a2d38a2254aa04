"""A lab topology, its initial objects and their parsed Calico resources."""

import pytest

from meshproof.lab.calico.resources import (
    CalicoCluster,
    read_all,
    read_bgp_configuration,
    read_bgp_peer,
    read_block_affinity,
    read_felix_configuration,
    read_node,
    read_pool,
)
from meshproof.lab.kubeadm import workloads
from meshproof.lab.topology import LabTopology, aws_calico


@pytest.fixture(scope="session")
def lab() -> LabTopology:
    return aws_calico("unit", nodes=4)


@pytest.fixture(scope="session")
def seeded(lab):
    """The initial objects by region."""
    return {region.name: workloads.objects(lab, region, []) for region in lab.regions}


@pytest.fixture(scope="session")
def clusters(seeded) -> dict[str, CalicoCluster]:
    return {region: calico_cluster(objects) for region, objects in seeded.items()}


@pytest.fixture
def all_nodes(clusters):
    return [node for cluster in clusters.values() for node in cluster.nodes]


def calico_cluster(objects) -> CalicoCluster:
    def of_kind(kind):
        return [obj for obj in objects if obj["kind"] == kind]

    def reraise(error):
        raise error

    return CalicoCluster(
        nodes=read_all(read_node, of_kind("Node"), reraise),
        pools=read_all(read_pool, of_kind("IPPool"), reraise),
        bgp=read_bgp_configuration(of_kind("BGPConfiguration")[0]),
        peers=read_all(read_bgp_peer, of_kind("BGPPeer"), reraise),
        blocks=read_all(read_block_affinity, of_kind("BlockAffinity"), reraise),
        felix=read_felix_configuration(of_kind("FelixConfiguration")[0]),
    )
