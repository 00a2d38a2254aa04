"""Evaluate network policy for the failed DNS queries between clusters, and name the policy that denies them.

The checks of policy and of declared flows evaluate their own connections, and the preflight check those between probe
pods. The queries between clusters belong to none of them: their checks only measure.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import IPv4Address
from itertools import product

from meshproof.analysis.dns.forwarding import remote_forward
from meshproof.analysis.dns.zones import DEFINITIVE_RCODES
from meshproof.analysis.policy.cluster_dns import DNS_PORT, DnsPods, dns_servers
from meshproof.analysis.policy.conformance.deciders import denying_policy
from meshproof.analysis.policy.denial import Denial, DenialFinder
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, PolicySnapshot, Protocol
from meshproof.analysis.policy.read import snapshot_of
from meshproof.analysis.scope import is_probe
from meshproof.judge.diagnosis.root_cause import LocatedFinding
from meshproof.model.facts import Dns, Paths, Policies, ProbeOutcome, SampleKind
from meshproof.model.layer import Layer
from meshproof.model.plan import Plan
from meshproof.model.subjects import Place, Traffic
from meshproof.model.verdict import Finding, Setting

_CLUSTER_IPS, _UPSTREAMS, _OVER_TCP = "NET-POD-008", "NET-DNS-005", "NET-DNS-013"
_FORWARDED: tuple[str, ...] = ("NET-DNS-006", "NET-DNS-010", _OVER_TCP)
_UNANSWERED = (ProbeOutcome.DROPPED, ProbeOutcome.PROHIBITED, ProbeOutcome.REFUSED)

type Address = tuple[IPv4Address, int]


@dataclass(frozen=True)
class _Query:
    """Failed queries to the DNS of the region `owner`, and the requirements that report them.

    Attributes:
        sender: a probe pod or the node of one. For a whole region, its DNS pods, which forward their clients' queries.
        addresses: those of which it used one.
    """

    requirements: tuple[str, ...]
    sender: Place
    owner: str
    addresses: tuple[Address, ...]
    protocol: Protocol


@dataclass(frozen=True)
class DeniedQueries:
    """The failed queries that policy certainly denies, each with the field that does."""

    denied: Sequence[tuple[_Query, Setting]]

    def explain(self, requirement: str, located: LocatedFinding) -> Finding | None:
        """Return a finding with the denying policy as its cause, if policy denies a query on each of its paths."""
        finding, location = located.finding, located.location
        settings = [
            self._setting(requirement, source.region, target.region, location.traffic)
            for source, target in product(location.places, location.targets)
        ]
        if finding.symptom_of or not (settings and all(settings)):
            return None
        return replace(finding, setting=settings[0], layer=Layer.POLICY, advice=None, correction=None)

    def _setting(self, requirement: str, client: str, owner: str, traffic: Sequence[Traffic]) -> Setting | None:
        for query, setting in self.denied:
            is_on_path = requirement in query.requirements and (query.sender.region, query.owner) == (client, owner)
            if is_on_path and (not traffic or query.protocol.value in (sent.protocol for sent in traffic)):
                return setting
        return None


def find_denied_queries(plan: Plan, policies: Policies, paths: Paths, dns: Dns) -> DeniedQueries:
    """Evaluate policy for each failed query to another cluster. What was not read or is not modelled denies nothing."""
    queries = dict.fromkeys(query for query in _failed_queries(plan, paths, dns) if query.owner != query.sender.region)
    policy = _QueryPolicy(plan, policies, dns)
    return DeniedQueries([(query, setting) for query in queries if (setting := policy.denying_setting(query))])


def _failed_queries(plan: Plan, paths: Paths, dns: Dns) -> Iterator[_Query]:
    for probe in paths.services:
        if probe.outcome in _UNANSWERED and not probe.other_sender:
            sender, addresses = Place(probe.source.region, pod=probe.source.name), ((probe.address, DNS_PORT),)
            yield _Query((_CLUSTER_IPS,), sender, probe.target_region, addresses, Protocol(probe.protocol.name))
    for response in dns.responses:
        client, protocol = response.source.region, Protocol(response.protocol.name)
        if response.direct and response.outcome in _UNANSWERED:
            requirements: tuple[str, ...] = (_UPSTREAMS, _OVER_TCP) if protocol is Protocol.TCP else (_UPSTREAMS,)
            sender, addresses = Place(client, pod=response.source.name), ((response.server, response.port),)
            yield _Query(requirements, sender, response.region, addresses, protocol)
        elif not response.direct and response.code not in DEFINITIVE_RCODES:
            requirements = _FORWARDED if protocol is Protocol.UDP else (_OVER_TCP,)
            yield from _to_upstreams(plan, dns, requirements, Place(client), response.region, protocol)
    for sample in dns.samples:
        if sample.failures and sample.kind is SampleKind.UPSTREAM:
            yield from _to_upstreams(plan, dns, (_UPSTREAMS,), Place(*sample.source), sample.zone, Protocol.UDP)
        elif sample.failures:
            yield from _to_upstreams(plan, dns, _FORWARDED, Place(sample.source[0]), sample.zone, Protocol.UDP)


def _to_upstreams(
    plan: Plan, dns: Dns, requirements: tuple[str, ...], sender: Place, owner: str, protocol: Protocol
) -> Iterator[_Query]:
    rule = remote_forward(plan, dns, sender.region, owner) if owner not in ("", sender.region) else None
    if rule is None:
        return
    is_sent_by_cache = len(rule.hops) == 1 and any(cache.region == sender.region for cache in dns.caches)
    if sender.node or not is_sent_by_cache:
        protocol = Protocol.TCP if rule.forward.force_tcp else protocol
        yield _Query(requirements, sender, owner, tuple(rule.forward.targets), protocol)


class _QueryPolicy:
    def __init__(self, plan: Plan, policies: Policies, dns: Dns) -> None:
        self._plan, self._policies, self._dns = plan, policies, dns

    @cached_property
    def _snapshot(self) -> PolicySnapshot:
        return snapshot_of(self._policies, self._plan)

    @cached_property
    def _finder(self) -> DenialFinder:
        return DenialFinder(self._plan, self._policies, self._snapshot)

    @cached_property
    def _servers(self) -> dict[str, DnsPods | None]:
        return {region.name: dns_servers(self._plan, self._snapshot, region.name) for region in self._plan.regions}

    def denying_setting(self, query: _Query) -> Setting | None:
        """Return the field that denies a query, whichever of its possible senders and addresses it had."""
        denial = _first_of_all(
            self._egress(sender, query, address) or self._ingress(sender, query, address)
            for sender, address in product(self._senders(query.sender), query.addresses)
        )
        if denial is None:
            return None
        if denial.direction is Direction.EGRESS:
            peer = f"to the DNS of {query.owner}"
        else:
            peer = f"from the {'DNS' if query.sender == Place(query.sender.region) else 'probe'} pods of "
            peer += query.sender.region
        return denying_policy(self._snapshot, denial, f"{query.protocol.value} {denial.flow.port} {peer}")

    def _senders(self, place: Place) -> Sequence[Endpoint]:
        if not (place.node or place.pod):
            servers = self._servers.get(place.region)
            return servers.pods if servers else ()
        pods = (pod for pod in self._snapshot.endpoints if (pod.cluster, pod.kind) == (place.region, EndpointKind.POD))
        return [
            pod for pod in pods if (pod.name == place.pod or pod.node == place.node) and is_probe(pod.labels.items())
        ]

    def _egress(self, sender: Endpoint, query: _Query, address: Address) -> Denial | None:
        """The sender's cluster does not translate another one's Services, so its policy sees their addresses."""
        ip, port = address
        known = (end for end in self._snapshot.endpoints if (end.cluster, end.address) == (query.owner, ip))
        target = next(known, Endpoint(str(ip), EndpointKind.EXTERNAL, ip))
        return self._finder.find(Flow(sender, target, query.protocol, port), [Direction.EGRESS])

    def _ingress(self, sender: Endpoint, query: _Query, address: Address) -> Denial | None:
        servers = self._servers.get(query.owner)
        frontends = (frontend for frontend in self._dns.frontends if (frontend.address, frontend.port) == address)
        is_exposed = any(frontend.region == query.owner and not frontend.internal for frontend in frontends)
        if servers is None or not (is_exposed or address == (self._plan.region(query.owner).dns_address, DNS_PORT)):
            return None
        return _first_of_all(
            self._finder.find(Flow(source, server, query.protocol, servers.ports[query.protocol]), [Direction.INGRESS])
            for server in servers.pods
            for source in (sender, *(self._translating_nodes(sender, server) if is_exposed else ()))
        )

    def _translating_nodes(self, sender: Endpoint, server: Endpoint) -> Iterator[Endpoint]:
        """Yield a node of each cluster, since either may put its own address on a query to a node port."""
        nodes = [end for end in self._snapshot.endpoints if end.kind is EndpointKind.HOST_POD]
        yield from [node for node in nodes if (node.cluster, node.node) == (sender.cluster, sender.node)][:1]
        yield from [node for node in nodes if node.cluster == server.cluster and node.node != server.node][:1]


def _first_of_all(denials: Iterable[Denial | None]) -> Denial | None:
    first = None
    for denial in denials:
        if denial is None:
            return None
        first = first or denial
    return first
