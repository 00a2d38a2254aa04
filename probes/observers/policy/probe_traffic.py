"""Predict with the policy evaluator whether network policy allows the traffic of a run's own pods.

Only the end at our own pod counts, and cluster DNS. What the database's end allows is the subject of the checks,
unless it shows that the environment file misdescribes the roles.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from itertools import product

from meshproof.analysis.formation.connections import client_ports, may_connect
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.calico.rules import DEFAULT_TIER
from meshproof.analysis.policy.cluster_dns import DNS_PROTOCOLS, dns_servers, resolver_at
from meshproof.analysis.policy.conformance.observed import database_pods, format_protocol_port
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    Flow,
    PolicyKind,
    PolicySnapshot,
    Protocol,
)
from meshproof.analysis.policy.overrides import overridden_rules
from meshproof.analysis.policy.probe_policies import is_probe_policy, undeclared_port
from meshproof.analysis.policy.read import ApiObject, snapshot_of
from meshproof.kube.cluster import KubeObject
from meshproof.kube.labels import OUTAGE, OWNED, ROLE
from meshproof.model.facts import Gap, Participant, PeerKind, Policies, PolicyObject
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.probes.observers.policy.pods import TEST_POD_ROLE
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.namespace import temporary_namespace
from meshproof.probes.runtime.network_policy import network_policies
from meshproof.probes.runtime.permissions import CILIUM_GROUP
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.probes.runtime.rbac import INSTALLATION
from meshproof.probes.runtime.workloads import client_namespace, client_role, namespace_of_test_pod

_Port = tuple[Protocol, int]


@dataclass(frozen=True)
class _Need:
    """A probe flow that policy must allow in one direction.

    If an `essential` flow is denied, a healthy mesh appears to be broken.
    """

    flow: Flow
    direction: Direction
    essential: bool = True

    @property
    def pod(self) -> Endpoint:
        return self.flow.subject(self.direction)

    @property
    def peer(self) -> Endpoint:
        return self.flow.source if self.direction is Direction.INGRESS else self.flow.target


@dataclass(frozen=True)
class Obstacle:
    """A policy that denies probe traffic in one cluster, or may do so.

    Attributes:
        problem: names the policy and the traffic.
        fatal: it certainly denies traffic without which a run must not start.
        owner_action: what to change in the policy or environment file; "" if the policies of `meshproof rbac` suffice.
    """

    problem: str
    fatal: bool
    owner_action: str

    def describe(self, grant_command: str) -> str:
        """Return the problem and, on a second line, its remedy."""
        return f"{self.problem}\n  remedy    {self.owner_action or grant_command}"


class ProbeTraffic:
    """An offline prediction of whether network policy allows the IPv4 traffic of the run's probe and test pods.

    With `overriding`, the policies of `meshproof rbac` are assumed to be those of `--override-deny`.
    """

    def __init__(self, fleet: Fleet, policies: Policies, *, overriding: bool = False) -> None:
        self.overriding = overriding
        self._fleet = fleet
        self._policies = policies
        self._snapshot = snapshot_of(policies, fleet.plan)
        self._sample = _Sample(fleet, policies, self._snapshot)
        self._as_is = self._sample.evaluator(self._snapshot)

    def unread(self, region: str) -> Gap | None:
        """Return the gap if a region's policies, pods or namespaces could not be read; otherwise None."""
        gaps = self._policies.gaps_in("objects", "endpoints", "namespaces")
        return next((gap for gap in gaps if gap.region == region), None)

    def obstacles(self, region: str) -> list[Obstacle]:
        """Return the policies that deny or may deny probe traffic in a region, each with its remedy.

        Return [] if the region's policies, pods or namespaces could not be read.
        """
        if self.unread(region):
            return []
        denials = []
        for need, decision in self._denials(self._as_is, region):
            remaining = self._with_manifest.decide_direction(need.flow, need.direction)
            if remaining.allowed and not remaining.unresolved:
                action = ""
            else:
                decision = remaining
                action = self._consent_action(need) or _owner_action(need, remaining)
            fatal = need.essential and not decision.unresolved
            denials.append(((_describe_decider(decision), action), replace(need, essential=fatal)))
        obstacles = [
            Obstacle(f"{decider} {_describe(needs)}", any(need.essential for need in needs), action)
            for (decider, action), needs in grouped(denials).items()
        ]
        return [*obstacles, *filter(None, [self.client_obstacles.get(region)])]

    @cached_property
    def client_obstacles(self) -> dict[str, Obstacle]:
        """By region, the policy that denies meshproof's client pods access to the database.

        It is empty unless all regions deny access: a denial in only some regions is a real policy fault. An obstacle is
        fatal if the client role names no namespace, and the pods are denied only for running in the probe namespace.
        """
        role = client_role(self._fleet)
        flows = self._sample.client_logins()
        if role is None or any(map(self.unread, flows)):
            return {}
        decisions = {region: self._as_is.decide_direction(flow, Direction.INGRESS) for region, flow in flows.items()}
        if any(decision.allowed or decision.unresolved for decision in decisions.values()):
            return {}
        admitting = [self._admitting_namespace(flow) for flow in flows.values()]
        misplaced = all(admitting)
        action = f"correct the label, namespace and service_account of policy.roles.{CLIENT}, or the policy"
        if misplaced:
            action = f"set policy.roles.{CLIENT}.namespace to [{', '.join(dict.fromkeys(admitting))}]"
        obstacles = {}
        for region, flow in flows.items():
            traffic = f"TCP {flow.port} to the database from client pods in namespace {flow.source.namespace}"
            problem = f"{_describe_decider(decisions[region])} {traffic}"
            obstacles[region] = Obstacle(problem, fatal=misplaced and not role.namespaces, owner_action=action)
        return obstacles

    def _admitting_namespace(self, flow: Flow) -> str:
        """Return a namespace from which the flow's source could reach the target, preferably the target's; or ""."""
        names = sorted(name for region, name in self._snapshot.namespaces if region == flow.source.cluster)
        for name in (flow.target.namespace, *names):
            moved = replace(flow.source, namespace=name)
            evaluator = Evaluator(replace(self._snapshot, endpoints=(moved, flow.target)))
            if evaluator.decide_direction(replace(flow, source=moved), Direction.INGRESS).allowed:
                return name
        return ""

    def test_pod_differences(self) -> dict[str, str]:
        """Return, by region, how policy treats a database test pod differently from a real one, if it does."""
        if Capability.POLICY not in self._fleet.capabilities or not self._fleet.plan.protects_database:
            return {}
        participants = tuple(self._sample.policy_participants())
        predictor = PolicyPredictor(self._fleet.plan, self._policies, participants)
        return {
            participant.region: difference
            for participant in participants
            if (difference := predictor.difference(participant))
        }

    def restricted(self, region: str) -> set[tuple[str, Direction]]:
        """Return the (namespace, direction) pairs in which a region's own policies deny or may deny probe traffic.

        There, the probes need the policies of `meshproof rbac`.
        """
        return {(need.pod.namespace, need.direction) for need, _ in self._denials(self._without_manifest, region)}

    def engine(self, region: str) -> Engine:
        """Return which kind of network policy to create in a region: that of Calico, Cilium or Kubernetes.

        A managed Cilium may enforce only NetworkPolicy, so Cilium's kind is chosen only with Cluster Mesh, or if the
        region already has such policies.
        """
        versions = (policy.api_version for policy in self._policies.objects if policy.region == region)
        uses_cilium_kinds = self._snapshot.options.meshed or any(
            version.startswith(CILIUM_GROUP) for version in versions
        )
        if self._snapshot.engine is Engine.CILIUM and not uses_cilium_kinds:
            return Engine.KUBERNETES
        return self._snapshot.engine

    def overridden(self, region: str, manifest: Sequence[KubeObject]) -> dict[str, list[str]]:
        """Return the existing Deny rules that the policies in `manifest` would override, grouped by policy path."""
        own = [_as_fact(region, _in_comparable_kind(policy)) for policy in manifest]
        names = {(policy.namespace, policy.name) for policy in own}
        pods = [
            pod
            for namespace in sorted({policy.namespace for policy in own})
            for pod in self._sample.own_pods(region, namespace)
        ]
        snapshot = self._sample.restrict(self._snapshot_with(own))
        view = ClusterView(snapshot, region)
        paths = [
            policy.path
            for policy in snapshot.policies
            if policy.cluster == region and (policy.namespace, policy.name) in names
        ]
        rules = {rule for pod, path in product(pods, paths) for rule in overridden_rules(view, pod, path)}
        return dict(grouped(sorted(rules)))

    def _consent_action(self, need: _Need) -> str:
        """Return a remedy that suggests `meshproof rbac --override-deny` if that would allow the flow, or else ""."""
        decision = self._with_overriding_manifest.decide_direction(need.flow, need.direction)
        if decision.unresolved or not decision.allowed:
            return ""
        return f"exclude the pods with the label {OWNED}=true from it, or consent with `meshproof rbac --override-deny`"

    def _denials(self, evaluator: Evaluator, region: str) -> Iterator[tuple[_Need, DirectionDecision]]:
        for need in self._sample.needs(region, self._as_is):
            decision = evaluator.decide_direction(need.flow, need.direction)
            if decision.unresolved or not decision.allowed:
                yield need, decision

    @cached_property
    def _without_manifest(self) -> Evaluator:
        return self._sample.evaluator(self._snapshot_with(()))

    @cached_property
    def _with_manifest(self) -> Evaluator:
        return self._manifest_evaluator(overriding=self.overriding)

    @cached_property
    def _with_overriding_manifest(self) -> Evaluator:
        return self._manifest_evaluator(overriding=True)

    def _manifest_evaluator(self, *, overriding: bool) -> Evaluator:
        added: list[PolicyObject] = []
        for region in (region.name for region in self._fleet.plan.regions):
            only, engine = self.restricted(region), self.engine(region)
            manifest = network_policies(self._fleet, region, only=only, engine=engine, overriding=overriding)
            added += (_as_fact(region, policy) for policy in manifest)
        return self._sample.evaluator(self._snapshot_with(added))

    def _snapshot_with(self, own: Iterable[PolicyObject]) -> PolicySnapshot:
        """Return a policy snapshot in which `own` replaces the policies that `meshproof rbac` has installed."""
        objects = list(own)
        for policy in self._policies.objects:
            labels = ApiObject(policy.region, json.loads(policy.document)).labels
            if labels.get(INSTALLATION) not in (self._fleet.probe_namespace, self._fleet.outage_namespace):
                objects.append(policy)
        return snapshot_of(replace(self._policies, objects=tuple(objects)), self._fleet.plan)


def _as_fact(region: str, policy: KubeObject) -> PolicyObject:
    names = policy["metadata"]["namespace"], policy["metadata"]["name"]
    return PolicyObject(region, policy["kind"], policy["apiVersion"], *names, json.dumps(policy))


def _in_comparable_kind(policy: KubeObject) -> KubeObject:
    """Convert a CiliumNetworkPolicy to an allow-all NetworkPolicy for the same pods; return other kinds as is.

    The two kinds are comparable, because both are evaluated before the baseline policy tier.
    """
    if not policy["apiVersion"].startswith(CILIUM_GROUP):
        return policy
    rules: KubeObject = {direction.value: [{}] for direction in Direction if direction.value in policy["spec"]}
    spec = {
        "podSelector": policy["spec"]["endpointSelector"],
        "policyTypes": [direction.title() for direction in rules],
        **rules,
    }
    return policy | {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec}


class _Sample:
    """A model of the probes' traffic: per region, one example of each kind of pod or node, and their flows."""

    def __init__(self, fleet: Fleet, policies: Policies, snapshot: PolicySnapshot) -> None:
        plan = fleet.plan
        self._fleet = fleet
        self._engine = snapshot.engine
        self._taken = {endpoint.address for endpoint in snapshot.endpoints}
        self._endpoints: list[Endpoint] = []
        regions = [region.name for region in plan.regions]

        self._probes = {name: self._probe_pod("probe pods", name, fleet.probe_namespace) for name in regions}
        self._peers = [self._probe_pod("probe pods", name, fleet.probe_namespace) for name in regions]
        self._clients = {name: self._probe_pod("client pods", name, client_namespace(fleet, name)) for name in regions}
        labels = {**dict(fleet.pod_settings.labels), OWNED: "true", ROLE: TEST_POD_ROLE}
        namespace = namespace_of_test_pod(fleet, None)
        self._test_pods = {name: self._pod("test pods", name, namespace, labels) for name in regions}
        self._nodes = [
            Endpoint("nodes", EndpointKind.NODE, self._free_address(region.node_cidr), region.name)
            for region in plan.regions
        ]

        members = {pod.address for pod in database_pods(plan, policies)} if plan.database else set()
        database = {pod.cluster: pod for pod in snapshot.endpoints if pod.address in members}
        self._database = {name: replace(pod, name="database pods") for name, pod in database.items()}
        self._dns: dict[str, Endpoint] = {}
        self._dns_ports: dict[str, list[_Port]] = {}
        for name in regions:
            if (servers := dns_servers(plan, snapshot, name)) and servers.pods:
                self._dns[name] = replace(servers.pods[0], name="cluster DNS")
                self._dns_ports[name] = list(servers.ports.items())
        self._resolvers = {each.name: resolver_at(plan, snapshot, each.name, each.resolver) for each in plan.regions}
        self._endpoints += (*self._nodes, *self._database.values(), *self._dns.values())

    def evaluator(self, snapshot: PolicySnapshot) -> Evaluator:
        """Return an evaluator of the snapshot's policies that knows only this sample's endpoints."""
        return Evaluator(self.restrict(snapshot))

    def restrict(self, snapshot: PolicySnapshot) -> PolicySnapshot:
        """Return the snapshot with its endpoints replaced by this sample's, and the probe namespace added."""
        name = self._fleet.probe_namespace
        labels = temporary_namespace(self._fleet)["metadata"]["labels"] | {"kubernetes.io/metadata.name": name}
        namespaces = {(region, name): labels for region in self._probes} | dict(snapshot.namespaces)
        return replace(snapshot, endpoints=tuple(self._endpoints), namespaces=namespaces)

    def own_pods(self, region: str, namespace: str) -> Iterator[Endpoint]:
        """Add and yield a pod of each kind that a run may create in a namespace."""
        policy, labels = self._fleet.plan.policy, self._test_pods[region].labels
        yield self._probe_pod("own probe pods", region, namespace)
        yield self._pod("own test pods", region, namespace, labels)
        yield self._pod("outage timers", region, namespace, {**dict(self._fleet.pod_settings.labels), OUTAGE: "timer"})
        for role in policy.roles if policy else ():
            yield self._pod(f"{role.name} test pods", region, namespace, {**labels, **role.labels})

    def needs(self, region: str, current: Evaluator) -> Iterator[_Need]:
        """Yield the probe flows that a region's policies must allow. `current` evaluates the existing policies."""
        plan = self._fleet.plan
        probe = self._probes[region]
        ports = [(Protocol.TCP, deploy.TCP_PORT), (Protocol.TCP, deploy.SINK_PORT), (Protocol.UDP, deploy.UDP_PORT)]
        if self._engine is not Engine.KUBERNETES:  # NetworkPolicy leaves ICMP undefined
            ports.append((Protocol.ICMP, 0))
        yield from _both_ways(probe, self._peers, ports)
        yield from _both_ways(probe, self._nodes, ports[:1], essential=False)
        yield from self._dns_needs(region, current)
        if plan.egress:
            host = Endpoint("the egress host", EndpointKind.EXTERNAL, plan.egress.address)
            yield from _egress(probe, [host], [(Protocol.TCP, plan.egress.port)])
        yield from self._client_needs(region)
        if plan.policy and Capability.POLICY in self._fleet.capabilities:
            pod = self._test_pods[region]
            remote = [other for other in self._test_pods.values() if other is not pod]
            yield from _both_ways(pod, remote, ports[:1])
            tested = [(Protocol.TCP, port) for port in (*database_of(plan).ports, undeclared_port(plan.policy))]
            yield from _both_ways(pod, [*remote, *self._database.values()], tested, essential=False)

    def client_logins(self) -> dict[str, Flow]:
        """Return, by region, a client pod's SQL connection to the local database, if the environment file allows it."""
        plan = self._fleet.plan
        flows = {}
        for region, target in self._database.items():
            port = database_of(plan).sql_port
            if may_connect(plan, region, region, port):
                flows[region] = Flow(self._clients[region], target, Protocol.TCP, port)
        return flows

    def policy_participants(self) -> Iterator[Participant]:
        """Yield a database test pod, a test pod without a role and a real database pod of each region."""
        for region, pod in self._test_pods.items():
            labels = tuple(pod.labels.items())
            plain = Participant(region, PeerKind.NO_ROLE, pod.name, pod.address, namespace=pod.namespace, labels=labels)
            address = self._free_address(self._fleet.plan.region(region).pod_cidrs[0])
            yield plain
            yield replace(plain, kind=PeerKind.ROLE, role=DATABASE, address=address)
        for region, pod in self._database.items():
            yield Participant(region, PeerKind.MEMBER, pod.name, pod.address, DATABASE, namespace=pod.namespace)

    def _client_needs(self, region: str) -> Iterator[_Need]:
        plan = self._fleet.plan
        for target in self._database.values():
            ports = sorted(client_ports(plan, region, target.cluster))
            yield from _egress(self._clients[region], [target], [(Protocol.TCP, port) for port in ports])

    def _dns_needs(self, region: str, current: Evaluator) -> Iterator[_Need]:
        probe = self._probes[region]
        for name, server in self._dns.items():
            yield from _egress(probe, [server], self._dns_ports[name])
        if (resolver := self._resolvers[region]).backends is None:
            host = Endpoint("the resolver", EndpointKind.EXTERNAL, resolver.address)
            yield from _egress(probe, [host], [(kind, resolver.port(kind)) for kind in DNS_PROTOCOLS], essential=False)
        if region not in self._dns or region not in self._database:
            return
        server, ports = self._dns[region], self._dns_ports[region]
        yield from _egress(self._clients[region], [server], ports[:1], essential=False)  # it may query a cache
        for port in ports:
            # A server that refuses the database too is a finding about DNS.
            if current.decide_direction(Flow(self._database[region], server, *port), Direction.INGRESS).allowed:
                yield _Need(Flow(probe, server, *port), Direction.INGRESS)

    def _probe_pod(self, name: str, region: str, namespace: str) -> Endpoint:
        manifest = deploy.pod_manifest(self._fleet, ProbePod(region, "", namespace, "", on_host=False), "run", "")
        account = manifest["spec"].get("serviceAccountName", "default")
        return self._pod(name, region, namespace, manifest["metadata"]["labels"], account)

    def _pod(
        self, name: str, region: str, namespace: str, labels: Mapping[str, str], account: str = "default"
    ) -> Endpoint:
        address = self._free_address(self._fleet.plan.region(region).pod_cidrs[0])
        pod = Endpoint(name, EndpointKind.POD, address, region, namespace, service_account=account, labels=labels)
        self._endpoints.append(pod)
        return pod

    def _free_address(self, cidr: IPv4Network) -> IPv4Address:
        address = next((address for address in cidr if address not in self._taken), cidr[0])
        self._taken.add(address)
        return address


def _egress(
    pod: Endpoint, peers: Iterable[Endpoint], ports: Sequence[_Port], *, essential: bool = True
) -> Iterator[_Need]:
    for peer, port in product(peers, ports):
        yield _Need(Flow(pod, peer, *port), Direction.EGRESS, essential)


def _both_ways(
    pod: Endpoint, peers: Iterable[Endpoint], ports: Sequence[_Port], *, essential: bool = True
) -> Iterator[_Need]:
    for peer, port in product(peers, ports):
        yield _Need(Flow(pod, peer, *port), Direction.EGRESS, essential)
        yield _Need(Flow(peer, pod, *port), Direction.INGRESS, essential)


def _describe_decider(decision: DirectionDecision) -> str:
    if decision.unresolved:
        return f"{decision.unresolved} cannot be evaluated, and may deny"
    if decision.isolated_by:
        others = [path for path in decision.isolated_by if not is_probe_policy(path)]
        return f"network policy {format_list(others or decision.isolated_by)} does not allow"
    return f"network policy rule {decision.decider} denies"


def _describe(needs: Sequence[_Need]) -> str:
    """Describe denied traffic: "egress of probe pods, such as TCP 20257 to probe pods of us-east-2"."""
    example = max(needs, key=lambda need: need.essential)
    directions = format_list(dict.fromkeys(need.direction.value for need in needs))
    pods = format_list(dict.fromkeys(need.pod.name for need in needs))
    port = format_protocol_port(example.flow.protocol.value, example.flow.port)
    peer = " of ".join(filter(None, (example.peer.name, example.peer.cluster)))
    return f"{directions} of {pods}, such as {port} {'from' if example.direction is Direction.INGRESS else 'to'} {peer}"


def _owner_action(need: _Need, decision: DirectionDecision) -> str:
    """Return advice on how a policy's owner can allow a probe flow that `meshproof rbac` cannot allow."""
    own = need.pod if OWNED in need.pod.labels else need.peer
    pods = f"the pods with the label {OWNED}=true in namespace {own.namespace}"
    match decision.decider.split("/"):
        case _ if decision.unresolved or own is need.peer:
            change = f"allow this traffic for {pods}"
        case ["tier", tier, "end"] if tier != DEFAULT_TIER:
            change = f"add a policy to tier {tier} with the action Pass for {pods}"
        case _ if decision.isolated_by:
            change = f"allow this traffic for {pods}"
        case [PolicyKind.ADMIN_NETWORK_POLICY.value | PolicyKind.CLUSTER_NETWORK_POLICY.value, *_]:
            change = f"add a policy with a lower priority number and the action Pass for {pods}"
        case _:
            change = f"exclude {pods} from the policy's selector"
    return f"the policies of `meshproof rbac` cannot override it; its owner has to {change}"
