"""Translate Calico tiers and rules into flow sets; the symbolic form of `ClusterView.matches`."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import groupby

from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.calico.cluster_view import ClusterView, EnforcementStage
from meshproof.analysis.policy.calico.evaluation import VXLAN_PORT
from meshproof.analysis.policy.calico.rules import PROTOCOL_NUMBERS, CalicoAction, CalicoRule, EntityRule
from meshproof.analysis.policy.identity import Identities
from meshproof.analysis.policy.model import Direction, Endpoint, HostEndpoint, NetworkSet, PolicySnapshot, Protocol
from meshproof.analysis.policy.selectors import endpoint_labels as labels
from meshproof.analysis.policy.selectors.label_index import bit_positions
from meshproof.analysis.policy.selectors.syntax import Equal, Has, LabelTest, Selector
from meshproof.analysis.policy.sets import PortSet, address_number, dual_stack_set
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.flows import (
    ADDRESS,
    ALL_FLOWS,
    RuleChain,
    RuleMatch,
    all_of,
    among,
    any_of,
    constant,
    none_of,
    with_protocol,
    within,
)

_ATTRIBUTES = {
    labels.NAMESPACE: flows.NAMESPACE,
    labels.NAMESPACE_PREFIX + labels.NAME: flows.NAMESPACE,
    labels.SERVICE_ACCOUNT: flows.ACCOUNT,
    labels.ACCOUNT_PREFIX + labels.NAME: flows.ACCOUNT,
}
_FAMILIES = {4: flows.IPV4, 6: flows.IPV6}
_VXLAN = RuleMatch(
    "encapsulated-by-pod", CalicoAction.DENY, all_of(with_protocol(Protocol.UDP), among(flows.PORT, [VXLAN_PORT]))
)


def calico_chains(
    snapshot: PolicySnapshot, view: ClusterView, pod: Endpoint, direction: Direction
) -> Iterator[RuleChain]:
    """Yield the ordered rule list of each Calico tier that applies to a pod. Host endpoint policies are ignored."""
    member = view.position_of(pod)
    if member is None:
        return
    if direction is Direction.EGRESS:
        yield RuleChain((_VXLAN,), drops=False)
    translator = _Translator(snapshot, view, pod)
    for tier, policies in view.applicable_policies(member, direction, EnforcementStage.NORMAL):
        matches: list[RuleMatch] = []
        for _, tied in groupby(policies, key=lambda policy: policy.precedence):
            matches += _in_any_order([translator.rules(policy.rules[direction]) for policy in tied])
        yield RuleChain(tuple(matches), tier.default_deny)


def _in_any_order(policies: list[list[RuleMatch]]) -> list[RuleMatch]:
    """Merge the rules of Calico policies with the same `order` into one list that covers any evaluation order.

    Where the policies disagree, the most permissive action wins if the assumption `TIE` holds, and else the strictest.
    """
    matches = [match for rules in policies for match in rules]
    if sum(map(bool, policies)) < 2 or len({match.action for match in matches}) < 2:
        return matches
    by_action: dict[CalicoAction, list[RuleMatch]] = {action: [] for action in CalicoAction}
    for rules in policies:
        for index, match in enumerate(rules):
            earlier = (other.flows for other in rules[:index] if other.action is not match.action)
            by_action[match.action].append(replace(match, flows=all_of(match.flows, none_of(*earlier))))
    denying, passing = by_action[CalicoAction.DENY], by_action[CalicoAction.PASS]
    strict = (replace(match, flows=all_of(match.flows, none_of(flows.TIE))) for match in (*denying, *passing))
    return [*strict, *by_action[CalicoAction.ALLOW], *passing, *denying]


@dataclass(frozen=True)
class _Translator:
    snapshot: PolicySnapshot
    view: ClusterView
    pod: Endpoint

    def rules(self, rules: Iterable[CalicoRule]) -> list[RuleMatch]:
        return [
            RuleMatch(rule.name, rule.action, self._rule(rule)) for rule in rules if rule.action is not CalicoAction.LOG
        ]

    def _rule(self, rule: CalicoRule) -> Selector:
        sides = [(rule.source, flows.SOURCE_PORT), (rule.destination, flows.PORT)]
        peer, local = sides if rule.direction is Direction.INGRESS else sides[::-1]
        return all_of(
            constant(not rule.ignored),
            among(flows.PROTOCOL, bit_positions(rule.protocols)),
            ALL_FLOWS if len(rule.families) > 1 else any_of(*(_FAMILIES[family] for family in rule.families)),
            ALL_FLOWS if rule.icmp is None else within(flows.ICMP, rule.icmp),
            *self._selected_pod(*local),
            *self._peer(*peer, rule.action),
        )

    def _selected_pod(self, side: EntityRule, port: str) -> Iterator[Selector]:
        """Yield the conditions that a rule's source or destination (`side`) puts on the pod that the policy selects.

        `port` is the flow attribute to test: the source or the destination port.
        If the pod has no IPv6 address yet, it is assumed that it could get any IPv6 address.
        """
        members, select = self.view.resources_at(self.pod.address), self.view.index.select
        yield constant(side.selector.included is None or members & select(side.selector.included))
        yield constant(side.selector.excluded is None or not members & select(side.selector.excluded))
        yield constant(not side.domains)
        if (side.nets, side.nets_v6) != (EntityRule.nets, EntityRule.nets_v6):
            own = self.pod.ipv6_address
            ipv6 = constant(address_number(own) in side.nets_v6) if own else within(flows.OWN_IPV6, side.nets_v6)
            yield any_of(all_of(flows.IPV4, constant(int(self.pod.address) in side.nets)), all_of(flows.IPV6, ipv6))
        if side.service is not None:
            service = self.view.service(side.service)
            yield any_of(
                *(
                    all_of(with_protocol(protocol), among(port, [number])) if port == flows.PORT else ALL_FLOWS
                    for address, protocol, number in (service.backends if service else ())
                    if address == self.pod.address
                )
            )
        yield _ports(side, port, lambda name: flows.own_port(name, self.pod, port))

    def _peer(self, side: EntityRule, port: str, action: CalicoAction) -> Iterator[Selector]:
        yield within(ADDRESS, side.nets | side.nets_v6)
        if side.selector.included is not None:
            yield self._selected(side.selector.included, by_domain=port == flows.PORT and action is CalicoAction.ALLOW)
        if side.selector.excluded is not None:
            yield none_of(self._selected(side.selector.excluded))
        if side.domains:
            yield _domains(side.domains)
        if side.service is not None:
            yield self._backends(side.service, port, action)
        yield _ports(side, port, lambda name: self._named_port(name, port, side))

    @property
    def _local(self) -> Selector:
        return Equal(flows.CLUSTER, Identities(self.snapshot).cluster_name(self.pod.cluster))

    @property
    def _known_pods(self) -> Selector:
        return Has(flows.CLUSTER) if self.snapshot.options.federation else self._local

    def _selected(self, selector: Selector, *, by_domain: bool = False) -> Selector:
        """Return a condition for the peers that a selector matches: pods by label, all others by address."""
        known = [self.view.resources[number] for number in bit_positions(self.view.index.select(selector))]
        sets = [peer for peer in known if isinstance(peer, NetworkSet)]
        return any_of(
            all_of(self._known_pods, selector.map_leaves(_to_peer_test)),
            within(ADDRESS, dual_stack_set(net for network_set in sets for net in network_set.nets)),
            among(ADDRESS, (address for peer in known if isinstance(peer, HostEndpoint) for address in peer.addresses)),
            *(_domains(frozenset(network_set.domains)) for network_set in sets if network_set.domains and by_domain),
        )

    def _named_port(self, name: str, port: str, side: EntityRule) -> Selector:
        """Return a condition for the flows on a named port of the pods and host endpoints that `side` selects."""
        selector = side.selector.included or ALL_FLOWS
        known = [self.view.resources[number] for number in bit_positions(self.view.index.select(selector))]
        on_pods = flows.peer_port(name, (peer for peer in known if isinstance(peer, Endpoint)), port)
        on_hosts = (
            (address, protocol, number)
            for host in known
            if isinstance(host, HostEndpoint)
            for address in host.addresses
            for port_name, protocol, number in host.ports
            if port_name == name
        )
        return any_of(
            all_of(self._known_pods, selector.map_leaves(_to_peer_test), on_pods), flows.sockets(on_hosts, port)
        )

    def _backends(self, name: tuple[str, str], port: str, action: CalicoAction) -> Selector:
        """Return a condition for the flows whose peer is a backend of the Service `name`, or a future pod it selects.

        `port` is the flow attribute with the peer's port. The rule's `action` matters only if the Service's backends or
        ports are unknown; see `flows.unresolved`.
        """
        service = self.view.service(name)
        if service is None or not (service.selector or service.backends):
            return flows.unresolved(action)
        future = all_of(
            Has(flows.HYPOTHETICAL),
            self._local,
            Equal(flows.NAMESPACE, service.namespace),
            flows.with_labels(service.selector) if service.selector else flows.NO_FLOWS,
        )
        if port == flows.SOURCE_PORT:
            return any_of(among(ADDRESS, (address for address, *_ in service.backends)), future)
        targets = sorted({(protocol, number) for _, protocol, number in service.backends})
        ports = [all_of(with_protocol(protocol), among(port, [number])) for protocol, number in targets]
        return any_of(flows.sockets(service.backends), all_of(future, any_of(*ports or [flows.unresolved(action)])))


def _ports(side: EntityRule, key: str, named: Callable[[str], Selector]) -> Selector:
    def matching(ports: PortSet) -> Selector:
        return any_of(within(key, ports.numbers), *map(named, sorted(ports.names)))

    if side.ports is None and not side.not_ports:
        return ALL_FLOWS
    return all_of(
        any_of(with_protocol(*PORT_PROTOCOLS), among(flows.PROTOCOL, [PROTOCOL_NUMBERS["UDPLite"]])),
        ALL_FLOWS if side.ports is None else matching(side.ports),
        none_of(matching(side.not_ports)),
    )


def _domains(names: frozenset[str]) -> Selector:
    return all_of(Equal(flows.KIND, flows.WORLD), flows.with_names(names))


def _to_peer_test(test: Selector) -> Selector:
    """Rewrite a term of a Calico selector as a condition on flows, which tests the same label of the peer pod."""
    if not isinstance(test, LabelTest):
        return test
    key = test.key
    if key == labels.ORCHESTRATOR:
        return constant(test.matches({key: labels.KUBERNETES}))
    if key in _ATTRIBUTES:
        return replace(test, key=_ATTRIBUTES[key])
    if key.startswith(labels.NAMESPACE_PREFIX):
        return replace(test, key=flows.namespace_label(key.removeprefix(labels.NAMESPACE_PREFIX)))
    if key.startswith(labels.ACCOUNT_PREFIX):
        return replace(test, key=flows.ACCOUNT_LABEL + key.removeprefix(labels.ACCOUNT_PREFIX))
    return replace(test, key=flows.LABEL + key)
