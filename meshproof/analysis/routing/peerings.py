"""Work out the route reflectors and BGPPeers that a mesh lacks, so that they fit those that it has."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from meshproof.analysis.routing.bgp import peer_covers, selects
from meshproof.analysis.routing.calico_objects import (
    RECOMMENDED_REFLECTORS,
    REFLECTOR_ANNOTATION,
    Spec,
    as_number_advice,
    create_calico_object,
    local_peer_spec,
    patch_calico_object,
    reflector_cluster_id,
    reflector_label,
    remote_peer_spec,
    speaker_selector,
)
from meshproof.analysis.routing.expected import list_border_nodes
from meshproof.analysis.routing.settings import calico_setting
from meshproof.model.advice import Advice, Fix, FixKind, Kubectl, NextCheck
from meshproof.model.cidr import covers
from meshproof.model.facts import BgpPeering, Inventory, MeshConfiguration, Node
from meshproof.model.formatting import format_list
from meshproof.model.plan import BgpTopology, Plan, RegionPlan
from meshproof.model.verdict import Setting

_COMPARE_REFLECTORS = NextCheck(
    "Compare `regions[].route_reflectors` in the environment file with the nodes' labels and cluster ids: other nodes "
    "may be the route reflectors."
)


@dataclass(frozen=True)
class Peerings:
    """Builds fixes for missing route reflectors and BGPPeers. They have no commands for a cluster that was not read."""

    plan: Plan
    inventory: Inventory
    configuration: MeshConfiguration

    def speakers(self, region: RegionPlan) -> Sequence[Node]:
        """Return the nodes that should peer with other clusters.

        These are the route reflectors. Without any, they are the nodes that the plan, a BGPPeer's `peerIP` or a cluster
        id marks as reflectors, or else two other nodes. Nodes without a database pod are preferred for that, because
        becoming a reflector interrupts the traffic of a node's pods.
        """
        reflectors = list_border_nodes(self.plan, self.inventory, region.name)
        if reflectors and self.plan.bgp is not BgpTopology.FULL_MESH:
            return reflectors
        nodes = [node for node in self.inventory.nodes if node.region == region.name]
        if region.route_reflector_nodes:
            return [node for node in nodes if node.name in region.route_reflector_nodes]
        named = {peering.peer_ip for peering in self.configuration.peerings if peering.peer_ip}
        prepared = [node for node in nodes if node.internal_ip in named or self.has_cluster_id(node)]
        return (
            prepared or sorted(nodes, key=lambda node: (self._runs_database(node), node.name))[:RECOMMENDED_REFLECTORS]
        )

    def _runs_database(self, node: Node) -> bool:
        database = self.plan.database
        namespaces = (
            pod.namespace for pod in self.inventory.pods if (pod.region, pod.node) == (node.region, node.name)
        )
        return database is not None and database.namespace(node.region) in namespaces

    def set_up_reflectors(self, region: RegionPlan) -> Advice | None:
        """Return a fix that turns a region's `speakers` into route reflectors, or what to check first.

        The result is None if no change is needed, or the region's BGP configuration was not read. The fix sets the
        reflector cluster id last, because a node leaves the node-to-node mesh as soon as it has one.
        """
        speakers = self.speakers(region)
        key, value = reflector_label(region)
        if self.has_other_reflectors(region) or any(node.label(key) not in (None, value) for node in speakers):
            return _COMPARE_REFLECTORS
        changes: list[str] = []
        commands: list[Kubectl] = []
        unlabelled = [node.name for node in speakers if node.label(key) is None]
        if unlabelled and region.route_reflector_selector:
            if all(map(self.has_cluster_id, speakers)) and self._have_clients(region, speakers):
                return _COMPARE_REFLECTORS  # they are reflectors without that label
            changes.append(f"give {format_list(unlabelled)} the label {key}={value}")
            commands.append(Kubectl(region.name, ("label", "node", *unlabelled, f"{key}={value}")))
        labelled = [replace(node, labels=(*node.labels, (key, value))) for node in speakers]
        if not self._have_clients(region, labelled if region.route_reflector_selector else speakers):
            if existing := self.internal_peerings(region):
                return NextCheck(
                    f"Compare the selectors of the BGPPeer {format_list(peering.name for peering in existing)} in "
                    f"{region.name} with the nodes' labels. Every node must peer with the route reflectors, "
                    f"`{speaker_selector(region, speakers)}`."
                )
            changes.append("create a BGPPeer that connects all nodes to the route reflectors")
            commands += self._create(region, "route-reflectors", local_peer_spec(speaker_selector(region, speakers)))
        if anonymous := [node.name for node in speakers if not self.has_cluster_id(node)]:
            cluster_id = reflector_cluster_id(self.plan, region)
            changes.append(f"annotate {format_list(anonymous)} with the route reflector cluster id {cluster_id}")
            commands.append(
                Kubectl(region.name, ("annotate", "node", *anonymous, f"{REFLECTOR_ANNOTATION}={cluster_id}"))
            )
        if not (changes and self.configuration.identity(region.name)):
            return None
        return Fix(FixKind.ROUTE_REFLECTORS, f"In {region.name}, {', then '.join(changes)}.", tuple(commands))

    def internal_peerings(self, region: RegionPlan) -> list[BgpPeering]:
        """Return the BGPPeers that may be meant for sessions within a region, whichever nodes they select."""
        own = {node.internal_ip for node in self.inventory.registered_nodes if node.region == region.name} - {None}
        return [
            peering
            for peering in self._of(region)
            if peering.peer_selector or (peering.peer_ip in own and peering.as_number == region.as_number)
        ]

    def idle_selector(self, node: Node, peer: Node) -> Setting | None:
        """Return a selector that matches no node, in a BGPPeer that may be meant for the session of two nodes."""
        region = self.plan.region(node.region)
        nodes = [other for other in self.inventory.registered_nodes if other.region == region.name]
        if peer.region == node.region:
            peerings = self.internal_peerings(region)
        else:
            peerings = [peering for peering in self._of(region) if peering.peer_ip == peer.internal_ip]
        for peering in peerings:
            for field, selector in (("nodeSelector", peering.node_selector), ("peerSelector", peering.peer_selector)):
                if selector and not any(selects(selector, other) for other in nodes):
                    effect = f"is `{selector}`, which selects no node"
                    return calico_setting(region.name, "BGPPeer", peering.name, path=f"spec.{field}", effect=effect)
        return None

    def _have_clients(self, region: RegionPlan, reflectors: Sequence[Node]) -> bool:
        """Return whether BGPPeers connect every node of the region to each of the reflectors."""
        nodes = (node for node in self.inventory.nodes if node.region == region.name)
        sessions = ((node, reflector) for node in nodes for reflector in reflectors if node.name != reflector.name)
        peerings = self._of(region)
        return all(any(peer_covers(peering, *session) for peering in peerings) for session in sessions)

    def has_other_reflectors(self, region: RegionPlan) -> bool:
        """Return whether some nodes of a region have a route reflector cluster id, but none of its `speakers` has."""
        nodes = (node for node in self.inventory.present_nodes if node.region == region.name)
        actual = set(filter(self.has_cluster_id, nodes))
        return bool(actual) and actual.isdisjoint(self.speakers(region))

    def peer_with(self, region: RegionPlan, remote: RegionPlan) -> Advice | None:
        """Return a fix that adds a region's missing BGPPeers for `remote`, a check to make first, or None.

        A BGPPeer for an address that no node has any more is given a new `peerIP`, instead of creating another. None
        is created while an existing one may be meant for `remote`.
        """
        if self.has_other_reflectors(region) or self.has_other_reflectors(remote):
            return _COMPARE_REFLECTORS
        if not self._will_have_planned_as(remote):
            return NextCheck(
                f"Find out first whether {remote.name} is to have AS {remote.as_number}, as the file says."
            )
        addresses = {peering.peer_ip for peering in self._of(region)}
        unpeered = [node for node in self.speakers(remote) if node.internal_ip not in addresses]
        if not unpeered:
            return None
        if stale := self._stale(region, remote):
            return self._point_at(stale, sorted(unpeered, key=lambda node: not self._peers_with(node, region)))
        listed = format_list((node.internal_ip for node in unpeered), limit=len(unpeered))
        if others := self._misdirected(region, remote):
            names = format_list(f"{peering.name} ({peering.peer_ip or 'no peerIP'})" for peering in others)
            return NextCheck(
                f"Check whether the BGPPeer {names} of {region.name} is meant for {remote.name}, which has AS "
                f"{remote.as_number} and peers from {listed}."
            )
        selector = speaker_selector(region, self.speakers(region))
        commands: list[Kubectl] = []
        for node in unpeered:
            spec = remote_peer_spec(selector, node.internal_ip, remote) | self._password(region, remote)
            commands += self._create(region, f"{remote.name}-{node.name}", spec)
        text = f"Give {region.name} a BGPPeer for {listed}, with AS {remote.as_number} and keepOriginalNextHop."
        return Fix(FixKind.BGP_PEER, text, tuple(commands))

    def _point_at(self, stale: Sequence[BgpPeering], nodes: Sequence[Node]) -> Fix:
        """Return the fix that gives each BGPPeer the address of another of the nodes, as long as there is one."""
        changes: list[str] = []
        commands: list[Kubectl] = []
        for peering, node in zip(stale, nodes, strict=False):
            changes.append(f"Set `peerIP: {node.internal_ip}` in the BGPPeer {peering.name} of {peering.region}.")
            commands += self.patch_command(peering, {"peerIP": str(node.internal_ip)})
        return Fix(FixKind.PEER_ADDRESS, " ".join(changes), tuple(commands))

    def _peers_with(self, node: Node, region: RegionPlan) -> bool:
        """Return whether a BGPPeer of the node's own cluster connects it to a speaker of another region."""
        peers = self.speakers(region)
        return any(peer_covers(peering, node, peer) for peering in self.configuration.peerings for peer in peers)

    def _will_have_planned_as(self, region: RegionPlan) -> bool:
        """Return whether a region has its planned ASN, or `as_number_advice` offers a fix that sets it."""
        identity = self.configuration.identity(region.name)
        if identity is None:
            return False
        if identity.as_number == region.as_number:
            return True
        return isinstance(as_number_advice(self.plan, identity, self.configuration, self.inventory), Fix)

    def patch_command(self, peering: BgpPeering, spec: Spec) -> tuple[Kubectl, ...]:
        """Return the command that sets the fields `spec` of a BGPPeer, provided that the object has not changed.

        There is no command if its resourceVersion is unknown, or its cluster's BGP configuration was not read.
        """
        identity = self.configuration.identity(peering.region)
        return (
            patch_calico_object(identity, "BGPPeer", peering.name, spec, peering.resource_version) if identity else ()
        )

    def _create(self, region: RegionPlan, name: str, spec: Spec) -> tuple[Kubectl, ...]:
        identity, taken = self.configuration.identity(region.name), {peering.name for peering in self._of(region)}
        return (create_calico_object(identity, "BGPPeer", name, spec, taken),) if identity else ()

    def _stale(self, region: RegionPlan, remote: RegionPlan) -> list[BgpPeering]:
        """Return a region's BGPPeers whose `peerIP` is in the node CIDRs of `remote`, but belongs to no node.

        A BGPPeer for a router is left out.
        """
        addresses = {node.internal_ip for node in self.inventory.registered_nodes}
        return [
            peering
            for peering in self._of(region)
            if peering.keep_next_hop and peering.as_number == remote.as_number and peering.peer_ip not in addresses
            if covers(remote.node_cidrs, peering.peer_ip) and not covers(region.node_cidrs, peering.peer_ip)
        ]

    def _misdirected(self, region: RegionPlan, remote: RegionPlan) -> list[BgpPeering]:
        """Return a region's BGPPeers that have the ASN of `remote`, but the address of no speaker in that AS.

        Such a BGPPeer may be the one that seems to be missing. One without `keepOriginalNextHop` is for a router.
        """
        right = {(node.internal_ip, other.as_number) for other in self.plan.regions for node in self.speakers(other)}
        return [
            peering
            for peering in self._of(region)
            if peering.keep_next_hop and not peering.peer_selector and (peering.peer_ip, peering.as_number) not in right
            if peering.as_number == remote.as_number
        ]

    def _password(self, region: RegionPlan, remote: RegionPlan) -> Spec:
        """Return the spec field `password` (TCP MD5) for a region's new BGPPeer for `remote`, or {} for no password.

        It is set if the BGPPeer at the other end has a password, and refers to a Secret that an existing BGPPeer uses.
        """
        addresses = {node.internal_ip for node in self.speakers(region)}
        opposite = [peering for peering in self._of(remote) if peering.peer_ip in addresses and peering.authenticated]
        if not opposite:
            return {}
        for peering in (*self._of(region), *opposite):
            if peering.secret_ref:
                name, key = peering.secret_ref
                return {"password": {"secretKeyRef": {"name": name, "key": key}}}
        return {}

    def _of(self, region: RegionPlan) -> list[BgpPeering]:
        return [peering for peering in self.configuration.peerings if peering.region == region.name]

    def has_cluster_id(self, node: Node) -> bool:
        """Return whether a node has a route reflector cluster id, with which Calico makes it a reflector."""
        overrides = (override for override in self.configuration.node_overrides if override.reflector_cluster_id)
        return any((override.region, override.node) == (node.region, node.name) for override in overrides)
