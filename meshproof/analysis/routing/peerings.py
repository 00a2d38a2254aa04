"""Work out the route reflectors and BGPPeers that a mesh lacks, so that they fit those that it has."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from meshproof.analysis.routing.bgp import peer_covers
from meshproof.analysis.routing.calico_objects import (
    RECOMMENDED_REFLECTORS,
    REFLECTOR_ANNOTATION,
    Spec,
    create_calico_object,
    local_peer_spec,
    patch_calico_object,
    reflector_cluster_id,
    reflector_label,
    remote_peer_spec,
    speaker_selector,
)
from meshproof.analysis.routing.expected import list_border_nodes
from meshproof.model.cidr import covers
from meshproof.model.facts import BgpPeering, Inventory, MeshConfiguration, Node
from meshproof.model.plan import BgpTopology, Plan, RegionPlan
from meshproof.model.setup import Correction, Kubectl, SetupStep


@dataclass(frozen=True)
class Peerings:
    """The BGP topology of a mesh. A correction has no commands if the cluster's configuration was not read."""

    plan: Plan
    inventory: Inventory
    configuration: MeshConfiguration

    def speakers(self, region: RegionPlan) -> Sequence[Node]:
        """Return the nodes that should peer with other clusters.

        These are the route reflectors. Without any, they are the nodes that some object treats as one, or else any two.
        """
        reflectors = list_border_nodes(self.plan, self.inventory, region.name)
        if reflectors and self.plan.bgp is not BgpTopology.FULL_MESH:
            return reflectors
        nodes = [node for node in self.inventory.nodes if node.region == region.name]
        if region.route_reflector_nodes:
            return [node for node in nodes if node.name in region.route_reflector_nodes]
        named = {each.peer_ip for each in self.configuration.peerings if each.peer_ip}
        prepared = [node for node in nodes if node.internal_ip in named or self._has_cluster_id(node)]
        return prepared or sorted(nodes, key=lambda node: node.name)[:RECOMMENDED_REFLECTORS]

    def set_up_reflectors(self, region: RegionPlan) -> Correction:
        """Return what a region's `speakers` lack to be its route reflectors."""
        if self.has_other_reflectors(region):
            return Correction(SetupStep.ROUTE_REFLECTORS)
        return Correction(SetupStep.ROUTE_REFLECTORS, tuple(self._reflector_commands(region)))

    def _reflector_commands(self, region: RegionPlan) -> Iterator[Kubectl]:
        """The cluster id comes last, because a node leaves the node-to-node mesh as soon as it has one."""
        speakers = self.speakers(region)
        key, value = reflector_label(region)
        unlabelled = [node.name for node in speakers if node.label(key) != value]
        if unlabelled and region.route_reflector_selector:
            yield Kubectl(region.name, ("label", "--overwrite", "node", *unlabelled, f"{key}={value}"))
        labelled = [replace(node, labels=(*node.labels, (key, value))) for node in speakers]
        if not self._have_clients(region, labelled if region.route_reflector_selector else speakers):
            yield from self._create(region, "route-reflectors", local_peer_spec(speaker_selector(region, speakers)))
        if anonymous := [node.name for node in speakers if not self._has_cluster_id(node)]:
            annotation = f"{REFLECTOR_ANNOTATION}={reflector_cluster_id(self.plan, region)}"
            yield Kubectl(region.name, ("annotate", "node", *anonymous, annotation))

    def _have_clients(self, region: RegionPlan, reflectors: Sequence[Node]) -> bool:
        """Return whether BGPPeers connect every node of the region to each of the reflectors."""
        nodes = (node for node in self.inventory.nodes if node.region == region.name)
        sessions = ((node, each) for node in nodes for each in reflectors if node.name != each.name)
        peerings = self._of(region)
        return all(any(peer_covers(peering, *session) for peering in peerings) for session in sessions)

    def has_other_reflectors(self, region: RegionPlan) -> bool:
        """Return whether only nodes that are not the `speakers` have a cluster id. The plan may then be wrong."""
        nodes = (node for node in self.inventory.nodes if node.region == region.name)
        actual = set(filter(self._has_cluster_id, nodes))
        return bool(actual) and actual.isdisjoint(self.speakers(region))

    def peer_with(self, region: RegionPlan, remote: RegionPlan) -> Correction:
        """Return the BGPPeers that a region lacks for the `speakers` of another. A stale one is reused."""
        if self.has_other_reflectors(region) or self.has_other_reflectors(remote):
            return Correction(SetupStep.BGP_PEERS)
        addresses = {each.peer_ip for each in self._of(region)}
        unpeered = [node for node in self.speakers(remote) if node.internal_ip not in addresses]
        stale = self._stale(region, remote)
        commands: list[Kubectl] = []
        for peering, node in zip(stale, unpeered, strict=False):
            commands += self.patch_command(peering, {"peerIP": str(node.internal_ip)})
        selector = speaker_selector(region, self.speakers(region))
        for node in unpeered[len(stale) :]:
            spec = remote_peer_spec(selector, node.internal_ip, remote) | self._password(region, remote)
            commands += self._create(region, f"{remote.name}-{node.name}", spec)
        return Correction(SetupStep.BGP_PEERS, tuple(commands))

    def patch_command(self, peering: BgpPeering, spec: Spec) -> tuple[Kubectl, ...]:
        """Return the command that sets some fields of a BGPPeer."""
        identity = self.configuration.identity(peering.region)
        return (patch_calico_object(identity, "BGPPeer", peering.name, spec),) if identity else ()

    def _create(self, region: RegionPlan, name: str, spec: Spec) -> tuple[Kubectl, ...]:
        identity, taken = self.configuration.identity(region.name), {each.name for each in self._of(region)}
        return (create_calico_object(identity, "BGPPeer", name, spec, taken),) if identity else ()

    def _stale(self, region: RegionPlan, remote: RegionPlan) -> list[BgpPeering]:
        """Return the BGPPeers for an address in the subnets of `remote` that no node has. A router's is left alone."""
        addresses = {node.internal_ip for node in self.inventory.registered_nodes}
        return [
            each
            for each in self._of(region)
            if each.keep_next_hop and each.as_number == remote.as_number and each.peer_ip not in addresses
            if covers(remote.node_cidrs, each.peer_ip) and not covers(region.node_cidrs, each.peer_ip)
        ]

    def _password(self, region: RegionPlan, remote: RegionPlan) -> Spec:
        """If the other end has a TCP MD5 password, refer to the Secret that this cluster's other BGPPeers use."""
        addresses = {node.internal_ip for node in self.speakers(region)}
        opposite = [each for each in self._of(remote) if each.peer_ip in addresses and each.authenticated]
        if not opposite:
            return {}
        for each in (*self._of(region), *opposite):
            if each.secret_ref:
                name, key = each.secret_ref
                return {"password": {"secretKeyRef": {"name": name, "key": key}}}
        return {}

    def _of(self, region: RegionPlan) -> list[BgpPeering]:
        return [each for each in self.configuration.peerings if each.region == region.name]

    def _has_cluster_id(self, node: Node) -> bool:
        overrides = (each for each in self.configuration.node_overrides if each.reflector_cluster_id)
        return any((each.region, each.node) == (node.region, node.name) for each in overrides)
