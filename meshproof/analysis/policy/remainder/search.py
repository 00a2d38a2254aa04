"""Find the policy rules that allow undeclared flows, per database pod and direction."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Direction, Endpoint, World
from meshproof.analysis.policy.remainder.allowed import build_chains, describe_rejected, describe_unmodelled
from meshproof.analysis.policy.remainder.flows import TIE, UNRESOLVED, all_of, allowed_by_rule, none_of, with_labels
from meshproof.analysis.policy.remainder.intent import intended_flows
from meshproof.analysis.policy.remainder.peers import PeerClasses
from meshproof.analysis.policy.remainder.witness import PACKETS, Witness, find_witness
from meshproof.analysis.policy.selectors.satisfiable import UndecidedError, selector_keys, solve
from meshproof.analysis.policy.selectors.terms import Selector
from meshproof.analysis.policy.settings import describe_bypasses
from meshproof.model.cidr import IpAddress
from meshproof.model.plan import DATABASE, Plan

_UNKNOWNS = {
    UNRESOLVED: "a Service, group or node selector is not resolved",
    TIE: "another policy has the same `order`, and Calico's releases break ties differently",
}


@dataclass(frozen=True)
class ExcessFlows:
    """Flows that one rule allows and the intent does not list.

    Attributes:
        pod: the first database pod of its cluster that has them.
        rule: the rule's path, or `DEFAULT_ALLOW`.
        internal: the peers are database pods too.
        peer: a description of the witness's peer.
    """

    pod: Endpoint
    direction: Direction
    rule: str
    internal: bool
    flows: Selector
    witness: Witness
    peer: str


@dataclass(frozen=True)
class RemainderGap:
    """A reason why a cluster's remainder is inexact in one direction.

    Attributes:
        may_deny: the unmodelled feature could deny flows that were computed as allowed.
    """

    cluster: str
    direction: Direction
    reason: str
    may_deny: bool = False


@dataclass(frozen=True)
class Remainder:
    """The undeclared flows. If both fields are empty, the policies allow nothing beyond the intent."""

    excess: tuple[ExcessFlows, ...] = ()
    unknown: tuple[RemainderGap, ...] = ()


def compute_remainder(
    plan: Plan, world: World, database: Sequence[Endpoint], transient: Iterable[IpAddress] = ()
) -> Remainder:
    """Return the flows to and from the database that the policies allow beyond `plan.policy`.

    Args:
        plan: its intent must have the role `database`.
        world: the policies and existing pods.
        database: the database pods among `world.endpoints`.
        transient: addresses of test pods and terminating pods, which a network set may still list.
    """
    assert plan.policy is not None
    evaluator, search = Evaluator(world), _Search(plan, PeerClasses(plan, world, transient), database)
    for pod in database:
        for direction in Direction:
            chains = build_chains(evaluator, pod, direction)
            for reason in describe_unmodelled(evaluator, pod, direction, chains):
                search.unknown.append(RemainderGap(pod.cluster, direction, reason, may_deny=True))
            for reason in (*describe_bypasses(world, pod, direction), *describe_rejected(world, pod, direction)):
                search.unknown.append(RemainderGap(pod.cluster, direction, reason))
            undeclared = none_of(intended_flows(plan, plan.policy, world, pod, direction))
            for rule, allowed in allowed_by_rule(chains).items():
                search.examine(pod, direction, rule, all_of(undeclared, allowed))
    return Remainder(tuple(search.excess.values()), tuple(dict.fromkeys(search.unknown)))


class _Search:
    def __init__(self, plan: Plan, peers: PeerClasses, database: Sequence[Endpoint]) -> None:
        assert plan.policy is not None
        role = plan.policy.role(DATABASE)
        self._role, self._ports = with_labels({role.key: role.value}), database_of(plan).ports
        self._peers, self._database = peers, database
        self._examined: set[tuple[str, Direction, str, Selector]] = set()
        self.excess: dict[tuple[str, Direction, str, bool], ExcessFlows] = {}
        self.unknown: list[RemainderGap] = []

    def examine(self, pod: Endpoint, direction: Direction, rule: str, flows: Selector) -> None:
        """Record a witness of a rule's undeclared flows, if it has any."""
        key = pod.cluster, direction, rule
        if (*key, flows) in self._examined:  # replicas mostly share their rules
            return
        self._examined.add((*key, flows))
        try:
            unknowns = [each for each in _UNKNOWNS if each.key in selector_keys(flows)]
            witnesses = list(self._witnesses(pod, all_of(*map(none_of, unknowns), flows)))
            certain = {internal for internal, *_ in witnesses}
            if unknowns and any(internal not in certain for internal, *_ in self._witnesses(pod, flows)):
                reason = f"{rule} may allow undeclared flows: {'; '.join(map(_UNKNOWNS.__getitem__, unknowns))}"
                self.unknown.append(RemainderGap(pod.cluster, direction, reason))
        except UndecidedError:
            self.unknown.append(
                RemainderGap(pod.cluster, direction, f"the conditions of {rule} exceed the solver's limits")
            )
            return
        for internal, part, witness in witnesses:
            peer = witness.describe_peer(self._peers.pods)
            self.excess.setdefault((*key, internal), ExcessFlows(pod, direction, rule, internal, part, witness, peer))

    def _witnesses(self, pod: Endpoint, flows: Selector) -> Iterator[tuple[bool, Selector, Witness]]:
        """Yield at most one witness with a non-database peer and one with a database peer."""
        if not solve(flows, PACKETS):
            return
        outside, inside = all_of(none_of(self._role), flows), all_of(self._role, flows)
        keys = selector_keys(inside)
        replicas = [*self._peers.existing((each for each in self._database if each is not pod), keys)]
        if witness := find_witness(outside, self._peers.classes(keys, pod.cluster), self._ports):
            yield False, outside, witness
        else:
            # A rule that admits other pods also admits them with the database label; do not report it twice.
            replicas += self._peers.classes(keys, pod.cluster)
        if witness := find_witness(inside, replicas, self._ports):
            yield True, inside, witness
