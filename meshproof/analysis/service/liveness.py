"""Give each member of the database one state, from all sources. Where they disagree, the less hopeful one counts."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from http import HTTPStatus
from operator import attrgetter
from typing import NamedTuple

from meshproof.analysis.formation.members import (
    PlannedMember,
    current_nodes,
    database_of,
    describe_database_node,
    has_primary,
    member_of,
    planned_members,
    region_of_node,
)
from meshproof.analysis.service.health import REJECTED_REQUEST
from meshproof.model.availability import State
from meshproof.model.database_condition import PodListing
from meshproof.model.facts import Database, DatabasePod, HealthResponse
from meshproof.model.facts.database import SqlPort
from meshproof.model.plan import Plan
from meshproof.model.unreachable import lost_regions


class Liveness(IntEnum):
    """Whether a database member can count for a quorum, ordered from the best state to the worst."""

    READY = 1
    UNREADY = 2
    """The member is live, but serves no clients or may be gone soon: it counts for the quorum, not the next loss."""
    UNKNOWN = 3
    """The member may be live or dead."""
    DEAD = 4


@dataclass(frozen=True)
class Member:
    """A node of the database, or a planned pod that is not known to be one.

    Attributes:
        name: REGION/POD, or the node's ID and address.
        region: "" if unknown.
        node: its name in placements, links and gauges; "" if the database does not list it.
        reason: why it is not ready, to follow "is" or "are"; "" if it is ready, or if no source reports on it.
        detail: the error or the status behind the reason, if any.
        is_planned: False for a dead node that another one has replaced. It may still have replicas.
        accepts_sql: whether its SQL port answers; None if that is not known.
    """

    name: str
    region: str
    node: str = ""
    liveness: Liveness = Liveness.READY
    reason: str = ""
    detail: str = ""
    is_planned: bool = True
    accepts_sql: bool | None = None

    @property
    def is_live(self) -> bool:
        """Whether the member is known to be live."""
        return self.liveness <= Liveness.UNREADY


class Sign(NamedTuple):
    """The liveness of a database member according to one source. See `Member` for the fields."""

    liveness: Liveness
    reason: str = ""
    detail: str = ""


def assess_members(plan: Plan, database: Database | None, listing: PodListing) -> tuple[Member, ...]:
    """Return a `Member`, with its liveness, for each database node and each planned pod that matches no node.

    If `database` is None, the members are the planned pods.
    """
    sources = _Sources(plan, database, listing)
    if database is None:
        listed = [(pod.region, pod.name) for pod in listing.pods]
        return tuple(sources.member(str(pod), pod.region, pod, live=None) for pod in planned_members(plan, listed))
    current = current_nodes(plan, database)
    claims = Counter(member_of(plan, node) for node in current)
    unclaimed = [pod for pod in planned_members(plan, database.pods) if pod not in claims]
    members = []
    for node in database.nodes:
        name, region, pod = describe_database_node(plan, node), region_of_node(plan, node), member_of(plan, node)
        is_in_pod = node.pod or claims[pod] == 1  # a pod that has lost its store advertises the name of its old node
        member = sources.member(name, region, pod if is_in_pod else None, node=node.name, live=node.live)
        for candidate in unclaimed if pod is None else ():
            member = sources.possibly_in(member, candidate)
        members.append(replace(member, is_planned=node in current))
    for pod in _unlisted_pods(plan, database):
        member = sources.member(str(pod), pod.region, pod, live=False if database.nodes else None)
        if database.nodes and not has_primary(database):  # only Patroni forgets a dead member
            member = replace(member, reason="not in the database's list of members", detail="")
        members.append(member)
    return tuple(members)


def _unlisted_pods(plan: Plan, database: Database) -> Iterator[PlannedMember]:
    """Yield the planned database pods that match no node of the database; none if a node's region is unknown."""
    nodes = current_nodes(plan, database)
    by_region = Counter(region_of_node(plan, node) for node in nodes)
    if by_region[""]:
        return
    located = {member_of(plan, node) for node in nodes}
    for pod in planned_members(plan, database.pods):
        if pod not in located and by_region[pod.region] < database_of(plan).replicas_in(pod.region):
            by_region[pod.region] += 1
            yield pod


@dataclass(frozen=True)
class _Sources:
    """The sources of a database member's liveness: its region, liveness record, metrics, pod and ports."""

    plan: Plan
    database: Database | None
    listing: PodListing

    def member(self, name: str, region: str, pod: PlannedMember | None, *, live: bool | None, node: str = "") -> Member:
        signs = [*self._of_region(region), *self._of_liveness(pod, live), *self._of_node(node)]
        signs += self._of_pod_and_ports(pod) if pod else ()
        liveness = max((sign.liveness for sign in signs), default=Liveness.READY)
        worst = max((sign for sign in signs if sign.reason), key=attrgetter("liveness"), default=Sign(liveness))
        port = self._sql_port(pod) if pod else None
        accepts_sql = port.answers if port else None
        return Member(name, region, node, liveness, worst.reason, worst.detail, accepts_sql=accepts_sql)

    def possibly_in(self, member: Member, pod: PlannedMember) -> Member:
        """Return `member` with its liveness lowered to that of `pod`, if it may run in that pod and that is worse.

        It is meant for a database member whose pod is unknown.
        """
        signs = self._of_pod_and_ports(pod) if member.region in ("", pod.region) else ()
        for sign in signs:
            if sign.liveness > member.liveness:
                member = replace(member, liveness=sign.liveness, reason=f"possibly {sign.reason}", detail=sign.detail)
        return member

    def _of_region(self, region: str) -> Iterator[Sign]:
        if region in lost_regions(self.listing.unreachable):
            yield Sign(Liveness.DEAD, "down")
        elif any(cluster.region == region and not cluster.answering for cluster in self.listing.unreachable):
            yield Sign(Liveness.UNKNOWN, "unreachable, and may be lost")

    def _of_liveness(self, pod: PlannedMember | None, live: bool | None) -> Iterator[Sign]:
        """Yield DEAD if a member's liveness record (`live`) is False, or UNKNOWN if there is no record (None).

        UNKNOWN is not yielded if the pod's health endpoint replies 200 or, without a database status, if the pods of
        its region were listed.
        """
        if live is False:
            yield Sign(Liveness.DEAD, "down")
        elif live is None and not (pod and self._is_vouched_for(pod)):
            yield Sign(Liveness.UNKNOWN)

    def _is_vouched_for(self, pod: PlannedMember) -> bool:
        if self.database is None:
            return pod.region in self.listing.regions
        replies = [reply for reply in self.database.health if (reply.region, reply.pod) == (pod.region, pod.pod)]
        return {reply.status for reply in replies} == {HTTPStatus.OK}

    def _of_node(self, node: str) -> Iterator[Sign]:
        if self.database is None:
            return
        if any(count.node == node and count.live_nodes == 0 for count in self.database.counts):
            yield Sign(Liveness.UNKNOWN, "not live by its own metrics")
        for link in self.database.links if has_primary(self.database) else ():
            if link.source == node and link.healthy is False:
                yield Sign(Liveness.UNREADY, "not replicating", link.detail)

    def _of_pod_and_ports(self, pod: PlannedMember) -> Iterator[Sign]:
        yield from self._of_pod(pod)
        yield from self._of_replies(pod)
        if (port := self._sql_port(pod)) and not port.answers:
            yield Sign(Liveness.UNREADY, "unavailable to SQL clients", port.detail)

    def _sql_port(self, pod: PlannedMember) -> SqlPort | None:
        ports = conclusive_sql_ports(self.database, pod.region) if self.database else ()
        return next((port for port in ports if port.pod == pod.pod), None)

    def _of_pod(self, member: PlannedMember) -> Iterator[Sign]:
        if member.region not in self.listing.regions:
            return
        pod = next((pod for pod in self.listing.pods if (pod.region, pod.name) == (member.region, member.pod)), None)
        if pod is None:
            yield Sign(Liveness.UNKNOWN, "without a pod")
        elif sign := pod_sign(pod):
            yield sign

    def _of_replies(self, pod: PlannedMember) -> Iterator[Sign]:
        for reply in conclusive_replies(self.database, pod.region) if self.database else ():
            if reply.pod != pod.pod or reply.status == HTTPStatus.OK:
                continue
            if reply.status is None:
                yield Sign(Liveness.UNKNOWN, "not answering", reply.describe())
            elif reply.status not in REJECTED_REQUEST:
                yield Sign(Liveness.UNREADY, "draining or not ready", reply.describe())


def pod_sign(pod: DatabasePod) -> Sign | None:
    """Return the best liveness that a database member in this pod can have, with the reason.

    The result is None if the pod is Ready, is not terminating, and is on a healthy node.
    """
    if pod.node_state is State.NODE_NOT_READY:
        return Sign(Liveness.UNKNOWN, "on a node that is not Ready")
    if pod.phase != "Running" or not pod.started:  # the Ready condition lags behind a crash
        return Sign(Liveness.UNKNOWN, "not known to run")
    if pod.node_state:
        return Sign(Liveness.UNREADY, "on a node whose kubelet does not respond, and may not return after a stop")
    if pod.terminating:
        return Sign(Liveness.UNREADY, "terminating")
    return None if pod.ready else Sign(Liveness.UNREADY, "not Ready")


def conclusive_sql_ports(database: Database, region: str) -> Sequence[SqlPort]:
    """Return the results for the SQL ports of a region's database pods, if they show the state of those ports.

    They do not if none answered although a member of the region served a login, as when only the pods' names fail.
    """
    ports = [port for port in database.sql_ports if port.region == region]
    has_served = any(login.node and (login.node_region or login.region) == region for login in database.gateways)
    return () if has_served and not any(port.answers for port in ports) else ports


def conclusive_replies(database: Database, region: str) -> Sequence[HealthResponse]:
    """Return the results of the requests to the health endpoints of a region's database pods, if they show health.

    They do not, and the result is empty, if only CockroachDB's HTTP port is broken (DB-FORM-004): no request of the
    region got an answer, but no SQL login there went unanswered.
    """
    replies = [reply for reply in database.health if reply.region == region]
    answers = any(reply.status is not None and reply.status not in REJECTED_REQUEST for reply in replies)
    is_sql_silent = any(not (gateway.node or gateway.code) for gateway in database.gateways if gateway.region == region)
    return replies if answers or is_sql_silent or has_primary(database) else ()
