"""Find Calico rules that never match: contradictory, shadowed, or without a matching endpoint.

To find a shadowed rule, the solver proposes a packet that a rule matches. If an earlier rule or the end of a tier stops
that packet, all packets that it stops are excluded, and the solver proposes another. The rule is shadowed if none
remains.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from itertools import combinations, groupby
from operator import itemgetter

from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.calico.rules import (
    ALL_ICMP,
    ALL_PROTOCOLS,
    PROTOCOL_NUMBERS,
    CalicoAction,
    CalicoPolicy,
    CalicoRule,
    EntityRule,
    protocol_bit,
    protocol_bits,
)
from meshproof.analysis.policy.model import DeadRule, Direction, PolicySnapshot
from meshproof.analysis.policy.selectors.label_index import OverlapIndex, bit_positions, required_labels
from meshproof.analysis.policy.selectors.satisfiable import (
    UndecidedError,
    of_objects,
    push_negation,
    satisfiable,
    satisfiable_by_objects,
    satisfiable_by_subjects,
    solve,
)
from meshproof.analysis.policy.selectors.syntax import (
    And,
    Contains,
    EndsWith,
    Equal,
    Has,
    In,
    LabelTest,
    Not,
    NotEqual,
    NotIn,
    Or,
    Selector,
    StartsWith,
    Within,
    conjoin,
    conjuncts,
)
from meshproof.analysis.policy.sets import ALL_PORTS, IntervalSet, PortSet
from meshproof.model.formatting import format_list, grouped, pluralize

_IMPLICIT_LABEL_CONFLICT = "conflicts with the labels that Calico sets automatically"

MAX_SHADOWS = 64
"""The most rules that are considered to shadow a rule together. Beyond that, it is assumed to be reachable."""


def find_dead_calico_rules(snapshot: PolicySnapshot) -> tuple[DeadRule, ...]:
    """Return the Calico rules that can never match, for each cluster in evaluation order.

    A policy that applies to nothing is reported once, under its own path. Reasons that depend on existing endpoints are
    reported only for clusters with known pods.
    """
    return tuple(
        replace(dead, cluster=cluster)
        for cluster in policy_clusters(snapshot)
        for dead in DeadRuleFinder(ClusterView(snapshot, cluster), snapshot).find()
    )


def policy_clusters(snapshot: PolicySnapshot) -> tuple[str, ...]:
    """Return the clusters that have policies."""
    return tuple(dict.fromkeys(policy.cluster for policy in snapshot.policies))


class DeadRuleFinder:
    """Finds the Calico policy rules of one cluster that can never match."""

    def __init__(self, view: ClusterView, snapshot: PolicySnapshot) -> None:
        self._view = view
        self._snapshot = snapshot
        self._shadows = ShadowAnalysis(view)
        self._dual_stack = any(endpoint.ipv6_address for endpoint in snapshot.endpoints)

    def find(self) -> Iterator[DeadRule]:
        """Yield the rules that never match.

        A Kubernetes rule is converted to several Calico rules, and is yielded only if none of them can match.
        """
        for invalid, reason in self._view.invalid_policies:
            yield DeadRule(invalid.path, "invalid", explanation=f"invalid policy: {reason}")
        for tier in self._view.tiers:
            for policy in tier.policies:
                if dead_policy := self._dead_policy(policy):
                    yield dead_policy
                    continue
                for direction in Direction:
                    by_name = grouped((rule.name, self._dead_rule(policy, rule)) for rule in policy.rules[direction])
                    for expanded in by_name.values():
                        dead = [rule for rule in expanded if rule]
                        if len(dead) == len(expanded):
                            yield dead[0]

    def _dead_policy(self, policy: CalicoPolicy) -> DeadRule | None:
        path = policy.policy.path
        if policy.is_staged:
            return DeadRule(path, "staged-not-enforced", explanation="staged policies are not enforced")
        if reason := _unsatisfiable_reason(policy.selector):
            return DeadRule(
                path, "unsatisfiable-selector", explanation=f"the policy selector is unsatisfiable: {reason}"
            )
        if satisfiable_by_subjects(policy.selector) is False:
            reason = f"the policy selector {_IMPLICIT_LABEL_CONFLICT}"
            return DeadRule(path, "unsatisfiable-by-implicit-labels", explanation=reason)
        if self._view.has_pods and not self._view.selected(policy):
            reason = explain_unmatched(self._view, self._snapshot, policy.selector, subjects=True)
            return DeadRule(path, "selects-no-endpoints", explanation=f"the policy selects no endpoint: {reason}")
        return None

    def _dead_rule(self, policy: CalicoPolicy, rule: CalicoRule) -> DeadRule | None:
        if dead := _contradiction(rule):
            return dead
        if rule.direction not in policy.types:
            types = format_list(sorted(direction.value for direction in policy.types))
            return DeadRule(
                rule.name,
                "direction-not-in-types",
                explanation=f"{rule.direction.value} rules are ignored because `types` lists only {types}",
            )
        if self._view.has_pods and (dead := self._unmatched(policy, rule)):
            return dead
        if (shadows := self._shadows.shadowing_rules(policy, rule)) and not self._reachable_over_ipv6(rule, shadows):
            return DeadRule(
                rule.name,
                "shadowed",
                by=", ".join(shadows),
                explanation=f"shadowed by {format_list(shadows)}",
            )
        return None

    def _reachable_over_ipv6(self, rule: CalicoRule, shadows: tuple[str, ...]) -> bool:
        """Return whether IPv6 packets may get past the rules that shadow a rule over IPv4."""
        policies = (policy for tier in self._view.tiers for policy in tier.policies)
        earlier = (other for policy in policies for other in policy.rules[rule.direction] if other.name in shadows)
        return self._dual_stack and 6 in rule.families and any(6 not in other.families for other in earlier)

    def _unmatched(self, policy: CalicoPolicy, rule: CalicoRule) -> DeadRule | None:
        """Return a `DeadRule` if a rule's selector or named ports match no existing endpoint; otherwise None."""
        entities = {True: (rule.destination, "destination"), False: (rule.source, "source")}
        for is_destination, (entity, name) in entities.items():
            is_subject = is_destination is (rule.direction is Direction.INGRESS)
            members = self._view.selected(policy) if is_subject else self._view.index.universe
            if entity.selector.included is not None:
                members &= self._view.index.select(entity.selector.included)
                if not members:
                    reason = explain_unmatched(
                        self._view, self._snapshot, entity.selector.included, subjects=is_subject
                    )
                    return DeadRule(rule.name, "no-matching-peers", explanation=f"the {name} matches nothing: {reason}")
            if reason := self._undefined_ports(rule, entity, members):
                return DeadRule(rule.name, "named-port-undefined", explanation=reason)
        return None

    def _undefined_ports(self, rule: CalicoRule, entity: EntityRule, members: int) -> str:
        """Return an explanation if a rule's source or destination has only named ports, all undefined; else "".

        `entity` is that source or destination. `members` is the bitset of the endpoints that may define the ports.
        """
        if entity.ports is None or entity.ports.numbers or not entity.ports.names:
            return ""
        for name in entity.ports.names:
            if any(
                rule.protocols & protocol_bit(protocol) for protocol, _ in self._view.resolve_named_port(name, members)
            ):
                return ""
        names = format_list([f'"{name}"' for name in sorted(entity.ports.names)])
        return f"no matching endpoint has {_protocol_names(rule.protocols)}port named {names}"


def _contradiction(rule: CalicoRule) -> DeadRule | None:
    """Return a `DeadRule` if a rule's own fields exclude every packet; otherwise None."""
    for entity, name in ((rule.source, "source"), (rule.destination, "destination")):
        if dead := _entity_contradiction(rule, entity, name):
            return dead
    if rule.ignored:
        return DeadRule(rule.name, "contradictory-nets", explanation="Felix ignores a rule with a /0 CIDR in notNets")
    if not rule.protocols or (rule.icmp is not None and not rule.icmp):
        return DeadRule(rule.name, "contradictory-protocol", explanation="notProtocol or notICMP excludes every packet")
    if not rule.families:
        return DeadRule(rule.name, "contradictory-ip-version", explanation="the rule mixes IPv4 and IPv6 criteria")
    return None


def _entity_contradiction(rule: CalicoRule, entity: EntityRule, name: str) -> DeadRule | None:
    selector = entity.selector.included
    if selector is not None:
        if conflict := _unsatisfiable_reason(selector):
            reason = f"the {name} selector is unsatisfiable: {conflict}"
            return DeadRule(rule.name, "unsatisfiable-selector", explanation=reason, conflict=conflict)
        if satisfiable_by_objects(selector) is False:
            reason = f"the {name} selector {_IMPLICIT_LABEL_CONFLICT}; only a manually labelled resource could match"
            return DeadRule(rule.name, "unsatisfiable-by-implicit-labels", explanation=reason)
    if entity.ports is None and not entity.port_numbers:
        return DeadRule(rule.name, "contradictory-ports", explanation=f"{name}.notPorts excludes every port")
    if entity.ports is not None and not entity.ports.names and not entity.port_numbers:
        return DeadRule(rule.name, "contradictory-ports", explanation=f"{name}.notPorts covers all of {name}.ports")
    if not entity.nets and 4 in rule.families:
        return DeadRule(rule.name, "contradictory-nets", explanation=f"{name}.notNets excludes every matching IP")
    return None


def _unsatisfiable_reason(selector: Selector) -> str:
    """Explain why a selector is unsatisfiable; "" if it is satisfiable or undecided."""
    return explain_conflict(selector) if satisfiable(selector) is False else ""


def _protocol_names(protocols: int) -> str:
    names = [name for name in PROTOCOL_NUMBERS if protocols & protocol_bits(name)]
    return "a " if protocols == ALL_PROTOCOLS else f"a {' or '.join(names)} "


class ShadowAnalysis:
    """Finds the Calico rules of one cluster that no packet reaches, because earlier rules or tiers decide it first."""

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
                    **{key: str(numbers.intervals[0][0]) for key, numbers in solution.numbers.items()},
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
        """Yield (name, condition) for each rule and each end-of-tier deny that is evaluated before the rule `until`.

        The condition describes the packets that are decided there, and so never reach `until`.
        """
        candidates = bit_positions(self._overlaps.candidates(required_labels(policy.selector)))
        for tier, entries in groupby((self._enforced[number] for number in candidates), key=itemgetter(0)):
            policies = [other for _, other in entries if until.direction in other.types and _same_stage(policy, other)]
            not_passed: list[Selector] = []
            for owner, rule in ((other, rule) for other in policies for rule in other.rules[until.direction]):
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
        """Return a solver condition that holds for the endpoints that a policy selects.

        It lists the existing endpoints if the cluster's pods are known, and otherwise tests the selector's labels.
        """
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
    """Return whether `other` applies at every stage at which `policy` does: normal, forwarded, untracked, pre-DNAT."""
    stages = {(other.untracked, other.pre_dnat) for other in (policy, other)}
    return len(stages) == 1 and (other.apply_on_forward or not policy.apply_on_forward)


def _criteria(entity: EntityRule) -> Iterator[Selector]:
    """Yield the solver conditions that a rule's source or destination puts on a packet's address, port and labels.

    Keys that are not labels, such as "IP address", contain a space, so they cannot collide with a label key.
    """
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
    return IntervalSet.of((position, position) for position in bit_positions(bits))


def explain_unmatched(view: ClusterView, snapshot: PolicySnapshot, selector: Selector, *, subjects: bool) -> str:
    """Explain why a selector matches no endpoint: name the missing label, or the remote pods that would match.

    Set `subjects` for a selector of the endpoints that a policy applies to, as opposed to a rule's peers.
    """
    remote = view.remote_index.select(selector)
    pods = pluralize(remote.bit_count(), "pod")
    if remote and subjects:
        return f"{pods} in other clusters would match, but a policy applies only to the local cluster"
    if remote and not snapshot.options.federation:
        clusters = format_list(sorted({view.remote_pods[number].cluster for number in bit_positions(remote)}))
        return f"{pods} in {clusters} would match, but remote pods require federation or network sets with these labels"
    for term in conjuncts(selector):
        if isinstance(term, LabelTest | Not) and not view.index.select(term):
            return _describe_missing(view, term)
    return f"no endpoint matches {selector.canonical}"


def _describe_missing(view: ClusterView, term: Selector) -> str:
    if not isinstance(term, Has | Equal | In):
        return f"no endpoint matches {term.canonical}"
    if not (values := view.index.values(term.key)):
        return f"no endpoint has the label {term.key}"
    return f"no endpoint matches {term.canonical}; found {_quoted(frozenset(values))}"


def explain_conflict(selector: Selector) -> str:
    """Describe the smallest contradiction, of up to three terms, in an unsatisfiable selector."""
    literals = _literals(selector) or []
    for size in (1, 2, 3):
        for subset in combinations(literals, size):
            if satisfiable(conjoin(*subset)) is False:
                return _describe_conflict(subset)
    return f"no label set satisfies {selector.canonical}"


def _literals(selector: Selector) -> list[Selector] | None:
    """Return the single label tests, possibly negated, that a selector joins with `&&`; None if it has an `||`."""
    match push_negation(selector):
        case And(terms):
            parts = [_literals(term) for term in terms]
            return None if None in parts else [literal for part in parts if part for literal in part]
        case Or():
            return None
        case literal:
            return [literal]


def _describe_conflict(literals: tuple[Selector, ...]) -> str:
    match literals:
        case (Equal(key, first), Equal(_, second)):
            return f'the label {key} cannot be both "{first}" and "{second}": a label has one value'
        case (In(key, _),):
            return f"the label {key} is compared with an empty set"
        case (LabelTest(key), *_) | (Not(LabelTest(key)), *_):
            constraints = [_describe_literal(literal) for literal in literals]
            return f"the label {key} cannot simultaneously {' and '.join(constraints)}"
    return f"{conjoin(*literals).canonical} matches nothing"


def _describe_literal(literal: Selector) -> str:
    """Describe a single label test as a verb phrase, such as 'be "web"' or "be absent"."""
    match literal:
        case Equal(_, value) | Not(NotEqual(_, value)):
            return f'be "{value}"'
        case NotEqual(_, value) | Not(Equal(_, value)):
            return f'differ from "{value}"'
        case In(_, values) | Not(NotIn(_, values)):
            return f"be one of {_quoted(values)}"
        case NotIn(_, values) | Not(In(_, values)):
            return f"be none of {_quoted(values)}"
        case Has():
            return "be present"
        case Not(Has()):
            return "be absent"
    return _describe_substring_test(literal) or literal.canonical


def _describe_substring_test(literal: Selector) -> str | None:
    match literal:
        case Contains(_, value):
            return f'contain "{value}"'
        case Not(Contains(_, value)):
            return f'not contain "{value}"'
        case StartsWith(_, value):
            return f'start with "{value}"'
        case Not(StartsWith(_, value)):
            return f'not start with "{value}"'
        case EndsWith(_, value):
            return f'end with "{value}"'
        case Not(EndsWith(_, value)):
            return f'not end with "{value}"'
    return None


def _quoted(values: frozenset[str]) -> str:
    return format_list([f'"{value}"' for value in sorted(values)]) or "no values"
