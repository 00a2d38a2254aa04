"""The steps of the set-up in the cloud's network, each left out in one region."""

from collections.abc import Iterator

from meshproof.lab.topology import AZURE, LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.facts import SecurityRule
from meshproof.model.setup import SetupStep
from tests.trials.faults.model import Fault, Step
from tests.trials.faults.steps.calico import restart_sessions
from tests.trials.faults.steps.cloud import ChangeVpcRoute, SetLinkDown, add_rule, edit_security_group, with_sources
from tests.trials.faults.steps.setup import left_out
from tests.trials.faults.steps.tunnel import tunnel_of


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the set-up of the cloud network, all between the first and the last region."""
    return _natively_routed(lab) if lab.cni is Cni.NATIVE else _tunnelled(lab)


def _natively_routed(lab: LabTopology) -> Iterator[Fault]:
    first, _, third = lab.regions
    unrouted = ChangeVpcRoute(first, str(third.plan.pod_cidr), None)
    yield left_out("pod-routes", SetupStep.POD_ROUTES, (unrouted,), f"{third.plan.pod_cidr} to {third.name}")
    closed = edit_security_group(lab, third, with_sources("pods", str(third.plan.pod_cidr)))
    yield left_out("pod-firewall", SetupStep.POD_FIREWALL, (closed,), f"allow all traffic .* to {third.plan.pod_cidr}")


def _tunnelled(lab: LabTopology) -> Iterator[Fault]:
    first, _, third = lab.regions
    sessions = restart_sessions(first, third) if lab.cni is Cni.CALICO_BGP else ()
    pair = f"Check the peering of {first.name} with {third.name}"
    yield left_out("peering", SetupStep.PEERINGS, (SetLinkDown(first, third.name), *sessions), pair)
    unrouted = ChangeVpcRoute(first, str(third.plan.network), None)
    yield left_out("peering-route", SetupStep.PEERINGS, (unrouted, *sessions), pair)

    tunnel = tunnel_of(lab)
    traffic = f"UDP {tunnel.port}" if tunnel.port else f"IP protocol {tunnel.protocol}"
    yield left_out("tunnel-firewall", SetupStep.TUNNEL_FIREWALL, (_close_tunnel(lab, third),), f"allow {traffic} from")


def _close_tunnel(lab: LabTopology, region: LabRegion) -> Step:
    """Azure needs a deny rule, because an NSG allows peered networks by default."""
    if lab.cloud != AZURE:
        return edit_security_group(lab, region, with_sources("ipip", str(region.plan.node_cidr)))
    tunnel = tunnel_of(lab)
    remote = tuple(other.plan.node_cidr for other in lab.regions if other is not region)
    ports = (tunnel.port, tunnel.port) if tunnel.port else None
    return add_rule(lab, region, SecurityRule("Deny", False, tunnel.protocol, remote, ports, priority=400))
