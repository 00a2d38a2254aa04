"""Relate the DNS probes and the policy objects to the resolver that each database pod queries (NET-POL-009)."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import product

from meshproof.analysis.policy.cluster_dns import DNS_PORT, DNS_PROTOCOLS, dns_servers, resolver_at, resolver_of
from meshproof.analysis.policy.conformance.observed import FlowResult, ObservedFlow, format_protocol_port
from meshproof.analysis.policy.conformance.predicted import USE_REAL_PODS, endpoint_of
from meshproof.analysis.policy.conformance.required import DeniedConnection, required_connections
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Endpoint, EndpointKind, Flow, Protocol
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import Dns, Participant, PeerKind, Policies
from meshproof.model.formatting import format_list, grouped
from meshproof.model.layer import Layer
from meshproof.model.plan import Plan
from meshproof.model.subjects import PathRef, RegionRef, locate
from meshproof.model.verdict import Finding, Setting


def with_observed_nameservers(plan: Plan, policies: Policies, dns: Dns) -> Policies:
    """Give each pod without a nameserver of its own the one that was observed on its node, unless it is the file's."""
    observed = {
        (region, node): (address,)
        for region, node, text in dns.nameservers
        if (address := parse_ipv4(text)) and address != plan.region(region).resolver
    }
    if not observed:
        return policies  # other checks share what is cached on it
    pods = (
        replace(pod, nameservers=pod.nameservers or observed.get((pod.region, pod.node), ()))
        for pod in policies.endpoints
    )
    return replace(policies, endpoints=tuple(pods))


class DatabaseQueries:
    """The DNS queries of the database pods. Probes query the nameserver of the environment file, which may differ.

    Attributes:
        probes: without those that failed to reach a nameserver which the pods that they stand for do not query.
    """

    def __init__(self, plan: Plan, policies: Policies, probes: Sequence[ObservedFlow]) -> None:
        self._plan = plan
        self._required = required_connections(policies, plan)
        self._snapshot = self._required.snapshot
        self._pods = [peers.endpoints[0] for region in plan.regions for peers in self._required.database(region.name)]
        self.probes = [probe for probe in probes if probe.result is FlowResult.PASSED or self._is_relevant(probe)]

    def denied(self) -> Iterator[DeniedConnection]:
        """Yield the queries that policy denies. A probe of another nameserver does not overrule that."""
        for query in self._required.denied_to_dns():
            yield query if self._is_probed(query.source.endpoints[0]) else replace(query, is_probed=False)

    def remarks(self) -> Iterator[str]:
        """Name the nameservers for which only the policy objects were evaluated."""
        others = dict.fromkeys((pod.cluster, self._nameserver(pod)) for pod in self._pods if not self._is_probed(pod))
        for region, address in others:
            probed = self._plan.region(region).resolver
            yield f"database pods of {region} query {address}: the policy objects were judged, and {probed} was probed"

    def doubts(self) -> Iterator[Finding]:
        """Yield a gap for the queries of which policy allows only some possible targets, unless a probe settles it."""
        passed = [probe for probe in self.probes if probe.result is FlowResult.PASSED]
        senders = {probe.source: self._endpoint(probe.source) for probe in passed}
        test_pods = (pod for source, pod in senders.items() if source.kind is not PeerKind.MEMBER)
        evaluator = Evaluator(replace(self._snapshot, endpoints=(*self._snapshot.endpoints, *test_pods)))

        def decisions(pod: Endpoint, address: IPv4Address, protocol: Protocol) -> dict[str, bool]:
            targets = resolver_at(self._plan, self._snapshot, pod.cluster, address).targets(pod, protocol)
            return {_name(peer): evaluator.decide(Flow(pod, peer, protocol, port)).allowed for peer, port in targets}

        doubts = []
        for pod, protocol in product(self._pods, DNS_PROTOCOLS):
            resolver = resolver_of(self._plan, self._snapshot, pod).on(pod.node)
            allowed = decisions(pod, resolver.address, protocol)
            # Cilium gives an address of the node the identity `host`, so a rule for that suffices.
            optional = str(resolver.address) if resolver.is_usually_translated or resolver.on_node else ""
            denied = tuple(name for name, is_allowed in allowed.items() if not is_allowed and name != optional)
            if not denied or not any(allowed.values()):
                continue
            case = pod.cluster, resolver.address, protocol.value
            alike = (
                decisions(senders[probe.source], resolver.address, protocol) == allowed
                for probe in passed
                if (probe.source.region, probe.target.address, probe.trial.protocol) == case
            )
            if not any(alike):
                doubts.append(((pod.cluster, resolver.address, denied), format_protocol_port(protocol.value, DNS_PORT)))
        for (region, address, denied), ports in grouped(doubts).items():
            yield Finding(
                PathRef("database pods of " + RegionRef(region), "DNS of " + RegionRef(region)),
                f"{format_list(dict.fromkeys(ports))} to be allowed",
                f"policy may see queries to {address} as traffic to {format_list(denied)}, which it denies, and no "
                f"probe has shown otherwise; allow that too, or {USE_REAL_PODS}",
            )

    def with_service_as_cause(self, denial: Finding, dns: Dns) -> Finding:
        """Blame a denied query on the DNS Service if no DNS container declares its target port.

        A declaration is not binding, so this applies only if the Corefile is unknown. Otherwise NET-DNS-004 decides.
        """
        location = locate(denial.subject)
        region = next((place.region for place in location.places), None)
        if region is None or any(config.region == region for config in dns.configurations):
            return denial
        servers = dns_servers(self._plan, self._snapshot, region)
        declared = {port for pod in servers.pods for *_, port in pod.ports} if servers else set()
        if not (servers and declared):
            return denial
        wrong = {kind.port for kind in location.traffic}.intersection(servers.ports.values()) - declared - {DNS_PORT}
        place = region, self._plan.region(region).dns_address
        service = next((each for each in self._snapshot.services if (each.cluster, each.address) == place), None)
        if not (wrong and service):
            return denial
        effect = f"has the targetPort {min(wrong)}, which no DNS container declares and policy does not allow"
        setting = Setting(region, "Service", service.name, "spec.ports", effect, ("services",), service.namespace)
        return replace(denial, setting=setting, layer=Layer.AVAILABILITY)

    def _nameserver(self, pod: Endpoint) -> IPv4Address:
        return next(iter(pod.nameservers), self._plan.region(pod.cluster).resolver)

    def _is_probed(self, pod: Endpoint) -> bool:
        return self._nameserver(pod) == self._plan.region(pod.cluster).resolver

    def _is_relevant(self, probe: ObservedFlow) -> bool:
        pods = [pod for pod in self._pods if pod.cluster == probe.source.region]
        pods = [pod for pod in pods if pod.address == probe.source.address] or pods
        return not pods or any(map(self._is_probed, pods))

    def _endpoint(self, source: Participant) -> Endpoint:
        real = (pod for pod in self._pods if (pod.cluster, pod.address) == (source.region, source.address))
        return next(real, None) or endpoint_of(self._plan, source)


def _name(target: Endpoint) -> str:
    if target.kind is EndpointKind.NODE:
        return "the pod's node"
    return f"{target.namespace}/{target.name}" if target.namespace else target.name
