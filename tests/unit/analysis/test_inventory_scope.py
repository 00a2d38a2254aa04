"""Which hostNetwork pods of other teams stay in the inventory."""

import pytest

from meshproof.analysis.scope import restrict_inventory
from meshproof.model.facts import Inventory
from meshproof.probes.observers.inventory import read_pod
from tests.topologies import aws_calico


@pytest.mark.parametrize(
    ("name", "port", "kept"), [("node-exporter-1", 9100, 0), ("kube-flannel-ds-1", 9100, 1), ("store-1", 2379, 0)]
)
def test_only_a_pod_that_can_interfere_with_its_node_is_stored(name, port, kept):
    plan = aws_calico("unit").plan
    region = plan.regions[0]
    pod = {
        "metadata": {"namespace": "team", "name": name},
        "spec": {"nodeName": "node-1", "hostNetwork": True, "containers": [{"ports": [{"hostPort": port}]}]},
        "status": {"podIP": str(region.node_cidr[10])},
    }
    inventory = restrict_inventory(Inventory(nodes=(), pods=(read_pod(region.name, pod),), services=()), plan)
    assert (len(inventory.pods), inventory.other_pods) == (kept, ())
