"""Predict from the policy objects whether a probed flow is allowed.

Calico network sets and `ipBlock` lists can enumerate remote pods. A controller adds test pods to such a list while they
exist; a manually maintained list never has them. The lists are not read at probe time, so either case is possible.
"""

from bisect import bisect
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from ipaddress import IPv4Address, ip_network
from itertools import product
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.calico.evaluation import SPECIAL_PORTS
from meshproof.analysis.policy.cluster_dns import DNS_PORT, DNS_PROTOCOLS, Resolver, dns_servers, resolver_at
from meshproof.analysis.policy.conformance import deciders
from meshproof.analysis.policy.conformance.misdirected import denying_subject
from meshproof.analysis.policy.conformance.observed import (
    FlowResult,
    ObservedFlow,
    database_pods,
    intent_of,
    is_intended,
    role_of,
)
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.identity import API_SERVER
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    Flow,
    NetworkSet,
    Policy,
    PolicyDecision,
    PolicyKind,
    PolicySnapshot,
    Protocol,
)
from meshproof.analysis.policy.port_classes import partition_ports
from meshproof.analysis.policy.read import snapshot_of
from meshproof.analysis.policy.sets import address_number, dual_stack_set, parse_cidr
from meshproof.analysis.scope import is_probe
from meshproof.model.cache import cached_on_facts
from meshproof.model.cidr import IpAddress
from meshproof.model.facts import FlowTrial, Participant, PeerKind, Policies, ProbeMode, ProbeOutcome
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE, Plan, PolicyPlan
from meshproof.model.verdict import Setting

_KINDS = {
    PeerKind.NODE: EndpointKind.NODE,
    PeerKind.API_SERVER: EndpointKind.NODE,
    PeerKind.OUTSIDE: EndpointKind.EXTERNAL,
}
"""The endpoint kind of each participant that is no pod."""

USE_REAL_PODS = "set probes.workload_access to probe from the real pods"

_ICMPV6_ECHO = 128
_API_SERVER_PORTS = (443, 6443)
"""Usual target ports of the `kubernetes` Service. Policy is evaluated after DNAT."""

_DEFAULT_REASONS = {
    "not-policed": "not subject to policy in {region}",
    "non-isolated": "no policy of {region} selects it",
    "default-allow": "no policy of {region} selects it",
    "default-deny": "no rule of {region} allows it",
    "node-to-local-pod": "a node reaches its own pods",
    "localhost": "a node reaches its own pods",
}
"""Explanations of decisions that no rule made."""


class PolicyPredictor:
    """Evaluates probed flows against the policy objects of all clusters.

    Test pods are not in `policies`, so their endpoints are reconstructed from their roles.

    Args:
        plan: provides the roles' labels.
        policies: the policy objects and existing pods.
        participants: the sources and targets of the flows.
        substitutes: per region, a real database pod to evaluate instead of the database test pods.
        probes_listed: assume that network sets which enumerate pods include the test pods.
    """

    def __init__(
        self,
        plan: Plan,
        policies: Policies,
        participants: tuple[Participant, ...] = (),
        substitutes: Mapping[str, Endpoint] | None = None,
        *,
        probes_listed: bool = True,
    ) -> None:
        self.plan = plan
        self._policies = policies
        self._participants = participants
        self._substitutes = substitutes or {}
        self._probes_listed = probes_listed
        self._reduced: dict[tuple[str, tuple[str, ...]], Evaluator] = {}
        self._admitting: dict[tuple[str, str, str, str, int], str] = {}
        self._cache: dict[tuple[int, int, str, int], PolicyDecision | None] = {}

    @cached_property
    def _observed(self) -> PolicySnapshot:
        return snapshot_of(self._policies, self.plan)

    @cached_property
    def _test_endpoints(self) -> dict[IPv4Address, Endpoint]:
        known = {endpoint.address for endpoint in self._observed.endpoints}
        return {
            participant.address: self._build_endpoint(participant)
            for participant in self._participants
            if participant.address not in known
        }

    @cached_property
    def _snapshot(self) -> PolicySnapshot:
        snapshot = self._observed
        if self._probes_listed:
            snapshot = with_probes_listed(snapshot, intent_of(self.plan), self._participants)
        return replace(snapshot, endpoints=(*snapshot.endpoints, *self._test_endpoints.values()))

    @cached_property
    def _evaluator(self) -> Evaluator:
        return Evaluator(self._snapshot)

    @cached_property
    def _by_address(self) -> dict[IPv4Address, Endpoint]:
        return {endpoint.address: endpoint for endpoint in self._observed.endpoints} | self._test_endpoints

    @cached_property
    def _dns(self) -> dict[str, Endpoint]:
        """A pod of each cluster's DNS."""
        servers = {region.name: dns_servers(self.plan, self._snapshot, region.name) for region in self.plan.regions}
        return {region: found.pods[0] for region, found in servers.items() if found and found.pods}

    def translated_dns_port(self, flow: ObservedFlow) -> int | None:
        """Return the port that policy sees of a DNS query, if the Service translates it; otherwise None."""
        ports = (port for _, port in self._dns_targets(flow, self._endpoint(flow.source)))
        return next((port for port in ports if port != DNS_PORT), None)

    def _dns_targets(self, flow: ObservedFlow, source: Endpoint) -> list[tuple[Endpoint, int]]:
        """Return each (endpoint, port) that a DNS query may reach after DNAT; [] for other flows, or if unknown."""
        target, protocol = flow.target, Protocol(flow.trial.protocol)
        if target.kind is not PeerKind.DNS or flow.trial.port != DNS_PORT or protocol not in DNS_PROTOCOLS:
            return []
        if target.region == flow.source.region:
            resolver = resolver_at(self.plan, self._snapshot, target.region, target.address)
        else:  # a cache serves only its own node
            resolver = Resolver(target.address, dns_servers(self.plan, self._snapshot, target.region))
        targets = resolver.targets(source, protocol)
        # Only Cilium's policies see a resolver on the node in more than one way.
        return targets if resolver.on_node and self._snapshot.engine is Engine.CILIUM else targets[:1]

    @cached_property
    def _unread(self) -> frozenset[str]:
        """The regions whose objects, pods or namespaces were not read."""
        return frozenset(gap.region for gap in self._policies.gaps_in("objects", "endpoints", "namespaces"))

    def _endpoint(self, participant: Participant) -> Endpoint:
        """Return a participant's policy endpoint. A DNS ClusterIP, which clusters may share, becomes a backend pod."""
        dns = self._dns.get(participant.region) if participant.kind is PeerKind.DNS else None
        return dns or self._by_address[participant.address]

    def _backends(self, participant: Participant, port: int) -> Iterator[tuple[Endpoint, int]]:
        """Yield each (endpoint, port) that a probe may reach after DNAT: its target, or the possible API servers.

        An API server may run on a node or outside the cluster.
        """
        end = self._endpoint(participant)
        if participant.kind is not PeerKind.API_SERVER:
            yield end, port
            return
        nodes = (endpoint for endpoint in self._snapshot.endpoints if endpoint.kind is EndpointKind.HOST_POD)
        node = next((node.address for node in nodes if node.cluster == participant.region), end.address)
        labels = {API_SERVER: ""}
        for target_port in (port, *_API_SERVER_PORTS):
            yield replace(end, kind=EndpointKind.EXTERNAL, cluster="", labels=labels), target_port
            yield replace(end, address=node, cluster=participant.region, labels=labels), target_port

    def decide(self, flow: ObservedFlow) -> PolicyDecision | None:
        """Return the policies' decisions on a flow's egress and ingress; None if there is no reliable prediction.

        There is none if either cluster was not read, the source is spoofed, or the answer depends on an unresolved name
        or on where the API server runs.
        """
        return (self._as_read if self._unlisted(flow) else self)._predict(flow)

    @cached_property
    def _as_read(self) -> PolicyPredictor:
        return PolicyPredictor(self.plan, self._policies, self._participants, probes_listed=False)

    @cached_property
    def _may_list_probes(self) -> bool:
        """Whether a network set or a policy may list the IP addresses of the test pods."""
        return bool(self._observed.network_sets) or self._snapshot.policies != self._observed.policies

    def _unlisted(self, flow: ObservedFlow) -> bool:
        """Return whether a probe's result suggests that the policies' lists of pod IPs lack the test pods.

        That is so if the result matches the prediction without their addresses, but not the prediction with them.
        """
        if not self._may_list_probes:
            return False
        with_probes, as_read = self._predict(flow), self._as_read._predict(flow)
        if with_probes is None or as_read is None:
            return False
        return with_probes.allowed != as_read.allowed == (flow.result is FlowResult.PASSED)

    def _predict(self, flow: ObservedFlow) -> PolicyDecision | None:
        trial = flow.trial
        if trial.mode is ProbeMode.SPOOFED or not self._policies.endpoints:
            return None
        if flow.source.region in self._unread or flow.target.region in self._unread:
            return None
        if self._is_out_of_scope(flow.source) or self._is_out_of_scope(flow.target):
            return None
        key = trial.source, trial.target, trial.protocol, bisect(self._port_boundaries, trial.port)
        if key not in self._cache:
            self._cache[key] = self._decide(flow)
        decision = self._cache[key]
        is_denied = decision is not None and not decision.allowed
        return None if is_denied and self._lacks_backend(flow.target) else decision

    def _lacks_backend(self, target: Participant) -> bool:
        """Return whether the target is a DNS Service with no known pod, which policy would have to match after DNAT."""
        if target.kind is not PeerKind.DNS or target.region in self._dns:
            return False
        return target.address in self.plan.region(target.region).service_cidr

    def _is_out_of_scope(self, end: Participant) -> bool:
        """Return whether a real pod's policies may be missing from the facts, as for a pod that started later."""
        return end.kind is PeerKind.MEMBER and any(
            scope.region == end.region and scope.omitted_objects and end.namespace not in scope.namespaces
            for scope in self._policies.scopes
        )

    @cached_property
    def port_classes(self) -> Sequence[tuple[int, int]]:
        """The (first, last) ports of each range that all rules treat alike."""
        return list(partition_ports(self._snapshot, SPECIAL_PORTS))

    @cached_property
    def _port_boundaries(self) -> Sequence[int]:
        return [first for first, _ in self.port_classes]

    def _decide(self, flow: ObservedFlow, evaluator: Evaluator | None = None) -> PolicyDecision | None:
        evaluator = evaluator or self._evaluator
        source, protocol = self._endpoint(flow.source), Protocol(flow.trial.protocol)
        family, icmp_type = flow.target.family, Flow.icmp_type
        if family == 6 and not (source.ipv6_address and self._endpoint(flow.target).ipv6_address):
            return None
        if family == 6 and protocol is Protocol.ICMP:
            protocol, icmp_type = Protocol.ICMPV6, _ICMPV6_ECHO
        decisions = [
            evaluator.decide(Flow(source, target, protocol, port, icmp_type=icmp_type, family=family))
            for target, port in self._dns_targets(flow, source) or self._backends(flow.target, flow.trial.port)
        ]
        agreed = len({decision.allowed for decision in decisions}) == 1 and not any(
            decision.unresolved for decision in decisions
        )
        return decisions[0] if agreed else None

    def describe(self, flow: ObservedFlow) -> str:
        """Return a text such as "policy denies it (REASON)" for a flow; "" if there is no prediction."""
        decision = self.decide(flow)
        if decision is None:
            return ""
        reasons = "; ".join(_explain_directions(flow, decision))
        return f"policy {'allows' if decision.allowed else 'denies'} it ({reasons})"

    def explain(self, flow: ObservedFlow) -> str:
        """Return the text of `describe`, plus ", yet it passed" or ", yet it was blocked" if the probe disagrees."""
        decision, passed = self.decide(flow), flow.result is FlowResult.PASSED
        if decision is None or decision.allowed == passed:
            return self.describe(flow)
        return f"{self.describe(flow)}, yet it {'passed' if passed else 'was blocked'}"

    def denies(self, flow: ObservedFlow) -> bool:
        """Return whether the flow is predicted to be denied."""
        decision = self.decide(flow)
        return decision is not None and not decision.allowed

    def denying_setting(self, flow: ObservedFlow) -> Setting | None:
        """Return the policy rule or the Calico tier that denies a flow which another rule would otherwise allow.

        If that rule's policy misses the database pods, return its selector instead.
        Return None if no rule would allow the flow: the fault is then the missing allow rule, not the default deny.
        """
        decision = self.decide(flow)
        if decision is None or decision.allowed:
            return None
        is_ingress = decision.egress.allowed
        region, denial = (flow.target.region, decision.ingress) if is_ingress else (flow.source.region, decision.egress)

        def allows(evaluator: Evaluator) -> bool:
            other = self._decide(flow, evaluator)
            return other is not None and (other.ingress if is_ingress else other.egress).allowed

        at_database = role_of(flow.target if is_ingress else flow.source) == DATABASE
        if at_database and (subject := denying_subject(self.plan, self._policies, self._snapshot, region, allows)):
            return subject
        policy = deciders.policy_of(self._snapshot, region, denial.decider)
        if policy is None and not denial.deciding_tier:
            return None
        other = self._decide(flow, self._without(region, (policy.path,) if policy else denial.isolated_by))
        if other is None:
            return None
        instead = other.ingress if is_ingress else other.egress
        if not (instead.allowed and deciders.policy_of(self._snapshot, region, instead.decider)):
            return None
        if policy:
            return deciders.denying_rule(policy, denial.decider, instead.decider)
        return deciders.denying_tier(region, denial, instead.decider)

    def _without(self, region: str, paths: tuple[str, ...]) -> Evaluator:
        if (region, paths) not in self._reduced:
            kept = (
                policy for policy in self._snapshot.policies if policy.cluster != region or policy.path not in paths
            )
            self._reduced[region, paths] = Evaluator(replace(self._snapshot, policies=tuple(kept)))
        return self._reduced[region, paths]

    def allowing_setting(self, flow: ObservedFlow) -> Setting | None:
        """Return the policy rule that allows a flow at the database pod; None if a default allows the flow.

        The result is also None for a flow between database pods, where the rule at either end may be the wrong one.
        """
        decision = self.decide(flow)
        if decision is None or not decision.allowed or flow.between(DATABASE, DATABASE):
            return None
        is_ingress = role_of(flow.target) == DATABASE
        region, end = (flow.target.region, decision.ingress) if is_ingress else (flow.source.region, decision.egress)
        if end.passed_by:
            return deciders.passing_rule(self._snapshot, region, end.passed_by)
        return deciders.allowing_rule(self._snapshot, region, end.decider)

    def allows_all_ports(self, source: int, target: int, direction: Direction) -> bool:
        """Return whether the policies of one direction are certain to allow every TCP port from `source` to `target`.

        Both are indexes into the predictor's participants.
        """
        ends = self._participants[source], self._participants[target]
        for _, port in self.port_classes:
            decision = self._predict(ObservedFlow(*ends, FlowTrial(source, target, "TCP", port, ProbeOutcome.DROPPED)))
            if decision is None or not (decision.egress if direction is Direction.EGRESS else decision.ingress).allowed:
                return False
        return True

    def denial_at_probe(self, flow: ObservedFlow) -> DirectionDecision | None:
        """Return the denial if the policies on a non-database test pod at either end blocked a flow; else None."""
        decision = self.decide(flow) if flow.result is FlowResult.BLOCKED else None
        if decision is None:
            return None
        for pod, end in ((flow.source, decision.egress), (flow.target, decision.ingress)):
            if not end.allowed and pod.kind in (PeerKind.ROLE, PeerKind.NO_ROLE) and pod.role != DATABASE:
                return end
        return None

    def denial_at_real_source(self, flow: ObservedFlow) -> str:
        """Describe how policy would deny a test pod's flow if a real pod of its role and region sent it; else "".

        Under a default deny, the test pod's success is not enough: the policies of `meshproof rbac` admit the test pod
        even if no policy admits the real pods.
        """
        source = flow.source
        if source.kind is not PeerKind.ROLE or source.role == DATABASE or self._predict(flow) is None:
            return ""
        to_test_pod = (flow.target.kind, flow.target.role) == (PeerKind.ROLE, DATABASE)
        predictor = self._for_real_pods if to_test_pod else self
        for pod in self._workloads:
            if (pod.region, pod.role) != (source.region, source.role):
                continue
            decision = predictor._decide(ObservedFlow(pod, flow.target, flow.trial))
            if decision and not decision.egress.allowed:
                reason = explain_decider(decision.egress, pod.region)
                return f"policy denies the egress of the real pod {pod.namespace}/{pod.name} ({reason})"
        return ""

    @cached_property
    def _workloads(self) -> list[Participant]:
        """One real pod for each combination of region, role, namespace, service account and labels."""
        workloads = {}
        for pod, role in product(self._policies.endpoints, intent_of(self.plan).roles):
            if pod.address and pod.has_role(role) and not (pod.host_network or is_probe(pod.labels)):
                key = pod.region, role.name, pod.namespace, pod.service_account, pod.labels
                workloads[key] = Participant(
                    region=pod.region,
                    kind=PeerKind.MEMBER,
                    name=pod.name,
                    address=pod.address,
                    role=role.name,
                    node=pod.node,
                    namespace=pod.namespace,
                )
        return list(workloads.values())

    def disagrees(self, flow: ObservedFlow) -> bool:
        """Return whether a probe's result contradicts what the policy objects predict."""
        decision = self.decide(flow)
        return decision is not None and decision.allowed is not (flow.result is FlowResult.PASSED)

    def unrepresentative_reason(self, flow: ObservedFlow) -> str:
        """Return the reason why a probe's result does not apply to the real database pods; "" if it does.

        Test pods have the role's labels but run in another namespace, so policies may treat them differently.
        """
        test_pods = [end for end in (flow.source, flow.target) if (end.kind, end.role) == (PeerKind.ROLE, DATABASE)]
        if unread := sorted({end.region for end in test_pods} & self._unread):
            return f"the policy of {format_list(unread)} could not be read, so it may treat test pods differently"
        if self._unlisted(flow):
            return (
                "a network set or ipBlock lists pods by address and did not list the probe pod, so the result does not "
                f"apply to the listed pods: {self._listing_advice(flow)}"
            )
        if test_pods and (difference := self._compare(flow, test_pods[0])):
            return f"{difference}; {USE_REAL_PODS}"
        if namespace := self._admitting_namespace(flow):
            key = f"policy.roles.{flow.source.role}.namespace"
            return (
                f"policy denies it for test pods in namespace {flow.source.namespace}, but allows it for the same "
                f"label in {namespace}: set {key} to the role's namespaces"
            )
        return ""

    def _listing_advice(self, flow: ObservedFlow) -> str:
        """Return advice on how to keep a policy's list of pod addresses complete, given a flow whose pod it omits.

        The controller of such a list may know only a cluster's first pod CIDR.
        """
        further = [cidr for region in self.plan.regions for cidr in region.pod_cidrs[1:]]
        for cidr, end in product(further, (flow.source, flow.target)):
            if end.kind is PeerKind.ROLE and end.address in cidr:
                return f"the controller that maintains the list, if there is one, must also list the pods in {cidr}"
        return "maintain the list with a controller that follows pod labels"

    def difference(self, participant: Participant) -> str:
        """Describe how policy treats a database test pod unlike the real pods; "" if alike, or for any other pod.

        The comparison covers the database's ports, to and from every other pod.
        """
        if (participant.kind, participant.role) != (PeerKind.ROLE, DATABASE):
            return ""
        own = self._participants.index(participant)
        peers = (i for i, other in enumerate(self._participants) if i != own and other.namespace)
        for peer, port in product(peers, database_of(self.plan).ports):
            for source, target in ((peer, own), (own, peer)):
                trial = FlowTrial(source, target, "TCP", port, ProbeOutcome.INCONCLUSIVE)
                flow = ObservedFlow(self._participants[source], self._participants[target], trial)
                if self._compare(flow, participant):
                    return f"policy does not select test pods in namespace {participant.namespace} as database pods"
        return ""

    def _compare(self, flow: ObservedFlow, test_pod: Participant) -> str:
        decision, real = self._predict(flow), self._for_real_pods._predict(flow)
        if decision is None or real is None or decision.allowed is real.allowed:
            return ""
        verbs = ("denies", "allows")
        return (
            f"policy {verbs[decision.allowed]} it for test pods in namespace {test_pod.namespace} but "
            f"{verbs[real.allowed]} it for database pods in {database_of(self.plan).namespace(test_pod.region)}"
        )

    def _admitting_namespace(self, flow: ObservedFlow) -> str:
        """Return a namespace in which the source test pod would be allowed a declared flow that it is now denied.

        Return "" if there is none, or if the pod's role is the database or is limited to certain namespaces.
        """
        source, intent = flow.source, intent_of(self.plan)
        if source.kind is not PeerKind.ROLE or source.role == DATABASE or intent.role(source.role).namespaces:
            return ""
        if not (is_intended(intent, flow) and self.denies(flow)):
            return ""
        key = source.role, source.region, flow.target.region, flow.target.role, flow.trial.port
        if key not in self._admitting:
            pod, target = self._endpoint(source), self._endpoint(flow.target)
            others = tuple(endpoint for endpoint in self._snapshot.endpoints if endpoint is not pod)
            moved = (
                replace(pod, namespace=name) for region, name in self._snapshot.namespaces if region == source.region
            )
            admitted = (
                candidate.namespace
                for candidate in moved
                if Evaluator(replace(self._snapshot, endpoints=(*others, candidate)))
                .decide(Flow(candidate, target, Protocol.TCP, flow.trial.port))
                .allowed
            )
            self._admitting[key] = next(admitted, "")
        return self._admitting[key]

    @cached_property
    def _for_real_pods(self) -> PolicyPredictor:
        """A predictor that gives database test pods the namespace, account, labels, ports and address of real ones."""
        pods = database_pods(self.plan, self._policies)
        real = {pod.region: self._by_address[pod.address] for pod in pods if pod.address is not None}
        return PolicyPredictor(self.plan, self._policies, self._participants, real)

    def _build_endpoint(self, participant: Participant) -> Endpoint:
        endpoint = endpoint_of(self.plan, participant)
        real = self._substitutes.get(participant.region)
        if real is None or (participant.kind, participant.role) != (PeerKind.ROLE, DATABASE):
            return endpoint
        # Use the planned role labels; NET-POL-002 verifies that the real pods have them.
        labels = {**real.labels, **intent_of(self.plan).labels(DATABASE, participant.region)}
        return replace(real, name=participant.name, node=participant.node, labels=labels)


@cached_on_facts
def shared_predictor(policies: Policies, plan: Plan, participants: tuple[Participant, ...]) -> PolicyPredictor:
    """Return one predictor for all checks of the same facts, so that each flow is evaluated once."""
    return PolicyPredictor(plan, policies, participants)


def endpoint_of(plan: Plan, participant: Participant) -> Endpoint:
    """Convert a participant to an endpoint of the policy model."""
    kind = _KINDS.get(participant.kind, EndpointKind.POD)
    role, intent = role_of(participant), plan.policy
    return Endpoint(
        name=participant.name,
        kind=kind,
        address=participant.address,
        cluster="" if kind is EndpointKind.EXTERNAL else participant.region,
        namespace=participant.namespace,
        node=participant.node,
        service_account="default" if kind is EndpointKind.POD else "",
        labels=dict(participant.labels) | (intent.labels(role, participant.region) if role and intent else {}),
        ipv6_address=participant.ipv6_address,
    )


def _explain_directions(flow: ObservedFlow, decision: PolicyDecision) -> Iterator[str]:
    """Explain the first direction that denies the flow, or both if it is allowed."""
    ends = (("egress", flow.source, decision.egress), ("ingress", flow.target, decision.ingress))
    for direction, participant, end in ends:
        if decision.allowed or not end.allowed:
            yield f"{direction}: {explain_decider(end, participant.region)}"
            if not decision.allowed:
                return


def explain_decider(end: DirectionDecision, region: str) -> str:
    """Return a clause that names the rule or default by which `region` allows or denies a flow's egress or ingress."""
    if end.isolated_by and not end.allowed:
        scope = region
        if end.deciding_tier not in ("", "default"):
            scope = f"the tier {end.deciding_tier} in {region}"
        return f"no rule of {scope} allows it, and the pod is isolated by {format_list(end.isolated_by)}"
    if end.passed_by:
        return f"rule {end.passed_by} of {region} passes it on, and no later tier selects it"
    template = _DEFAULT_REASONS.get(end.decider)
    if template is not None:
        return template.format(region=region) if region else "outside the clusters"
    if end.decider.startswith("profile/"):
        return f"no policy of {region} selects it"
    return f"rule {end.decider} of {region}"


def with_probes_listed(
    snapshot: PolicySnapshot, intent: PolicyPlan, participants: Sequence[Participant]
) -> PolicySnapshot:
    """Return a copy of `snapshot` with the test pods' addresses added to the lists of single pod IPs.

    Such a list is a network set or a rule's ipBlocks. It gets the test pods of the role and region whose pods it lists.
    """
    probes = [peer for peer in participants if peer.kind is PeerKind.ROLE]

    def extend(network_set: NetworkSet) -> NetworkSet:
        if any(parse_cidr(net).num_addresses > 1 for net in network_set.nets):
            return network_set
        members = dual_stack_set(network_set.nets)
        pods = [(pod, ip) for pod in snapshot.endpoints for ip in pod.addresses if address_number(ip) in members]
        added = []
        for probe in probes:
            labels = intent.labels(probe.role, probe.region).items()
            has_peer = _lists_peer(pods, probe, intent)
            # A set of clients may be empty. One without any of the database's pods is out of date.
            by_labels = (
                probe.role != DATABASE
                and labels <= network_set.labels.items()
                and network_set.labels.get(intent.region_label, probe.region) == probe.region
            )
            if probe.region != network_set.cluster and (has_peer or by_labels):
                added.append(str(ip_network(probe.ip)))
        return replace(network_set, nets=(*network_set.nets, *added))

    policies = tuple(_with_ip_blocks(policy, snapshot, intent, probes) for policy in snapshot.policies)
    return replace(snapshot, network_sets=tuple(map(extend, snapshot.network_sets)), policies=policies)


def _with_ip_blocks(
    policy: Policy, snapshot: PolicySnapshot, intent: PolicyPlan, probes: Sequence[Participant]
) -> Policy:
    """Add the test pods to each NetworkPolicy rule that lists a remote pod of the same role and region by IP."""
    if policy.kind is not PolicyKind.KUBERNETES_NETWORK_POLICY:
        return policy

    def extend(rule: Mapping[str, Any], peer_key: str) -> Mapping[str, Any]:
        cidrs = {parse_cidr(peer["ipBlock"]["cidr"]) for peer in rule.get(peer_key) or () if peer.get("ipBlock")}
        hosts = {cidr[0] for cidr in cidrs if cidr.num_addresses == 1}
        remote = (pod for pod in snapshot.endpoints if hosts and pod.cluster != policy.cluster)
        pods = [(pod, ip) for pod in remote for ip in pod.addresses if ip in hosts]
        added = [
            {"ipBlock": {"cidr": str(ip_network(probe.ip))}} for probe in probes if _lists_peer(pods, probe, intent)
        ]
        return {**rule, peer_key: [*rule[peer_key], *added]} if added else rule

    peer_keys = {"ingress": "from", "egress": "to"}
    specs = (
        {
            **spec,
            **{
                key: [extend(rule, peer_key) for rule in spec[key]]
                for key, peer_key in peer_keys.items()
                if spec.get(key)
            },
        }
        for spec in policy.specs
    )
    return replace(policy, specs=tuple(specs))


def _lists_peer(listed: Sequence[tuple[Endpoint, IpAddress]], probe: Participant, intent: PolicyPlan) -> bool:
    """Return whether `listed` has an address, in the test pod's IP family, of a pod of the same role and region."""
    labels = intent.labels(probe.role, probe.region).items()
    return any(
        (pod.cluster, ip.version) == (probe.region, probe.family) and labels <= pod.labels.items() for pod, ip in listed
    )
