"""MTU and encapsulation faults on Calico (NET-MTU)."""

from collections.abc import Iterator

from meshproof.lab.admin import node_location
from meshproof.lab.calico.birdconfig import IPIP_DEVICE
from meshproof.lab.calico.resources import IPIP_MTU
from meshproof.lab.topology import UNDERLAY_MTU, LabRegion, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.model import Confirm, Fault, Patch
from tests.trials.faults.mtu import path_mtu
from tests.trials.faults.mtu.path_mtu import LOW_MTU, LOW_TUNNEL_MTU, set_mtu
from tests.trials.faults.steps.calico import FELIX_CONFIGURATION, LOCAL_POOL
from tests.trials.faults.steps.node import prints


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the MTU and encapsulation faults of a Calico lab."""
    first, second, third = lab.regions
    lowered = [set_mtu(node_location(node), IPIP_DEVICE, LOW_TUNNEL_MTU, IPIP_MTU) for node in first.nodes]
    yield path_mtu.tunnel_mtu_too_small(first, lowered)
    yield path_mtu.pod_mtu_too_large(third, *_configure_mtu(third, UNDERLAY_MTU))
    yield path_mtu.pod_mtu_unequal(second, *_configure_mtu(second, LOW_MTU))
    yield Fault(
        name="encapsulation-modes-differ",
        # The Calico API rejects a pool with both modes; writing the custom resource bypasses that validation.
        summary=f"the pool of {second.name} enables IP-in-IP and VXLAN; the other clusters use only IP-in-IP",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-006",
        steps=(Patch(second.name, LOCAL_POOL, {"spec": {"vxlanMode": "Always"}}),),
    )


def _configure_mtu(region: LabRegion, mtu: int) -> tuple[Patch, Confirm]:
    applied = prints(node_location(region.nodes[-1]), ("ip", "link", "show", IPIP_DEVICE), f" mtu {mtu} ")
    return Patch(region.name, FELIX_CONFIGURATION, {"spec": {"ipipMTU": mtu}}), applied
