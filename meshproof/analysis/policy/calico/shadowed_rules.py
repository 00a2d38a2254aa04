"""Find Calico rules that are shadowed by earlier rules or tiers.

The solver proposes a packet that a rule matches. If an earlier rule or the end of a tier stops that packet, all packets
that it stops are excluded, and the solver proposes another. The rule is shadowed if none remains.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from itertools import groupby
from operator import itemgetter

from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.calico.rules import ALL_ICMP, CalicoAction, CalicoPolicy, CalicoRule, EntityRule
from meshproof.analysis.policy.selectors.label_index import bit_positions
from meshproof.analysis.policy.selectors.overlaps import OverlapIndex, required_labels
from meshproof.analysis.policy.selectors.satisfiable import UndecidedError, of_objects, solve
from meshproof.analysis.policy.selectors.terms import And, Has, LabelTest, Not, Or, Selector, Within
from meshproof.analysis.policy.sets.intervals import IntervalSet
from meshproof.analysis.policy.sets.ports import ALL_PORTS, PortSet

MAX_SHADOWS = 64
"""A rule that more rules than this would have to shadow together is assumed to be reachable."""


class ShadowAnalysis:
    """Finds the shadowed rules of one cluster."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._enforced = [(tier, policy) for tier in view.tiers for policy in tier.policies if not policy.is_staged]
        self._overlaps = OverlapIndex([required_labels(policy.selector) for _, policy in self._enforced])
        self._conditions: dict[int, Selector] = {}

    def shadowing_rules(self, policy: CalicoPolicy, rule: CalicoRule) -> tuple[str, ...]:
        """Return the names of the rules that shadow `rule`, in evaluation order; a single name if one rule suffices.

        The result is empty if the rule may be reachable. IPv6-only rules are not analysed.
        """
        earlier = list(self._earlier(policy, rule)) if 4 in rule.families else []
        packets = self._condition(policy, rule)
        shadows: dict[int, Selector] = {}
        try:
            while earlier and (solution := solve(packets, *shadows.values())):
                packet = {
                    **solution.labels,
                    **{key: str(each.intervals[0][0]) for key, each in solution.numbers.items()},
                }
                first = next((index for index, (_, stopped) in enumerate(earlier) if stopped.matches(packet)), None)
                if first is None or len(shadows) == MAX_SHADOWS:
                    return ()
                shadows[first] = Not(earlier[first][1])
            sole = [index for index in sorted(shadows) if solve(packets, shadows[index]) is None]
        except UndecidedError:
            return ()
        return tuple(dict.fromkeys(earlier[index][0] for index in sole[:1] or sorted(shadows)))

    def _earlier(self, policy: CalicoPolicy, until: CalicoRule) -> Iterator[tuple[str, Selector]]:
        """Yield the name of each rule and tier end before a rule, and the packets that it keeps from that rule."""
        candidates = bit_positions(self._overlaps.candidates(required_labels(policy.selector)))
        for tier, entries in groupby((self._enforced[number] for number in candidates), key=itemgetter(0)):
            policies = [each for _, each in entries if until.direction in each.types and _same_stage(policy, each)]
            not_passed: list[Selector] = []
            for owner, rule in ((each, rule) for each in policies for rule in each.rules[until.direction]):
                if rule is until:
                    return
                if rule.action is CalicoAction.LOG or 4 not in rule.families or rule.ignored or rule.layer_7:
                    continue
                if rule.action is CalicoAction.PASS and tier.name != policy.tier:
                    not_passed.append(Not(self._condition(owner, rule)))
                else:
                    matched = self._condition(owner, rule)
                    yield rule.name, And((matched, *not_passed)) if not_passed else matched
            if tier.default_deny and policy.is_normal:
                yield f"tier/{tier.name}/end", And((Or(tuple(map(self._selected, policies))), *not_passed))

    def _selected(self, policy: CalicoPolicy) -> Selector:
        """Match the selected endpoints by number, or by label if there is no pod inventory."""
        if self._view.has_pods:
            return Within("endpoint", _members(self._view.selected(policy)))
        return _with_prefix("endpoint:", of_objects(policy.selector))

    def _condition(self, policy: CalicoPolicy, rule: CalicoRule) -> Selector:
        if id(rule) not in self._conditions:
            self._conditions[id(rule)] = And(
                (
                    self._selected(policy),
                    Within("protocol", _members(rule.protocols)),
                    Within("icmp", ALL_ICMP if rule.icmp is None else rule.icmp),
                    _with_prefix("source:", And(tuple(_criteria(rule.source)))),
                    _with_prefix("destination:", And(tuple(_criteria(rule.destination)))),
                )
            )
        return self._conditions[id(rule)]


def _same_stage(policy: CalicoPolicy, other: CalicoPolicy) -> bool:
    """Return whether `other` is evaluated wherever `policy` is."""
    stages = {(each.untracked, each.pre_dnat) for each in (policy, other)}
    return len(stages) == 1 and (other.apply_on_forward or not policy.apply_on_forward)


def _criteria(entity: EntityRule) -> Iterator[Selector]:
    """Yield the conditions on one end of a packet. Their keys have a space, which no label key has."""
    yield Within("IP address", entity.nets)
    yield Within("port number", ALL_PORTS)
    if entity.ports is not None:
        yield _ports(entity.ports)
    yield Not(_ports(entity.not_ports))
    if entity.selector.included is not None:
        yield And((Has("known resource"), of_objects(entity.selector.included)))
    # An address can belong to several resources, so these are compared by their text only.
    if entity.selector.excluded is not None:
        yield Has(f"not selected by {entity.selector.excluded.canonical}")
    if entity.service is not None:
        yield Has(f"backend of {'/'.join(entity.service)}")
    yield from (Has(f"address of {domain}") for domain in entity.domains)


def _ports(ports: PortSet) -> Selector:
    return Or((Within("port number", ports.numbers), *(Has(f"port {name}") for name in sorted(ports.names))))


def _with_prefix(prefix: str, selector: Selector) -> Selector:
    return selector.map_leaves(
        lambda leaf: replace(leaf, key=prefix + leaf.key) if isinstance(leaf, LabelTest) else leaf
    )


@lru_cache(maxsize=4096)
def _members(bits: int) -> IntervalSet:
    return IntervalSet.of((each, each) for each in bit_positions(bits))
