"""Count the voters of each range among the members that are live and connected: now, and after one more loss.

Every count is taken twice: with what is known to work, and with all that may work. A range has a quorum only by the
first, and has lost it only by the second. A Raft leader needs connections to a majority, but its followers need none to
each other (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 5.2 and 5.3).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import combinations
from typing import Self

from meshproof.analysis.formation.members import has_primary
from meshproof.analysis.formation.placement import is_shared
from meshproof.analysis.service.health import with_failing_heartbeats
from meshproof.analysis.service.liveness import Liveness, Member
from meshproof.model.facts import Database, Placement
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan

Nodes = frozenset[str]
"""The names of some nodes of the database."""


@dataclass(frozen=True)
class Loss:
    """The data that would lose its quorum if one more database member, or all members of a region, failed.

    Attributes:
        member: the member that fails; None if the whole region is lost.
        units: the ranges that would lose their quorum. Ranges that already depend on an unready member are left out.
        is_certain: False if the prediction rests on a member or a connection whose state is unknown.
    """

    region: str
    member: Member | None
    units: tuple[Placement, ...]
    is_certain: bool


@dataclass(frozen=True)
class _Working:
    """An assumed state of the database: the nodes that are up, and the pairs that cannot exchange messages."""

    nodes: Nodes
    cut: frozenset[Nodes]

    def without(self, nodes: Nodes) -> Self:
        return replace(self, nodes=self.nodes - nodes)

    def has_majority(self, voters: Nodes) -> bool:
        live = voters & self.nodes
        for leader in live:
            reached = [voter for voter in live if frozenset((leader, voter)) not in self.cut]
            if 2 * len(reached) > len(voters):
                return True
        return False


class QuorumCount:
    """Computes which ranges have a quorum, now and after the loss of one more member or region.

    Ranges of dropped data are left out. Those of data that need not survive the loss of a region are included.
    """

    def __init__(self, plan: Plan, database: Database, members: Sequence[Member], lost_regions: Iterable[str]) -> None:
        self._plan = plan
        self._database = database
        self._units = grouped((_voters(unit), unit) for unit in database.placement if not unit.dropped)
        self._members = {member.node: member for member in _unlisted_voters(database, frozenset(lost_regions))}
        self._members |= {member.node: member for member in members if member.node}
        broken = frozenset(frozenset((link.source, link.target)) for link in database.links if link.healthy is False)
        live, unready = self._nodes(Liveness.READY, Liveness.UNREADY), self._nodes(Liveness.UNREADY)
        self._known = _Working(live, _unproven_links(database, live))
        self._possible = _Working(live | self._nodes(Liveness.UNKNOWN), broken)
        self._known_to_stay, self._may_stay = self._known.without(unready), self._possible.without(unready)

    @cached_property
    def unavailable(self) -> list[Placement]:
        """The ranges that are known to have no quorum."""
        return self._select(voters for voters in self._units if not self._serves(self._possible, voters))

    @cached_property
    def without_live_replica(self) -> list[Placement]:
        """The `unavailable` ranges whose replicas are all on dead nodes, so that no node's metrics count them."""
        dead = self._nodes(Liveness.DEAD)
        return [unit for unit in self.unavailable if dead.issuperset(replica.node for replica in unit.replicas)]

    @cached_property
    def is_proven(self) -> bool:
        """Whether every range outside `unavailable` is known to have a quorum, and does not just possibly have one."""
        serving = (voters for voters in self._units if self._serves(self._possible, voters))
        return all(self._serves(self._known, voters) for voters in serving)

    @cached_property
    def needs_unready(self) -> list[Placement]:
        """The ranges that may have a quorum now, but would lose it if the unready database members stopped."""
        serving = (voters for voters in self._units if self._serves(self._possible, voters))
        return self._select(voters for voters in serving if not self._serves(self._may_stay, voters))

    @cached_property
    def is_next_loss_known(self) -> bool:
        """Whether `losses` is complete: for every range, it is known if it keeps a quorum when unready members stop."""
        serving = (voters for voters in self._units if self._serves(self._may_stay, voters))
        return all(self._serves(self._known_to_stay, voters) for voters in serving)

    @cached_property
    def losses(self) -> list[Loss]:
        """The further failures, of one ready member and then of one region, that would cost ranges their quorum."""
        ready = [member for member in self._members.values() if member.liveness is Liveness.READY]
        by_region = grouped((member.region, member.node) for member in ready)
        serving: defaultdict[str, list[Nodes]] = defaultdict(list)
        for voters in self._units:
            if self._serves(self._known_to_stay, voters):
                for node in self._members if has_primary(self._database) else voters:
                    serving[node].append(voters)
        losses = [self._loss(member.region, member, [member.node], serving) for member in ready]
        for region in self._plan.regions:
            nodes = [*by_region[region.name], *by_region[""]]  # a node of unknown region may be in this one
            losses.append(self._loss(region.name, None, nodes, serving))
        return [loss for loss in losses if loss.units]

    def _loss(
        self, region: str, member: Member | None, nodes: Sequence[str], serving: defaultdict[str, list[Nodes]]
    ) -> Loss:
        affected = dict.fromkeys(voters for node in nodes for voters in serving[node])
        left = self._known_to_stay.without(frozenset(nodes))
        stopped = [voters for voters in affected if not self._serves(left, voters)]
        in_region = frozenset(node for node, other in self._members.items() if other.region == region)
        at_best = self._may_stay.without(frozenset(nodes) if member else in_region)
        is_certain = not any(self._serves(at_best, voters) for voters in stopped)
        return Loss(region, member, tuple(self._select(stopped)), is_certain)

    def _serves(self, working: _Working, voters: Nodes) -> bool:
        if not has_primary(self._database):
            return working.has_majority(voters)
        # Every voter has all acknowledged writes. Patroni's DCS has one member per region, and needs a majority.
        regions = {self._members[node].region for node in working.nodes}
        return bool(voters & working.nodes) and 2 * len(regions) > len(self._plan.regions)

    def _nodes(self, *states: Liveness) -> Nodes:
        return frozenset(node for node, member in self._members.items() if member.liveness in states)

    def _select(self, voter_sets: Iterable[Nodes]) -> list[Placement]:
        return [unit for voters in voter_sets for unit in self._units[voters]]


def has_system_range(units: Iterable[Placement]) -> bool:
    """Return whether some of these ranges hold system data, which every table may need."""
    return any(unit.system or (is_shared(unit) and unit.dropped is False) for unit in units)


def _voters(unit: Placement) -> Nodes:
    return frozenset(replica.node for replica in unit.replicas if replica.voter)


def _unlisted_voters(database: Database, lost_regions: frozenset[str]) -> Iterator[Member]:
    """Yield a member for each node that has a voting replica but is missing from the database's list of nodes.

    That happens when the SQL user cannot read the nodes or their stores.
    """
    listed = {node.name for node in database.nodes}
    for replica in {replica for unit in database.placement for replica in unit.replicas if replica.voter}:
        if replica.node not in listed:
            liveness = Liveness.DEAD if replica.region in lost_regions else Liveness.UNKNOWN
            yield Member(replica.node, replica.region, replica.node, liveness)


def _unproven_links(database: Database, live: Nodes) -> frozenset[Nodes]:
    """Return the pairs of live nodes that are not known to be connected in both directions."""
    healthy = {(link.source, link.target) for link in database.links if link.healthy}
    dead = {node.name for node in database.nodes if node.live is False}
    located = {link.source for link in database.links if link.healthy is False and link.target not in dead}
    # A latency outlasts its connection for a while.
    failing = {count.node for count in with_failing_heartbeats(database)} - located
    unproven = set()
    for pair in combinations(live, 2):
        if not healthy.issuperset((pair, pair[::-1])) or failing.intersection(pair):
            unproven.add(frozenset(pair))
    return frozenset(unproven)
