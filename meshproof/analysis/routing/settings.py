"""Find the Calico setting that accounts for a missing route, a wrong next hop or missing SNAT.

These functions explain a deviation that was measured. A setting alone is never a violation. The source is Calico's
resource reference for BGPFilter, BGPPeer, BGPConfiguration and IPPool.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network

from meshproof.analysis.routing.bgp import is_local, peer_covers
from meshproof.analysis.routing.expected import RemoteBlock
from meshproof.model.advice import NextCheck
from meshproof.model.cidr import covers
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import (
    Addressing,
    BgpFilterRule,
    Inventory,
    MeshConfiguration,
    Node,
    ProbeEndpoint,
    Routing,
)
from meshproof.model.facts.shared_rows import distinct_rows
from meshproof.model.formatting import NodeKey, format_list, grouped
from meshproof.model.plan import Plan, RegionPlan
from meshproof.model.verdict import Setting

FOLLOW_ROUTE = NextCheck(
    "Follow the route from the CNI's agent on the owning node to that on the affected node, to the filter or the agent "
    "at which it stops."
)
FIND_ROUTE_OWNER = NextCheck("Find out what has added that route to the node (`ip route show table all`).")


def calico_setting(region: str, kind: str, name: str, *, path: str, effect: str) -> Setting:
    """Return the field `path` of a Calico object as a finding's cause. `effect` reads like "is false, so ..."."""
    resources = (f"{kind.lower()}.crd.projectcalico.org", f"{kind.lower()}.projectcalico.org")
    return Setting(region, kind, name, path=path, effect=effect, resources=resources)


def pool_without_snat(addressing: Addressing, pod: ProbeEndpoint) -> Setting | None:
    """Return the setting `natOutgoing` of the pod's IPPool, if it is off."""
    for pool in addressing.pools:
        if pool.region == pod.region and pod.address in pool.cidr and not pool.nat_outgoing:
            return calico_setting(
                pool.region,
                "IPPool",
                pool.name,
                path="spec.natOutgoing",
                effect="is false, so packets leave the cluster with the pod's address",
            )
    return None


def pool_without_tunnel(plan: Plan, addressing: Addressing, region: str, prefix: IPv4Network) -> Setting | None:
    """Return the `ipipMode` or `vxlanMode` of a region's IPPool for a remote prefix, if it wrongly is Never."""
    if plan.encapsulation is Encapsulation.NONE:
        return None
    for pool in addressing.pools:
        if pool.region == region and prefix.subnet_of(pool.cidr) and pool.disabled and pool.encapsulation == "none":
            return calico_setting(
                region,
                "IPPool",
                pool.name,
                path=f"spec.{plan.encapsulation.value}Mode",
                effect=f"is Never, so packets to {pool.cidr} are not encapsulated",
            )
    return None


def unadvertised_services(region: RegionPlan) -> Setting:
    """Return the setting `serviceClusterIPs` of a cluster that does not advertise its service CIDR."""
    return calico_setting(
        region.name,
        "BGPConfiguration",
        "default",
        path="spec.serviceClusterIPs",
        effect=f"lacks {region.service_cidr}",
    )


def not_learned_cause(nodes: frozenset[NodeKey], blocks: Sequence[RemoteBlock], reached: set[str]) -> str:
    """Return the likely reason why nodes lack routes to `blocks`. `reached` are the regions that have the routes."""
    regions, owners = {region for region, _ in nodes}, {block.owners for block in blocks}
    if len(nodes) == 1:
        return "only this node is affected: a route filter on it rejects the route, or its agent missed the update"
    if regions <= reached:
        return "other nodes of the same cluster have the route: check the sessions and route filters of these nodes"
    if reached:
        return (
            f"{format_list(sorted(regions - reached))} may not receive or accept the route from {blocks[0].region}, "
            f"which reaches {format_list(sorted(reached))}: check the peering between them and its filters"
        )
    if len(owners) == 1:
        return f"no other cluster has the route: {format_list(blocks[0].owners)} may not advertise the block"
    if len(regions) == 1:
        return f"{next(iter(regions))} receives no routes from {blocks[0].region}: check the peering between them"
    return f"no other cluster has the routes: {blocks[0].region} may not advertise them; check its peerings"


def rule_matches(rule: BgpFilterRule, prefix: IPv4Network) -> bool:
    """Return whether a prefix satisfies the rule's CIDR, operator and prefix lengths."""
    if rule.cidr is None:
        return True
    if rule.operator in ("Equal", "NotEqual"):
        return (prefix == rule.cidr) == (rule.operator == "Equal")
    shortest, longest = rule.lengths
    is_inside = prefix.subnet_of(rule.cidr) and shortest <= prefix.prefixlen <= longest
    return is_inside == (rule.operator == "In")


@dataclass
class RouteSettings:
    """Finds the Calico setting (BGPFilter, IPPool, BGPPeer and so on) that explains a missing or wrong route."""

    inventory: Inventory
    addressing: Addressing
    configuration: MeshConfiguration
    routing: Routing

    def holders(self, prefix: IPv4Network) -> set[NodeKey]:
        """Return the nodes that have the prefix in their RIB."""
        return {node for nodes in self._rib_nodes[prefix] for node in nodes}

    def withholding(self, nodes: Collection[NodeKey], prefix: IPv4Network, origin: str) -> Setting | None:
        """Return the BGPFilter or IPPool setting that stops a prefix of the region `origin` from reaching `nodes`.

        The nodes are all in one other region. The result is None unless a setting rejects the prefix on every
        Established session that could bring it closer to them.
        """
        if not self.configuration.filters and not any(pool.export_disabled for pool in self.addressing.pools):
            return None
        first = None
        for sender, receiver in self._last_sessions(nodes, prefix, origin):
            setting = (
                self._rejecting_rule(sender, receiver, prefix, export=True)
                or self._unexported_pool(sender.region, prefix)
                or self._rejecting_rule(receiver, sender, prefix, export=False)
            )
            if setting is None:
                return None
            first = first or setting
        return first

    def _last_sessions(
        self, nodes: Collection[NodeKey], prefix: IPv4Network, origin: str
    ) -> Iterator[tuple[Node, Node]]:
        """Yield (sender, receiver) of each session towards `nodes` whose sender has the prefix and receiver lacks it.

        Third regions are left out: a filter against transit is not why a direct route is missing.
        """
        holders = self.holders(prefix)
        lacking = sorted(set(nodes) - holders)
        visited = set(lacking)
        for receiver in lacking:
            for sender in self._peers[receiver]:
                if sender[0] not in (receiver[0], origin) or sender in visited:
                    continue
                if sender in holders:
                    yield self._nodes[sender], self._nodes[receiver]
                else:
                    visited.add(sender)
                    lacking.append(sender)

    def _rejecting_rule(self, node: Node, peer: Node, prefix: IPv4Network, *, export: bool) -> Setting | None:
        filters = {
            bgp_filter.name: bgp_filter for bgp_filter in self.configuration.filters if bgp_filter.region == node.region
        }
        for peering, name in self._filter_names(node, peer):
            if name not in filters:
                continue
            for index, rule in enumerate(filters[name].exports if export else filters[name].imports):
                if not rule_matches(rule, prefix):
                    continue
                if rule.accept or rule.conditional:
                    return None
                return calico_setting(
                    node.region,
                    "BGPFilter",
                    name,
                    path=f"spec.{'exportV4' if export else 'importV4'}[{index}]",
                    effect=f"rejects {prefix} on the BGPPeer {peering}",
                )
        return None

    def _filter_names(self, node: Node, peer: Node) -> Iterator[tuple[str, str]]:
        """Yield the names of (BGPPeer, BGPFilter) for the node's end of a session."""
        for peering in self.configuration.peerings:
            if peering.filters and peer_covers(peering, node, peer):
                yield from ((peering.name, name) for name in peering.filters)

    def _unexported_pool(self, region: str, prefix: IPv4Network) -> Setting | None:
        for pool in self.addressing.pools:
            if pool.region == region and pool.export_disabled and prefix.subnet_of(pool.cidr):
                return calico_setting(
                    region,
                    "IPPool",
                    pool.name,
                    path="spec.disableBGPExport",
                    effect=f"is true, so its nodes advertise no route in {pool.cidr}",
                )
        return None

    def next_hop_self(self, reflector: Node, receiver: RegionPlan) -> Setting | None:
        """Return the setting `keepOriginalNextHop` of a reflector's BGPPeer for another region, if it is off."""
        for peering in self.configuration.peerings:
            is_outbound = reflector.region != receiver.name and covers(receiver.node_cidrs, peering.peer_ip)
            if is_outbound and not peering.keep_next_hop and is_local(peering, reflector):
                return calico_setting(
                    peering.region,
                    "BGPPeer",
                    peering.name,
                    path="spec.keepOriginalNextHop",
                    effect="is off, so the reflector advertises itself as the next hop",
                )
        return None

    def left_to_felix(self, region: str, affected: Collection[str]) -> Setting | None:
        """Return the setting `programClusterRoutes` of a region if Felix, not BIRD, programs its routes; else None."""
        values = {identity.region: identity.program_cluster_routes for identity in self.configuration.identities}
        if values.get(region) in (None, "Enabled"):
            return None
        value = values[region] or "unset, which from Calico 3.33 leaves IP-in-IP pools to Felix"
        needed = "it is Enabled here, and Disabled in the FelixConfiguration"
        if any(pod.region == region and pod.namespace == "calico-system" for pod in self.inventory.pods):
            needed = "the operator's Installation has `spec.calicoNetwork.clusterRoutingMode: BIRD`"
        return calico_setting(
            region,
            "BGPConfiguration",
            "default",
            path="spec.programClusterRoutes",
            effect=f"is {value}. Felix programs the routes of its own cluster only; BIRD programs all if, in "
            f"{format_list(sorted(affected), limit=len(affected))}, {needed}",
        )

    @cached_property
    def _nodes(self) -> dict[NodeKey, Node]:
        return {(node.region, node.name): node for node in self.inventory.registered_nodes}

    @cached_property
    def _peers(self) -> defaultdict[NodeKey, list[NodeKey]]:
        owners = {node.internal_ip: key for key, node in self._nodes.items() if node.internal_ip}
        peers: defaultdict[NodeKey, list[NodeKey]] = defaultdict(list)
        for session in self.routing.sessions:
            if session.established and session.peer_address in owners:
                peers[session.region, session.node].append(owners[session.peer_address])
        return peers

    @cached_property
    def _rib_nodes(self) -> defaultdict[IPv4Network, list[Collection[NodeKey]]]:
        return grouped((route.prefix, nodes) for route, nodes in distinct_rows(self.routing.routes))
