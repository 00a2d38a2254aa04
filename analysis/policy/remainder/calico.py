"""Translate Calico tiers and rules into flow sets; the symbolic form of `ClusterView.matches`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from analysis.policy.additive import WITH_PORTS
from analysis.policy.calico.cluster_view import ClusterView, Stage
from analysis.policy.calico.evaluation import VXLAN_PORT
from analysis.policy.calico.rules import PROTOCOL_NUMBERS, Action, Rule, Side
from analysis.policy.identity import Identities
from analysis.policy.model import Direction, Endpoint, HostEndpoint, NetworkSet, Protocol, World
from analysis.policy.remainder import flows
from analysis.policy.remainder.flows import (
    ADDRESS,
    EVERY,
    Chain,
    Match,
    all_of,
    among,
    any_of,
    constant,
    none_of,
    over,
    within,
)
from analysis.policy.selectors import endpoint_labels as labels
from analysis.policy.selectors.label_index import numbers_of
from analysis.policy.selectors.terms import Equal, Has, In, LabelTest, Selector
from analysis.policy.sets.cidrs import dual_stack
from analysis.policy.sets.ports import Ports

_ATTRIBUTES = {
    labels.NAMESPACE: flows.NAMESPACE,
    labels.NAMESPACE_PREFIX + labels.NAME: flows.NAMESPACE,
    labels.SERVICE_ACCOUNT: flows.ACCOUNT,
    labels.ACCOUNT_PREFIX + labels.NAME: flows.ACCOUNT,
}
_FAMILIES = {4: flows.IPV4, 6: flows.IPV6}
_VXLAN = Match("encapsulated-by-pod", Action.DENY, all_of(over(Protocol.UDP), among(flows.PORT, [VXLAN_PORT])))


def calico_chains(world: World, view: ClusterView, pod: Endpoint, direction: Direction) -> Iterator[Chain]:
    """Yield a chain for each tier that applies to a pod. Host endpoint policies are ignored."""
    member = view.number(pod)
    if member is None:
        return
    if direction is Direction.EGRESS:
        yield Chain((_VXLAN,), drops=False)
    translator = _Translator(world, view, pod)
    for tier, policies in view.standing(member, direction, Stage.NORMAL):
        rules = (rule for policy in policies for rule in policy.rules[direction] if rule.action is not Action.LOG)
        yield Chain(tuple(Match(rule.name, rule.action, translator.rule(rule)) for rule in rules), tier.drops)


@dataclass(frozen=True)
class _Translator:
    world: World
    view: ClusterView
    pod: Endpoint

    def rule(self, rule: Rule) -> Selector:
        sides = [(rule.source, flows.SOURCE_PORT), (rule.destination, flows.PORT)]
        peer, local = sides if rule.direction is Direction.INGRESS else sides[::-1]
        return all_of(
            constant(not rule.ignored),
            among(flows.PROTOCOL, numbers_of(rule.protocols)),
            EVERY if len(rule.families) > 1 else any_of(*(_FAMILIES[each] for each in rule.families)),
            EVERY if rule.icmp is None else within(flows.ICMP, rule.icmp),
            *self._own(*local),
            *self._peer(*peer, rule.action),
        )

    def _own(self, side: Side, port: str) -> Iterator[Selector]:
        """Yield the conditions on the selected pod. Only its IPv6 address is unknown."""
        members, select = self.view.at(self.pod.address), self.view.index.select
        yield constant(side.peer.known is None or members & select(side.peer.known))
        yield constant(side.peer.excluded is None or not members & select(side.peer.excluded))
        yield constant(not side.domains)
        if (side.nets, side.nets_v6) != (Side.nets, Side.nets_v6):
            yield any_of(
                all_of(flows.IPV4, constant(int(self.pod.address) in side.nets)),
                all_of(flows.IPV6, within(flows.OWN_IPV6, side.nets_v6)),
            )
        if side.service is not None:
            service = self.view.service(side.service)
            yield any_of(
                *(
                    all_of(over(protocol), among(port, [number])) if port == flows.PORT else EVERY
                    for address, protocol, number in (service.backends if service else ())
                    if address == self.pod.address
                )
            )
        yield _ports(side, port, lambda name: flows.own_port(name, self.pod, port))

    def _peer(self, side: Side, port: str, action: Action) -> Iterator[Selector]:
        yield within(ADDRESS, side.nets | side.nets_v6)
        if side.peer.known is not None:
            yield self._selected(side.peer.known, by_domain=port == flows.PORT and action is Action.ALLOW)
        if side.peer.excluded is not None:
            yield none_of(self._selected(side.peer.excluded))
        if side.domains:
            yield _domains(side.domains)
        if side.service is not None:
            yield self._backends(side.service, port, action)
        yield _ports(side, port, lambda name: self._named_port(name, port, side))

    @property
    def _local(self) -> Selector:
        return Equal(flows.CLUSTER, Identities(self.world).cluster_name(self.pod.cluster))

    @property
    def _known_pods(self) -> Selector:
        return Has(flows.CLUSTER) if self.world.options.federation else self._local

    def _selected(self, selector: Selector, *, by_domain: bool = False) -> Selector:
        """Match pods by label, and network sets and host endpoints by address."""
        known = [self.view.known[number] for number in numbers_of(self.view.index.select(selector))]
        sets = [each for each in known if isinstance(each, NetworkSet)]
        return any_of(
            all_of(self._known_pods, selector.rewritten(_of_peer)),
            within(ADDRESS, dual_stack(net for each in sets for net in each.nets)),
            among(ADDRESS, (address for each in known if isinstance(each, HostEndpoint) for address in each.addresses)),
            *(_domains(frozenset(each.domains)) for each in sets if each.domains and by_domain),
        )

    def _named_port(self, name: str, port: str, side: Side) -> Selector:
        """Resolve a port name on the selected endpoints; network sets have no named ports."""
        selector = side.peer.known or EVERY
        known = [self.view.known[number] for number in numbers_of(self.view.index.select(selector))]
        on_pods = flows.peer_port(name, (each for each in known if isinstance(each, Endpoint)), port)
        on_hosts = (
            (address, protocol, number)
            for host in known
            if isinstance(host, HostEndpoint)
            for address in host.addresses
            for port_name, protocol, number in host.ports
            if port_name == name
        )
        return any_of(all_of(self._known_pods, selector.rewritten(_of_peer), on_pods), flows.sockets(on_hosts, port))

    def _backends(self, name: tuple[str, str], port: str, action: Action) -> Selector:
        """Match the current backends of a Service and the pods that its selector would add."""
        service = self.view.service(name)
        if service is None or not (service.selector or service.backends):
            return flows.unresolved(action)
        future = all_of(
            Has(flows.HYPOTHETICAL),
            self._local,
            Equal(flows.NAMESPACE, service.namespace),
            flows.labelled(service.selector) if service.selector else flows.NONE,
        )
        if port == flows.SOURCE_PORT:
            return any_of(among(ADDRESS, (address for address, *_ in service.backends)), future)
        targets = sorted({(protocol, number) for _, protocol, number in service.backends})
        ports = [all_of(over(protocol), among(port, [number])) for protocol, number in targets]
        return any_of(flows.sockets(service.backends), all_of(future, any_of(*ports or [flows.unresolved(action)])))


def _ports(side: Side, key: str, named: Callable[[str], Selector]) -> Selector:
    def matching(ports: Ports) -> Selector:
        return any_of(within(key, ports.numbers), *map(named, sorted(ports.names)))

    if side.ports is None and not side.not_ports:
        return EVERY
    return all_of(
        any_of(over(*WITH_PORTS), among(flows.PROTOCOL, [PROTOCOL_NUMBERS["UDPLite"]])),
        EVERY if side.ports is None else matching(side.ports),
        none_of(matching(side.not_ports)),
    )


def _domains(names: frozenset[str]) -> Selector:
    return all_of(Equal(flows.KIND, flows.WORLD), In(flows.NAME, names))


def _of_peer(test: Selector) -> Selector:
    """Rewrite a test of a Calico label as a test of the peer pod's attribute."""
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
