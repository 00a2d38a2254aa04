"""Faults on any CNI (MESH-CP): a second plugin, a stuck rollout, forwarding that needs the control plane."""

from collections.abc import Iterator

from meshproof.lab.admin import CNI_AGENTS
from meshproof.lab.calico.control_plane import TYPHA_HEALTH_PORT
from meshproof.lab.topology import LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from tests.trials.faults.model import Fault
from tests.trials.faults.steps.node import FillEndpointMap, add_link, stop_forwarding, while_down
from tests.trials.faults.steps.objects import all_of, field_equals, set_container_fields


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield CNI faults: a second CNI plugin, a stuck rollout, and failures that show during a control plane outage.

    All are in the last region, because the checks stop that region's mesh control plane. A fault on a single node is
    on the region's last node.
    """
    region = lab.regions[-1]
    node = region.nodes[-1]
    yield Fault(
        name="second-plugin",
        summary=f"{node.name} has the VXLAN device of a second CNI plugin, Flannel",
        layer=Layer.CONTROL,
        requirement="MESH-CP-017",
        steps=(add_link(node, "flannel.1", "type vxlan id 1 dev eth0 dstport 8471"),),
    )
    agents = CNI_AGENTS[lab.cni]
    yield Fault(
        name="stuck-cni-rollout",
        summary=f"a rollout of the CNI's agents in {region.name} stops at its first pod, which never becomes Ready",
        layer=Layer.AVAILABILITY,
        requirement="MESH-CP-001",
        steps=(set_container_fields(region.name, agents, readinessProbe={"exec": {"command": ["false"]}}),),
        confirm=all_of(
            field_equals(region.name, agents, ("status", "updatedNumberScheduled"), 1),
            field_equals(region.name, agents, ("status", "numberUnavailable"), 1),
        ),
    )
    # Typha runs on that node. Security groups drop its health port between nodes, and a timeout is not a refusal.
    servers, port = ((node,), TYPHA_HEALTH_PORT) if lab.cni is Cni.CALICO_BGP else (region.nodes, region.kvstore_port)
    yield Fault(
        name="traffic-depends-on-the-control-plane",
        summary=f"a script on {node.name} stops forwarding while its cluster's mesh control plane is down",
        layer=Layer.SERVICE,
        requirement="MESH-CP-010",
        steps=(while_down(node, servers, port, stop_forwarding),),
        follows=frozenset({"MESH-CP-011"}),
    )
    if lab.cni is Cni.CALICO_BGP:
        yield Fault(
            name="endpoint-map-full-after-outage",
            summary=f"the endpoint map of {node.name} is full, so a pod created during an outage stays unreachable",
            layer=Layer.FIB,
            requirement="MESH-CP-011",
            steps=(FillEndpointMap(node),),
            follows=frozenset({"NET-POD-010"}),
        )
