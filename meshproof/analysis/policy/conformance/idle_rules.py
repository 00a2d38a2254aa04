"""Find the requirements that can fail because a policy rule matches no peer.

Its peers say nothing, since they may be what is mistyped. Its action, direction, ports and subject still do.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import product

from meshproof.analysis.policy.additive import AdditiveRule
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.calico.rules import CalicoAction, EntityRule
from meshproof.analysis.policy.conformance.observed import planned_pod
from meshproof.analysis.policy.conformance.required import DeniedConnection, required_connections
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import TIERED_KINDS, DeadRule, Direction, Flow, Policy
from meshproof.analysis.policy.selection import selected_directions
from meshproof.model.facts import Policies
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan

_CLIENTS, _OPEN_FLOWS, _DATABASE_PORTS = "NET-POL-012", "NET-FLOW-001", "NET-POD-022"
_UNDECLARED = ("NET-POL-007", "NET-POL-011", "NET-POL-013", "NET-POL-015", "NET-FLOW-002")


@dataclass(frozen=True)
class _Rule:
    """A rule of any engine. A Pass can do both; `covers` ignores the peers."""

    policy: Policy
    direction: Direction
    may_allow: bool
    may_deny: bool
    covers: Callable[[Flow], bool]


class IdleRules:
    """Holds the rules that match nothing against the connections that policy denies."""

    def __init__(self, plan: Plan, policies: Policies) -> None:
        self._plan, self._policies = plan, policies

    def effects(self, dead: Sequence[DeadRule]) -> tuple[str, ...] | None:
        """Return the ids of the requirements that can be violated for lack of these rules; None if that is unknown."""
        rules = [self._rules[key] for rule in dead if (key := (rule.cluster, rule.rule)) in self._rules]
        if len(rules) < len(dead) or any(map(self._is_for_absent_database, rules)):
            return None
        effects: list[str] = []
        if allowing := [rule for rule in rules if rule.may_allow]:
            # A rule for only some of the denied ports between two roles is not the one that is missing.
            effects += (name for name, group in self._denied if all(self._admits(allowing, each) for each in group))
        if _CLIENTS in effects:  # the probes of the database's ports are clients
            effects.append(_DATABASE_PORTS)
        if any(rule.may_deny for rule in rules):
            effects += _UNDECLARED
        return tuple(dict.fromkeys(effects))

    def _is_for_absent_database(self, rule: _Rule) -> bool:
        """Without real pods no connection is known to be denied, but those of test pods can still fail."""
        cluster, required = rule.policy.cluster, required_connections(self._policies, self._plan)
        if required.database(cluster):
            return False
        return bool(selected_directions(required.snapshot, rule.policy, planned_pod(self._plan, cluster)))

    def _admits(self, rules: Iterable[_Rule], connection: DeniedConnection) -> bool:
        denial, snapshot = connection.denial, self._evaluator.snapshot
        return any(
            (rule.policy.cluster, rule.direction) == (denial.pod.cluster, denial.direction)
            and rule.covers(denial.flow)
            and (rule.policy.kind in TIERED_KINDS or selected_directions(snapshot, rule.policy, denial.pod))
            for rule in rules
        )

    @cached_property
    def _evaluator(self) -> Evaluator:
        return Evaluator(required_connections(self._policies, self._plan).snapshot)

    @cached_property
    def _denied(self) -> list[tuple[str, list[DeniedConnection]]]:
        """The denied connections and their requirement, grouped by their ends and the direction that is denied."""
        plan, required = self._plan, required_connections(self._policies, self._plan)
        denied = [
            *product(["NET-POL-005"], required.denied_from_database()),
            *product(["NET-POL-009"], required.denied_to_dns()),
            *product([_CLIENTS], required.denied_to_database()),
        ]
        for flow in (flow for flow in plan.flows if not flow.closed):
            for region in plan.source_regions(flow):
                denied += product([_OPEN_FLOWS], required.denied_of_flow(flow, region))
        groups = grouped(
            ((name, each.source.description, each.target.description, each.denial.direction), each)
            for name, each in denied
        )
        return [(key[0], group) for key, group in groups.items()]

    @cached_property
    def _rules(self) -> dict[tuple[str, str], _Rule]:
        return {(rule.policy.cluster, path): rule for path, rule in self._all_rules()}

    def _all_rules(self) -> Iterator[tuple[str, _Rule]]:
        engine = self._evaluator.engine
        if isinstance(engine, CalicoEngine):
            for region in self._plan.regions:
                yield from _calico_rules(engine, region.name)
            return
        for spec in (*engine.index.specs, *engine.cluster_policies.specs):
            for rule in spec.rules:
                covers = partial(_has_port, rule)
                yield rule.path, _Rule(spec.policy, rule.direction, not rule.deny, rule.deny or rule.passes, covers)


def _calico_rules(engine: CalicoEngine, cluster: str) -> Iterator[tuple[str, _Rule]]:
    view = engine.view(cluster)
    for policy in (policy for tier in view.tiers for policy in tier.policies):
        for rule in (rule for rules in policy.rules.values() for rule in rules):
            ports = EntityRule(ports=rule.destination.ports, not_ports=rule.destination.not_ports)
            covers = partial(view.matches, replace(rule, source=EntityRule(), destination=ports))
            may_allow = rule.action in (CalicoAction.ALLOW, CalicoAction.PASS)
            may_deny = rule.action in (CalicoAction.DENY, CalicoAction.PASS)
            yield rule.name, _Rule(policy.policy, rule.direction, may_allow, may_deny, covers)


def _has_port(rule: AdditiveRule, flow: Flow) -> bool:
    return rule.ports is None or any(port.covers(flow) for port in rule.ports)
