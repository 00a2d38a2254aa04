"""BGP peerings as evidence for a region that the environment file lacks."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.judge.diagnosis.changed_regions import AddedRegions, MeshExtent
from meshproof.model.facts import Addressing, BgpPeering, MeshConfiguration, MeshIdentity
from tests.topologies import aws_calico

PLAN = aws_calico("unit").plan
REGIONS = [region.name for region in PLAN.regions]
PEER, CIDR = IPv4Address("192.0.2.1"), IPv4Network("198.18.0.0/16")


def added(peered=REGIONS, as_number=64999, peer_ip=PEER, accepted=CIDR):
    identities = tuple(MeshIdentity(region, accepted_tunnel_sources=(accepted,)) for region in REGIONS)
    peerings = tuple(BgpPeering(region, "new", peer_ip=peer_ip, as_number=as_number) for region in peered)
    configuration = MeshConfiguration(identities, peerings=peerings)
    return MeshExtent(PLAN, (), None, configuration, Addressing((), ()), None, None).added()


def test_unplanned_peer_of_every_cluster_is_an_added_region():
    evidence = "every cluster is configured to connect to AS 64999 at 192.0.2.1"
    assert added() == AddedRegions(evidence, frozenset({CIDR}), has_members=False)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"peered": REGIONS[1:]}, id="one cluster is not peered"),
        pytest.param({"as_number": None}, id="no AS number"),
        pytest.param({"peer_ip": None}, id="no address"),
        pytest.param({"peer_ip": PLAN.regions[0].node_cidr[4]}, id="a planned node"),
        pytest.param({"accepted": PLAN.regions[0].pod_cidr}, id="no unplanned CIDR"),
    ],
)
def test_other_peerings_are_no_evidence(change):
    assert added(**change) is None
