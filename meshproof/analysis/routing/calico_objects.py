"""The Calico objects that connect clusters, for the add-on that installs them and for the fix of a missing one.

The source is Calico's resource reference for IPPool, BGPPeer, BGPConfiguration and FelixConfiguration.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from itertools import count

from meshproof.analysis.kubectl import create_object, patch_object
from meshproof.analysis.routing.pools import MODES
from meshproof.analysis.routing.settings import unadvertised_services
from meshproof.model.advice import Advice, Fix, FixKind, Kubectl, NextCheck, Precondition
from meshproof.model.cidr import covers
from meshproof.model.facts import AddressPool, BgpPeering, Inventory, MeshConfiguration, MeshIdentity, Node
from meshproof.model.formatting import format_list
from meshproof.model.plan import REFLECTOR_LABEL, Plan, RegionPlan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding

Spec = dict[str, object]

REFLECTOR_ANNOTATION = "projectcalico.org/RouteReflectorClusterID"
RECOMMENDED_REFLECTORS = 2
"""The route reflectors per cluster. The loss of a sole one would withdraw all inter-region routes (NET-ROUTE-004)."""

_FIRST_CLUSTER_ID = IPv4Address("244.0.0.1")
_HOSTNAME = "kubernetes.io/hostname"


def remote_pool_spec(cidr: IPv4Network, encapsulation: str, mode: str = "always") -> Spec:
    """Return the spec of a disabled IPPool for another cluster's CIDR, with this encapsulation and without SNAT."""
    tunnel = {f"{encapsulation}Mode": MODES[mode]} if encapsulation in ("ipip", "vxlan") else {}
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
    """Return the Calico selector that matches a region's route reflectors by their label."""
    return "{} == '{}'".format(*reflector_label(region))


def speaker_selector(region: RegionPlan, speakers: Sequence[Node]) -> str:
    """Return a selector for the nodes that peer with other clusters: the planned label, or else their hostnames."""
    if region.route_reflector_selector:
        return label_selector(region)
    names = ", ".join(f"'{node.label(_HOSTNAME) or node.name}'" for node in speakers)
    return f"{_HOSTNAME} in {{{names}}}"


def reflector_cluster_id(plan: Plan, region: RegionPlan) -> str:
    """Return a region's planned route reflector cluster id, or else one that no other region gets."""
    planned = {region.cluster_id for region in plan.regions}
    candidates = (str(_FIRST_CLUSTER_ID + n) for n in count(plan.regions.index(region), len(plan.regions)))
    return region.cluster_id or next(candidate for candidate in candidates if candidate not in planned)


def create_calico_object(
    cluster: MeshIdentity | AddressPool, kind: str, name: str, spec: Spec, taken: Collection[str] = ()
) -> Kubectl:
    """Return the command that creates a Calico object in `cluster`. If `name` is taken, a number is appended to it."""
    names = (name if number == 1 else f"{name}-{number}" for number in count(1))
    metadata = {"name": next(name for name in names if name not in taken)}
    return create_object(
        cluster.region, {"apiVersion": cluster.api_version, "kind": kind, "metadata": metadata, "spec": spec}
    )


def patch_calico_object(
    cluster: MeshIdentity | AddressPool, kind: str, name: str, spec: Mapping[str, object], resource_version: str
) -> tuple[Kubectl, ...]:
    """Return the command that sets some fields of an object's spec, in the API of `cluster`; see `patch_object`."""
    resource = _resource(cluster, kind)
    return patch_object(cluster.region, resource, name, {"spec": spec}, resource_version=resource_version)


def _resource(cluster: MeshIdentity | AddressPool, kind: str) -> str:
    return f"{kind.lower()}s.{cluster.api_version.partition('/')[0]}"


def as_number_advice(
    plan: Plan, identity: MeshIdentity, configuration: MeshConfiguration, inventory: Inventory
) -> Advice:
    """Return advice for a cluster without its planned ASN: a fix if changing it is safe, otherwise what to check.

    The change is safe only if no peer can need the present ASN: a peer refuses a session with another ASN than it has
    configured (RFC 4271, 6.2).
    """
    region = plan.region(identity.region)
    planned, present = region.as_number, identity.as_number
    compare = (
        f"Compare `regions[].as_number` in the environment file with the AS that the peers of {region.name} expect"
    )
    if dependents := _dependent_peers(plan, identity, configuration):
        return NextCheck(f"{compare}. These may depend on AS {present}: {format_list(dependents)}.")
    inbound = _inbound_peerings(region, configuration)
    if not (identity.has_default_as or any(peering.as_number == planned for peering in inbound)):
        return NextCheck(f"{compare}. Nothing shows that AS {present} is wrong, and not the file.")
    spec: Spec = {"asNumber": planned}
    has_same_peers = _require_peers(identity, configuration)
    if identity.has_bgp_configuration:
        text = f"Set `asNumber: {planned}` in the BGPConfiguration default of {region.name}."
        patch = _patch_bgp_configuration(identity, spec)
        return Fix(FixKind.AS_NUMBER, text, (has_same_peers, *patch) if patch else ())
    # The object keeps the node-to-node mesh, which may be all that connects the nodes so far.
    text = f"Create the BGPConfiguration default of {region.name} with `asNumber: {planned}`"
    if plan.services_routed and _has_planned_services(region, inventory):
        spec["serviceClusterIPs"] = [{"cidr": str(region.service_cidr)}]
        text += f", and {region.service_cidr} in `serviceClusterIPs`"
    create = create_calico_object(identity, "BGPConfiguration", "default", spec)
    return Fix(FixKind.AS_NUMBER, f"{text}.", (has_same_peers, create))


def _require_peers(identity: MeshIdentity, configuration: MeshConfiguration) -> Precondition:
    """Return the precondition that a cluster still has only the observed BGPPeers: a new one can depend on its ASN."""
    names = sorted({peering.name for peering in configuration.peerings if peering.region == identity.region})
    arguments = "get", _resource(identity, "BGPPeer"), "-o", "jsonpath={.items[*].metadata.name}"
    return Precondition(Kubectl(identity.region, arguments), " ".join(names))


def _inbound_peerings(region: RegionPlan, configuration: MeshConfiguration) -> list[BgpPeering]:
    remote = (peering for peering in configuration.peerings if peering.region != region.name)
    return [peering for peering in remote if covers(region.node_cidrs, peering.peer_ip)]


def _dependent_peers(plan: Plan, identity: MeshIdentity, configuration: MeshConfiguration) -> list[str]:
    """Name the BGPPeers whose sessions may need a cluster's present ASN, and the peers that could not be examined."""
    region = plan.region(identity.region)
    expecting = [
        peering for peering in _inbound_peerings(region, configuration) if peering.as_number == identity.as_number
    ]
    own = [peering for peering in configuration.peerings if peering.region == region.name]
    foreign = [peering for peering in own if not _is_within_mesh(plan, peering, configuration)]
    names = [f"the BGPPeer {peering.name} of {peering.region}" for peering in (*foreign, *expecting)]
    if "asNumber" in identity.incomplete_fields:
        names.append("its peers with IPv6 addresses or in pods")
    unread = [other.name for other in plan.others(region.name) if not configuration.identity(other.name)]
    return [*names, *(f"the BGPPeers of {name}, which were not read" for name in unread)]


def _is_within_mesh(plan: Plan, peering: BgpPeering, configuration: MeshConfiguration) -> bool:
    """Return whether the other end of a BGPPeer is a Calico node of the mesh, and not, for example, a router."""
    if peering.peer_selector:
        return peering.as_number is None
    for other in plan.others(peering.region):
        remote = configuration.identity(other.name)
        numbers = (other.as_number, remote.as_number) if remote else ()
        if covers(other.node_cidrs, peering.peer_ip) and peering.as_number in numbers:
            return not covers(plan.region(peering.region).node_cidrs, peering.peer_ip)
    return False


def with_unadvertised_cidr(finding: Finding, plan: Plan, identity: MeshIdentity, inventory: Inventory) -> Finding:
    """Return a finding with the cause and advice for a cluster that does not advertise its service CIDR."""
    region = plan.region(identity.region)
    finding = replace(finding, advice=service_cidr_advice(plan, identity, inventory))
    if not identity.has_bgp_configuration and identity.as_number != region.as_number:
        # The missing object is one cause, which the check of the AS number reports.
        return replace(finding, cause=f"{region.name} has no BGPConfiguration", symptom_of="NET-ROUTE-001")
    return replace(finding, setting=unadvertised_services(region), correction=Correction(SetupStep.SERVICE_CIDRS))


def service_cidr_advice(plan: Plan, identity: MeshIdentity, inventory: Inventory) -> Advice:
    """Return the advice for a cluster that does not advertise its service CIDR."""
    region = plan.region(identity.region)
    cidr = region.service_cidr
    if advertised := identity.advertised_service_cidrs:
        if _has_planned_services(region, inventory):
            return NextCheck(
                f"Check whether {format_list(advertised)} in `serviceClusterIPs` of {region.name} is meant to be "
                f"{cidr}, which the environment file has, and in which the Services are."
            )
        return NextCheck(
            f"Compare `regions[].service_cidr` in the environment file with {format_list(advertised)}, which "
            f"{identity.region} advertises instead."
        )
    if identity.as_number != region.as_number:
        return NextCheck(f"See the AS number of {region.name} first (NET-ROUTE-001): one BGPConfiguration has both.")
    if not _has_planned_services(region, inventory):
        return NextCheck(
            f"Compare `regions[].service_cidr` in the environment file with the Services of {identity.region}."
        )
    spec: Spec = {"serviceClusterIPs": [{"cidr": str(cidr)}]}
    commands: tuple[Kubectl, ...] = ()
    if not identity.has_bgp_configuration:
        commands = (create_calico_object(identity, "BGPConfiguration", "default", spec),)
    elif "serviceClusterIPs" not in identity.incomplete_fields:
        commands = _patch_bgp_configuration(identity, spec)
    text = f"Add {cidr} to `serviceClusterIPs` in the BGPConfiguration default of {identity.region}."
    return Fix(FixKind.SERVICE_CIDR, text, commands)


def _has_planned_services(region: RegionPlan, inventory: Inventory) -> bool:
    """Return whether a cluster has ClusterIPs, and all are within the service CIDR of the environment file."""
    services = (service for service in inventory.services if service.region == region.name)
    addresses = [service.cluster_ip for service in services if service.cluster_ip]
    return bool(addresses) and all(address in region.service_cidr for address in addresses)


def tunnel_sources_advice(identity: MeshIdentity, missing: Sequence[IPv4Network]) -> Advice:
    """Return the fix that appends the `missing` subnets to Felix's `externalNodesList`, so it accepts their tunnels."""
    listed = format_list(missing, limit=len(missing))
    if variable := identity.tunnel_sources_variable:
        return NextCheck(
            f"Find out why calico-node in {identity.region} has {variable} without {listed}. That variable overrides "
            "`externalNodesList`."
        )
    text = f"Add {listed} to `externalNodesList` in FelixConfiguration/default of {identity.region}."
    if not identity.felix_resource_version:
        text += " If that object is missing, restore it with all its settings."
    if "externalNodesList" in identity.incomplete_fields:
        return Fix(FixKind.TUNNEL_SOURCES, text)
    spec = {"externalNodesList": [str(cidr) for cidr in (*identity.accepted_tunnel_sources, *missing)]}
    commands = patch_calico_object(identity, "FelixConfiguration", "default", spec, identity.felix_resource_version)
    return Fix(FixKind.TUNNEL_SOURCES, text, commands)


def _patch_bgp_configuration(identity: MeshIdentity, spec: Spec) -> tuple[Kubectl, ...]:
    return patch_calico_object(identity, "BGPConfiguration", "default", spec, identity.bgp_resource_version)
