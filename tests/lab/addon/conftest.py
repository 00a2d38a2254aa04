"""A Calico lab with the add-on's policy and two route reflectors. The third node of a cluster is their client."""

import pytest

from meshproof.provision.lab_options import AWS_CALICO, PolicyPeers
from tests.shared_lab import LabSpec


@pytest.fixture(scope="module")
def lab(shared_lab):
    return shared_lab.get(LabSpec(AWS_CALICO, regions=2, nodes=3, database=True, policy_peers=PolicyPeers.NETWORK_SETS))
