"""Infer that the mesh has a region which the environment file lacks, or has given up one that the file lists.

A setting of one cluster can be a mistake, so the network is evidence only where all clusters agree.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import assert_never

from meshproof.analysis.dns.forwarding import planned_forwards
from meshproof.analysis.formation.members import count_planned_nodes, has_primary, region_of_node
from meshproof.model.cidr import overlaps
from meshproof.model.cni import Cni
from meshproof.model.facts import Addressing, Database, Dns, Federation, MeshConfiguration
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.plan import Plan, RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.model.unreachable import UnreachableCluster


@dataclass(frozen=True)
class AddedRegions:
    """Evidence that the mesh has regions that the environment file does not list.

    Attributes:
        evidence: a clause for reports, such as "every cluster is configured to connect to ...".
        cidrs: the CIDRs outside the plan that every cluster accepts as another cluster's.
        has_members: the database runs in those regions. If not, they may be partly removed rather than new.
    """

    evidence: str
    cidrs: frozenset[IPv4Network]
    has_members: bool


@dataclass(frozen=True)
class RemovedRegion:
    """A declared region that does not respond, and that the others no longer expect. `evidence` says why."""

    region: str
    evidence: str


@dataclass(frozen=True)
class MeshExtent:
    """The facts that show which regions the mesh has. A family that was not gathered is None."""

    plan: Plan
    unreachable: Sequence[UnreachableCluster]
    database: Database | None
    configuration: MeshConfiguration | None
    addressing: Addressing | None
    federation: Federation | None
    dns: Dns | None

    def added(self) -> AddedRegions | None:
        """Return the evidence for regions that the environment file lacks, if there is any."""
        cidrs = self._unplanned_cidrs()
        if members := self._unplanned_members():
            return AddedRegions(f"the database has {members}", cidrs, has_members=True)
        if peers := self._unplanned_clusters() or (self._unplanned_systems() if cidrs else []):
            evidence = f"every cluster is configured to connect to {format_list(peers)}"
            return AddedRegions(evidence, cidrs, has_members=False)
        return None

    def removed(self) -> Iterator[RemovedRegion]:
        """Yield the unreachable regions that the database or the other clusters' configuration no longer includes.

        A region that is merely lost is still a peer of the others, and still has database members.
        """
        for cluster in self.unreachable:
            if cluster.answering or cluster.during_run or self._may_have_members(cluster.region):
                continue
            evidence = []
            if self.database and not has_primary(self.database):  # Patroni forgets a lost member by itself
                evidence.append("the database has no member there")
            if self._is_unpeered(self.plan.region(cluster.region)) and not self._may_be_forwarded(cluster.region):
                evidence.append("no other cluster is configured to connect to it")
            if evidence:
                yield RemovedRegion(cluster.region, " and ".join(evidence))

    @property
    def _reachable(self) -> set[str]:
        return {region.name for region in self.plan.regions} - {cluster.region for cluster in self.unreachable}

    def _in_every_cluster[T: Hashable](self, values: Iterable[tuple[str, T]]) -> set[T]:
        """Return the values that occur for every reachable region in (region, value) pairs, and for at least two."""
        holders = grouped((value, region) for region, value in values)
        return {value for value, regions in holders.items() if 1 < len(set(regions)) >= len(self._reachable)}

    def _unplanned_members(self) -> str:
        """Describe the live database members in unplanned regions; "" unless more members are live than planned.

        Without such a surplus, they are planned members with a wrong region name.
        """
        live = [node for node in self.database.nodes if node.live] if self.database else []
        if len(live) <= count_planned_nodes(self.plan):
            return ""
        by_region = grouped((region_of_node(self.plan, node), node) for node in live)
        unplanned = sorted(by_region.keys() - {"", *(region.name for region in self.plan.regions)})
        return format_list(f"{pluralize(len(by_region[region]), 'live member')} in {region}" for region in unplanned)

    def _remote_clusters(self) -> Iterator[tuple[str, str]]:
        """Yield (region, the name of a remote cluster that it is configured to read)."""
        if self.federation:
            yield from ((setting.region, setting.remote) for setting in self.federation.settings)
            yield from ((region, name) for region, names in self.federation.aliases for name in names)

    def _unplanned_clusters(self) -> list[str]:
        own = {identity.cluster_name for identity in self.configuration.identities} if self.configuration else set()
        return sorted(self._in_every_cluster(self._remote_clusters()) - own - regions_by_mesh_name(self.plan).keys())

    def _unplanned_systems(self) -> list[str]:
        peers = self._in_every_cluster(
            (peering.region, (peering.as_number, peering.peer_ip))
            for peering in (self.configuration.peerings if self.configuration else ())
            if peering.as_number and peering.peer_ip
            if not any(peering.peer_ip in cidr for cidr in self.plan.node_cidrs)
        )
        return [f"AS {number} at {address}" for number, address in sorted(peers)]

    def _unplanned_cidrs(self) -> frozenset[IPv4Network]:
        if not (self.addressing and self.configuration):
            return frozenset()
        accepted = [(pool.region, pool.cidr) for pool in self.addressing.pools if pool.disabled]
        for identity in self.configuration.identities:
            accepted += ((identity.region, cidr) for cidr in identity.accepted_tunnel_sources)
        planned = (*self.plan.pod_cidrs, *self.plan.node_cidrs, *(region.service_cidr for region in self.plan.regions))
        return frozenset(cidr for cidr in self._in_every_cluster(accepted) if not overlaps(planned, cidr))

    def _may_have_members(self, region: str) -> bool:
        """Return whether a database node may be in a region: some node is not known to be in another planned region.

        A dead member has no region once it has left gossip, and a locality may have another name for the region.
        """
        if self.database is None:
            return False
        if not self.database.nodes or any(gap.region != region for gap in self.database.gaps_in("nodes", "liveness")):
            return True
        others = {other.name for other in self.plan.others(region)}
        return any(region_of_node(self.plan, node) not in others for node in self.database.nodes)

    def _may_be_forwarded(self, region: str) -> bool:
        """Return whether a cluster still forwards the region's DNS zone; True if no DNS facts were gathered.

        A peer that is configured by DNS name looks like a missing peer. A region therefore counts as removed only if
        its zone is no longer forwarded either.
        """
        return self.dns is None or any(owner.name == region for _, owner, _ in planned_forwards(self.plan, self.dns))

    def _is_unpeered(self, region: RegionPlan) -> bool:
        """Return whether every reachable cluster is known to have remote peers, and none of them in the region."""
        match self.plan.cni:
            case Cni.CALICO_BGP:
                # A peer outside the other regions can be a router that leads to this one.
                others = [cidr for other in self.plan.others(region.name) for cidr in other.node_cidrs]
                peers = [
                    (peering.region, not any(peering.peer_ip in cidr for cidr in others))
                    for peering in (self.configuration.peerings if self.configuration else ())
                    if peering.peer_ip
                ]
            case Cni.CILIUM_CLUSTERMESH:
                peers = [(source, name == mesh_name(region)) for source, name in self._remote_clusters()]
            case Cni.NATIVE:
                peers = []
            case _:
                assert_never(self.plan.cni)
        return bool(self._in_every_cluster(peers)) and not any(may_lead_there for _, may_lead_there in peers)
