"""The Calico objects that connect clusters, for the add-on that installs them and for the remedy of a missing one.

The source is Calico's resource reference for IPPool, BGPPeer, BGPConfiguration and FelixConfiguration.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from itertools import count

from meshproof.analysis.kubectl import create_object, patch_object
from meshproof.model.cidr import covers
from meshproof.model.facts import AddressPool, BgpPeering, MeshIdentity, Node
from meshproof.model.plan import REFLECTOR_LABEL, Plan, RegionPlan
from meshproof.model.setup import Correction, Kubectl, SetupStep

Spec = dict[str, object]

REFLECTOR_ANNOTATION = "projectcalico.org/RouteReflectorClusterID"
RECOMMENDED_REFLECTORS = 2
"""Per cluster. The loss of a sole reflector would withdraw all inter-region routes (NET-ROUTE-004)."""

_FIRST_CLUSTER_ID = IPv4Address("244.0.0.1")
_HOSTNAME = "kubernetes.io/hostname"
_MODES = {"always": "Always", "cross-subnet": "CrossSubnet"}


def remote_pool_spec(cidr: IPv4Network, encapsulation: str, mode: str = "always") -> Spec:
    """Return the spec of the IPPool for another cluster's CIDR. The arguments are those of `AddressPool`."""
    tunnel = {f"{encapsulation}Mode": _MODES[mode]} if encapsulation in ("ipip", "vxlan") else {}
    return {"cidr": str(cidr), "ipipMode": "Never", **tunnel, "natOutgoing": False, "disabled": True}


def local_peer_spec(reflectors: str) -> Spec:
    """Return the spec of the BGPPeer that connects every node to the nodes of a selector."""
    return {"nodeSelector": "all()", "peerSelector": reflectors}


def remote_peer_spec(speakers: str, address: IPv4Address | None, remote: RegionPlan) -> Spec:
    """Return the spec of the BGPPeer that connects the nodes of a selector to one node of another cluster."""
    return {"nodeSelector": speakers, "peerIP": str(address), "asNumber": remote.as_number, "keepOriginalNextHop": True}


def reflector_label(region: RegionPlan) -> tuple[str, str]:
    """Return the key and the value of the label of a region's route reflectors."""
    key, _, value = (region.route_reflector_selector or REFLECTOR_LABEL).partition("=")
    return key, value or "true"


def label_selector(region: RegionPlan) -> str:
    """Return Calico's selector for `reflector_label`."""
    return "{} == '{}'".format(*reflector_label(region))


def speaker_selector(region: RegionPlan, speakers: Sequence[Node]) -> str:
    """Return a selector for the nodes that peer with other clusters: the planned label, or else their hostnames."""
    if region.route_reflector_selector:
        return label_selector(region)
    names = ", ".join(f"'{node.label(_HOSTNAME) or node.name}'" for node in speakers)
    return f"{_HOSTNAME} in {{{names}}}"


def reflector_cluster_id(plan: Plan, region: RegionPlan) -> str:
    """Return a region's planned route reflector cluster id, or else one that no other region gets."""
    planned = {each.cluster_id for each in plan.regions}
    candidates = (str(_FIRST_CLUSTER_ID + n) for n in count(plan.regions.index(region), len(plan.regions)))
    return region.cluster_id or next(each for each in candidates if each not in planned)


def create_calico_object(
    cluster: MeshIdentity | AddressPool, kind: str, name: str, spec: Spec, taken: Collection[str] = ()
) -> Kubectl:
    """Return the command that creates an object in the API of `cluster`. A name among `taken` gets a number."""
    names = (name if number == 1 else f"{name}-{number}" for number in count(1))
    metadata = {"name": next(each for each in names if each not in taken)}
    return create_object(
        cluster.region, {"apiVersion": cluster.api_version, "kind": kind, "metadata": metadata, "spec": spec}
    )


def patch_calico_object(
    cluster: MeshIdentity | AddressPool, kind: str, name: str, spec: Mapping[str, object]
) -> Kubectl:
    """Return the command that sets some fields of an object's spec, in the API of `cluster`."""
    group = cluster.api_version.partition("/")[0]
    return patch_object(cluster.region, f"{kind.lower()}s.{group}", name, {"spec": spec})


def correct_as_number(plan: Plan, identity: MeshIdentity, peerings: Iterable[BgpPeering]) -> Correction:
    """Return the correction of a cluster without its planned ASN. No command ends sessions that use the present one."""
    region = plan.region(identity.region)
    inbound = (each for each in peerings if each.region != region.name and covers(region.node_cidrs, each.peer_ip))
    if any(each.as_number == identity.as_number for each in inbound):
        return Correction(SetupStep.AS_NUMBERS)
    spec: Spec = {"asNumber": region.as_number}
    return Correction(SetupStep.AS_NUMBERS, (_configure_bgp(plan, identity, spec),))


def correct_service_cidrs(plan: Plan, identity: MeshIdentity) -> Correction:
    """Return the correction of a cluster that does not advertise its service CIDR. It keeps the other CIDRs."""
    if "serviceClusterIPs" in identity.incomplete_fields:
        return Correction(SetupStep.SERVICE_CIDRS)
    cidrs = (*identity.advertised_service_cidrs, plan.region(identity.region).service_cidr)
    spec: Spec = {"serviceClusterIPs": [{"cidr": str(each)} for each in cidrs]}
    return Correction(SetupStep.SERVICE_CIDRS, (_configure_bgp(plan, identity, spec),))


def correct_tunnel_sources(identity: MeshIdentity, missing: Iterable[IPv4Network]) -> Correction:
    """Return the correction of a cluster whose Felix drops tunnel packets from some subnets. It keeps the others."""
    if "externalNodesList" in identity.incomplete_fields:
        return Correction(SetupStep.TUNNEL_FIREWALL)
    spec = {"externalNodesList": [str(cidr) for cidr in (*identity.accepted_tunnel_sources, *missing)]}
    return Correction(
        SetupStep.TUNNEL_FIREWALL, (patch_calico_object(identity, "FelixConfiguration", "default", spec),)
    )


def _configure_bgp(plan: Plan, identity: MeshIdentity, spec: Spec) -> Kubectl:
    """A missing BGPConfiguration is created whole, so that two corrections of it do not conflict.

    It keeps the node-to-node mesh, which may be all that connects the nodes so far.
    """
    if identity.has_bgp_configuration:
        return patch_calico_object(identity, "BGPConfiguration", "default", spec)
    region = plan.region(identity.region)
    advertised = [{"cidr": str(region.service_cidr)}] if plan.services_routed else []
    whole: Spec = {"asNumber": region.as_number, "serviceClusterIPs": advertised}
    return create_calico_object(identity, "BGPConfiguration", "default", whole)
