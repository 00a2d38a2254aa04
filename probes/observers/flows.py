"""Probe the flows that the environment file declares, with their positive controls.

Real pods send if `probes.workload_access` allows that, and otherwise test pods with the role's labels.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import timedelta
from ipaddress import IPv4Address
from itertools import permutations

from meshproof.analysis.policy.conformance.observed import intent_of
from meshproof.analysis.policy.probe_policies import UNDECLARED_PORT
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import OWNED
from meshproof.kube.objects import is_ready
from meshproof.model.changes import Dependency
from meshproof.model.cidr import cluster_ipv4
from meshproof.model.facts import FlowTrial, Gap, Participant, PeerKind, ProbeOutcome
from meshproof.model.facts.flows import LOST_HANDSHAKES, FlowAttempt, Flows, NodeRoute
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.flows import DeclaredFlow, FlowEnd
from meshproof.model.formatting import NodeKey, grouped
from meshproof.model.network_use import NetworkUse
from meshproof.model.plan import CLIENT, DATABASE, PolicyRole
from meshproof.probes.messages import BatchSpec
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.policy import flows as sending
from meshproof.probes.observers.policy import pods as test_pods
from meshproof.probes.observers.policy.flows import ONE_SYN_S, FlowEndpoint, FlowSpec
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ipv4_of
from meshproof.probes.runtime.permissions import RbacRule, RbacScope, probe_rules, selector_rules
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.workloads import (
    PODS_PER_ROLE,
    client_role,
    flow_sources,
    lasting_pods,
    namespace_of_test_pod,
    running_pods,
    without_non_members,
)

TARGET_PODS = 3
"""The pods of a role or Service that are probed in each region, besides one of each further workload."""

_REPLICA_LABELS = ("/pod-name", "/pod-index", "/job-completion-index")
"""The ends of the label keys in which the replicas of one workload differ."""

RTT_SAMPLES = 5
"""How many connections in a row must exceed the latency budget to count as too slow."""

HANDSHAKES, HANDSHAKES_AFTER_LOSS = 6, 20
"""Handshakes at first, and after a loss. They find 50% loss 98 times in 100, and report 1% once in 10,000."""

SPACING_AFTER_LOSS_S = 0.3
"""Seconds between handshakes after a loss. Faster ones can overflow a short accept queue, which drops SYNs too."""


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the RBAC rules for probing flows. They cover a source role's namespace only if it needs test pods."""
    yield RbacRule("list", "", "services", None, "to find the targets of flows")
    sources = () if scope.has(Capability.WORKLOAD_PROBES) else flow_sources(scope.fleet.plan, scope.region)
    for namespace in sorted({namespace_of_test_pod(scope.fleet, role) for role in (None, *sources)}):
        yield from probe_rules(namespace) + selector_rules(namespace)


@observer(
    "flows",
    after=["loss"],
    network=NetworkUse.QUIET,
    needs=["probe-pods", "flows"],
    rbac=_rules,
    depends_on=Dependency.WORKLOADS,
)
def observe_flows(clusters: Clusters, probe_set: ProbeSet) -> Flows:
    """Probe every declared flow. New pods get `budgets.pod_ready` to become known to the policy engines."""
    return FlowProber(clusters, lambda _nodes: probe_set).run(clusters.fleet.plan.budgets.pod_ready)


@dataclass(frozen=True)
class _Target:
    """An address and port to probe for a flow. `frontend` marks a ClusterIP whose backends are probed as well."""

    participant: Participant
    port: int
    frontend: bool = False


@dataclass(frozen=True)
class _Sources:
    """The real source pods of a flow in one region: the `sample` to probe from, and how many are `running`."""

    flow: DeclaredFlow
    region: str
    role: PolicyRole | None
    sample: tuple[Participant, ...]
    running: int


class FlowProber:
    """A single-use prober of the flows that the environment file declares, with their positive controls.

    Args:
        clusters: the clusters.
        probes_on: returns a probe set that covers the given (region, node) pairs; the node "" means any node.
    """

    def __init__(self, clusters: Clusters, probes_on: Callable[[set[NodeKey]], ProbeSet]) -> None:
        self._clusters, self._plan, self._probes_on = clusters, clusters.fleet.plan, probes_on
        self._endpoints: list[FlowEndpoint] = []
        self._specs: dict[FlowSpec, int] = {}
        self._gaps: list[Gap] = []
        self._unprobed: set[tuple[str, str, str]] = set()
        lists = [(region, kind) for region in clusters.regions for kind in ("pods", "services")]
        self._listed = dict(clusters.each(lists, lambda key: key[0], lambda api, key: api.items(f"/api/v1/{key[1]}")))

    def run(self, settle: timedelta) -> Flows:
        """Probe all declared flows, after waiting up to `settle` for new test pods to get access. Raises ProbeError."""
        with ExitStack() as cleanup:
            return self.probe(settle, cleanup)

    def sender(self, participant: int) -> ProbePod:
        """Return the probe pod that sends for a participant, which is given as an index into `Flows.participants`."""
        pod = self._endpoints[participant].pod
        assert pod is not None
        return pod

    def probe(self, settle: timedelta, cleanup: ExitStack) -> Flows:
        """Send all probes as `run` does, but keep the test pods until `cleanup` is closed."""
        senders = list(self._senders(cleanup))
        found = self._clusters.each(senders, lambda pair: self._node(pair[1].source)[0], self._find_targets)
        targets = [target.participant for _, result in found if isinstance(result, list) for target in result]
        probes = self._probes_on({(target.region, target.node) for target in targets if target.node})
        planned = [
            (flow, probe) for (flow, sender), result in found for probe in self._expand(flow, sender, result, probes)
        ]
        new = {index for index, endpoint in enumerate(self._endpoints) if endpoint.participant.listening and settle}
        early = [spec for spec in self._specs if spec.source in new and spec.must_pass and spec.kind == "connect"]
        sending.await_flows(self._clusters, self._endpoints, early, within=settle)
        batch = sending.probe_flows(self._clusters, self._endpoints, list(self._specs))
        trials = self._confirm_delays(planned, list(batch.trials))
        pairs = zip(self._specs, trials, strict=True)
        failed = [trial for spec, trial in pairs if spec.must_pass and trial.outcome not in sending.PASSED]
        attempts = tuple(self._count_losses(planned, trials))
        gaps = (*dict.fromkeys(self._gaps), *batch.gaps)
        routes, unprobed = self._routes(probes, failed), tuple(sorted(self._unprobed))
        return Flows(batch.participants(self._endpoints), tuple(trials), attempts, routes, unprobed, gaps)

    def _senders(self, cleanup: ExitStack) -> Iterator[tuple[DeclaredFlow, FlowAttempt]]:
        """Yield (flow, attempt without a target) for each source of each flow, starting test pods as needed."""
        all_sources = list(self._sample_sources())
        probes = self._probes_on({node for sources in all_sources for node in self._sending_nodes(sources)})
        missing: dict[tuple[PolicyRole | None, str], list[_Sources]] = {}
        for sources in all_sources:
            if attempts := self._from_real_pods(sources, probes):
                yield from ((sources.flow, attempt) for attempt in attempts)
            else:
                missing.setdefault((sources.role, sources.region), []).append(sources)
        senders = self._clusters.each(
            missing, lambda key: key[1], lambda _api, key: self._find_or_start_sender(*key, probes, cleanup)
        )
        for key, result in senders:
            for sources in missing[key]:
                if isinstance(result, ProbeError):
                    self._gap(sources.flow, sources.region, result)
                else:
                    yield from ((sources.flow, attempt) for attempt in self._from_test_pod(sources, *result))

    def _sample_sources(self) -> Iterator[_Sources]:
        for flow in self._plan.flows:
            role = self._plan.source_role(flow)
            for region in self._plan.source_regions(flow):
                try:
                    running = self._sources(region, role) if role else []
                    sample = tuple(_member(region, pod, role.name) for pod in _sample(running, PODS_PER_ROLE) if role)
                except ProbeError as error:
                    self._gap(flow, region, error)
                else:
                    yield _Sources(flow, region, role, sample, running=len(running))

    def _sending_nodes(self, sources: _Sources) -> list[NodeKey]:
        """Return the (region, node) pairs that need a probe pod to send a flow from `sources`.

        They are the nodes of the sampled source pods. Without such pods or workload probes, the node is "", for any.
        """
        if sources.sample and Capability.WORKLOAD_PROBES in self._clusters.fleet.effective_capabilities:
            return [(sources.region, pod.node) for pod in sources.sample[:PODS_PER_ROLE]]
        return [(sources.region, "")]

    def _from_real_pods(self, sources: _Sources, probes: ProbeSet) -> list[FlowAttempt]:
        """Return a flow attempt for each sampled source pod, sent from the network namespace of a real pod.

        Return [] if no probe pod can enter the network namespace of any sampled pod.
        """
        senders: dict[Participant, int] = {}
        for pod in sources.sample:
            if len(senders) < PODS_PER_ROLE and (host := probes.entering(sources.region, pod.node)):
                senders[pod] = self._add(pod, host.inside(pod.name, pod.address))
        if not senders:
            return []
        name = sources.flow.name
        if omitted := sources.running - len(senders):
            self._unprobed.add((name, sources.region, f"{omitted} of {sources.running} source pods"))
        representative = min(senders.values())
        return [
            FlowAttempt(name, senders[pod], None)
            if pod in senders
            else FlowAttempt(name, representative, self._add(pod))
            for pod in sources.sample
        ]

    def _from_test_pod(self, sources: _Sources, sender: Participant, pod: ProbePod) -> list[FlowAttempt]:
        """Return a flow attempt for each sampled source pod, sent from the test `pod` in its place.

        If there are no source pods, return one attempt. If the role also requires a namespace other than the test
        pod's, record a gap and return [] instead.
        """
        flow, role = sources.flow, sources.role
        if originals := [self._add(original) for original in sources.sample]:
            return [FlowAttempt(flow.name, self._add(sender, pod), original) for original in originals]
        if role and role.namespaces and sender.namespace not in role.namespaces:
            self._gap(flow, sources.region, f"no pod of {flow.source} is running")
            return []
        if role:
            self._unprobed.add((flow.name, sources.region, "real source pods (none is running)"))
        return [FlowAttempt(flow.name, self._add(sender, pod), None)]

    def _find_or_start_sender(
        self, role: PolicyRole | None, region: str, probes: ProbeSet, cleanup: ExitStack
    ) -> tuple[Participant, ProbePod]:
        """Return a pod in `region` that has the policy `role` (None: no role), as a `Participant` and as a `ProbePod`.

        It is a probe pod if one fits, or else a new test pod, which `cleanup` deletes. Raises ProbeError.
        """
        fleet = self._clusters.fleet
        name, nodes = role.name if role else "", test_pods.pick_nodes(probes, region)
        if not nodes:
            raise ProbeError(str(probes.absence(region)), probes.absence(region).gap_reason)
        for pod in probes.pods if role is None or name == CLIENT else ():
            if (
                pod.region == region
                and not pod.on_host
                and (known := probe_participant(fleet, pod, probes)).role == name
            ):
                return known, pod
        kind = PeerKind.ROLE if name else PeerKind.NO_ROLE
        planned = test_pods.define_test_pod(fleet, region, nodes[0], name, kind=kind)
        pod = replace(planned.pod, namespace=namespace_of_test_pod(fleet, role))
        cleanup.callback(test_pods.delete_test_pods, self._clusters, [pod])
        ports = [UNDECLARED_PORT]
        running, gaps = test_pods.start_test_pods(self._clusters, probes, [replace(planned, pod=pod)], ports)
        if not running:
            raise ProbeError(gaps[0].error, gaps[0].reason)
        pod = running[0].pod
        return replace(probe_participant(fleet, pod, probes), kind=kind, role=name, listening=running[0].listeners), pod

    def _find_targets(self, cluster: Cluster, sender: tuple[DeclaredFlow, FlowAttempt]) -> list[_Target] | str:
        """Return the addresses and ports to probe for a flow from one source, or a message that says why none exists.

        Raises ProbeError.
        """
        (flow, attempt), home = sender, cluster.region
        end, source = FlowEnd.parse(flow.target), self._endpoints[attempt.source]
        if end.role:
            regions = [home] if flow.same_region else [end.region] if end.region else self._clusters.regions
            pods = self._target_pods(flow, home, regions, intent_of(self._plan).role(end.role))
            if not any(pods.values()):
                return f"no pod of {flow.target} is running"
            members = (
                _member(region, pod, end.role)
                for region in pods
                for pod in self._sample_targets(flow, home, region, pods[region])
            )
            if targets := [_Target(pod, flow.port) for pod in members if pod.address != source.participant.address]:
                return targets
            raise ProbeError(f"the source is the only pod of {flow.target}")
        if end.service:
            region = end.region or home
            services = (service for service in self._list(region, "services") if _name(service) == end.service)
            if service := next(services, None):
                return self._service_targets(flow, home, region, service)
            return f"{region} has no Service {end.service}"
        real = (source if attempt.original is None else self._endpoints[attempt.original]).participant
        addresses = [IPv4Address(end.address)] if end.address else self._resolve(source, real.namespace, end.host)
        if isinstance(addresses, str):
            return addresses
        found = [self._targets_at(flow, home, address) for address in addresses]
        return [target for result in found if isinstance(result, list) for target in result] or found[0]

    def _target_pods(
        self, flow: DeclaredFlow, home: str, regions: Sequence[str], role: PolicyRole
    ) -> dict[str, list[KubeObject]]:
        """Return a role's running pods by region. Raises ProbeError.

        Unreachable clusters are skipped and recorded as gaps, provided that a reachable cluster has such pods.
        """
        reachable = [region for region in regions if region in self._clusters.reachable_regions]
        if any(self._running(region, role) for region in reachable):
            for region in sorted(set(regions).difference(reachable)):
                self._unprobed.add((flow.name, home, f"{region} (unreachable)"))
                self._gap(flow, region, "its cluster is unreachable")
            regions = reachable
        return {region: self._running(region, role) for region in regions}

    def _targets_at(self, flow: DeclaredFlow, home: str, address: IPv4Address) -> list[_Target] | str:
        """Return what to probe for a flow from the region `home` to `address`: a Service, a pod or an outside host.

        If it is a Service with nothing to probe, return a message that says why.
        """
        for region in (self._plan.region(home), *self._plan.others(home)):
            if address in region.service_cidr and (region.name == home or self._plan.services_routed):
                for service in self._list(region.name, "services"):
                    if cluster_ipv4(service["spec"]) == address:
                        return self._service_targets(flow, home, region.name, service)
            if any(address in cidr for cidr in region.pod_cidrs):
                for pod in running_pods(self._list(region.name, "pods"), PolicyRole()):
                    if ipv4_of(pod) == address:
                        return [_Target(_member(region.name, pod), flow.port)]
        return [_Target(Participant("", PeerKind.OUTSIDE, flow.target, address), flow.port)]

    def _service_targets(self, flow: DeclaredFlow, home: str, region: str, service: KubeObject) -> list[_Target] | str:
        """Return the targets for a flow to a Service: some backends, and its ClusterIP if reachable from `home`.

        `home` is the source's region, and `region` is the Service's. If there is no target, return a message that says
        why.
        """
        spec, name = service["spec"], _name(service)
        if spec.get("externalName"):
            raise ProbeError(f"Service {name} is an alias: declare the flow to {spec['externalName']}")
        address = cluster_ipv4(spec)
        target_port = _target_port(service, flow) if address else flow.port
        if target_port is None:
            return f"Service {name} of {region} has no {flow.protocol.upper()} port {flow.port}"
        routed = address and (region == home or self._plan.services_routed)
        has_ipv4_backends = spec.get("selector") and (address or spec.get("clusterIP") == "None")
        if not (routed or has_ipv4_backends):
            raise ProbeError(f"Service {name} has no IPv4 ClusterIP that {home} can use: declare the flow to its pods")
        backends = self._backends(region, service, target_port)
        if routed:  # the ClusterIP covers the backends that cannot be probed
            backends = list(filter(_in_pod_network, backends))
        sample = self._sample_targets(flow, home, region, backends) if backends else []
        targets = [_Target(_member(region, pod), _container_port(pod, target_port)) for pod in sample]
        if address and routed:
            frontend = Participant(region, PeerKind.OUTSIDE, f"Service {name}", address)
            targets.append(_Target(frontend, flow.port, frontend=bool(targets)))
        return targets or f"Service {name} of {region} has no ready pod"

    def _backends(self, region: str, service: KubeObject, target_port: int | str) -> list[KubeObject]:
        """Return the pods to which a Service forwards. Raises ProbeError."""
        selector = service["spec"].get("selector")
        return [
            pod
            for pod in self._running(region, PolicyRole(namespaces=(service["metadata"]["namespace"],)))
            if selector and selector.items() <= (pod["metadata"].get("labels") or {}).items()
            if is_ready(pod) or service["spec"].get("publishNotReadyAddresses")
            if _container_port(pod, target_port)
        ]

    def _sample_targets(self, flow: DeclaredFlow, home: str, region: str, pods: list[KubeObject]) -> list[KubeObject]:
        """Return a sample of a flow's target pods, and record the others as not probed. Raises ProbeError."""
        sample = _sample(pods, TARGET_PODS)
        if omitted := len(pods) - len(sample):
            self._unprobed.add((flow.name, home, f"{omitted} of {len(pods)} target pods in {region}"))
        elif not pods:
            self._unprobed.add((flow.name, home, f"{region} (no target pod is running)"))
        return sample

    def _resolve(self, source: FlowEndpoint, namespace: str, name: str) -> list[IPv4Address] | str:
        """Resolve a name from `source` as `dnsPolicy: ClusterFirst` would. Return its IPv4 addresses, or why it failed.

        Raises ProbeError if the query is inconclusive, or the name has only IPv6 addresses.
        """
        assert source.pod is not None
        region = self._plan.region(source.pod.region)
        domain = region.cluster_domain
        search = () if name.endswith(".") else (f"{namespace}.svc.{domain}", f"svc.{domain}", domain)
        names = [*(f"{name}.{domain}" for domain in search), name.rstrip(".")]
        for timeout, kinds in ((sending.TIMEOUT_S, ["A"]), (2 * sending.TIMEOUT_S, ["AAAA", "A"])):  # repeats a failure
            queries = [(str(region.resolver), DNS_PORT, fqdn, kind, "udp") for kind in kinds for fqdn in names]
            operation = ops.dns(queries=queries, timeout=timeout, tries=sending.TRIES)
            answers = run_operation(self._clusters.cluster(region.name), source.pod, operation)["answers"]
            for answer in answers:
                if addresses := {value for _, kind, _, value in answer.get("answers", ()) if kind == "A"}:
                    return sorted(map(IPv4Address, addresses))
        if any(kind == "AAAA" for answer in answers for _, kind, _, _ in answer.get("answers", ())):
            raise ProbeError(f"{name} has only IPv6 addresses, which are not probed")
        if answers[-1]["outcome"] == ProbeOutcome.INCONCLUSIVE:
            raise ProbeError(answers[-1]["detail"])
        return f"{region.resolver} returns no address for {name} ({answers[-1].get('code') or answers[-1]['detail']})"

    def _expand(
        self, flow: DeclaredFlow, sender: FlowAttempt, found: list[_Target] | str | ProbeError, probes: ProbeSet
    ) -> Iterator[FlowAttempt]:
        """Queue the probes and control probes from a flow's source to each target, and yield an attempt per target.

        `found` is the list of targets. If it is a message that says why there are none, one attempt with that message
        is yielded. If it is an error, only a gap is recorded.
        """
        source, here = sender.source, self._node(sender.source)
        if isinstance(found, ProbeError):
            self._gap(flow, here[0], found)
            return
        resolver = Participant(here[0], PeerKind.DNS, "cluster DNS", self._plan.region(here[0]).resolver)
        query = self._send(source, self._add(resolver), "dns-udp", DNS_PORT)
        sender = replace(sender, resolver=query if FlowEnd.parse(flow.target).host else None)
        if isinstance(found, str):
            yield replace(sender, absence=found)
            return
        kind = "connect" if flow.protocol == "tcp" else "dns-udp" if flow.port == DNS_PORT else "datagram"
        near = self._probes_at(here, probes)
        neighbour = next((index for index, pod in near.items() if not pod.on_host), None)
        if neighbour not in (None, source):
            self._send(source, neighbour, "tcp", near[neighbour].tcp_port)
        for endpoint in found:
            target = self._add(endpoint.participant)
            far = self._probes_at(self._node(target), probes)
            for witness in {*near, *far} - {source}:
                self._send(witness, target, kind, endpoint.port)
            peer, path = next((index for index, pod in far.items() if not pod.on_host), neighbour), None
            if neighbour is not None and peer is not None and peer != neighbour and self._plan.underlay.admits_probes:
                path = self._send(neighbour, peer, "tcp", far[peer].tcp_port, must_pass=True)
            trial = self._send(source, target, kind, endpoint.port, must_pass=not flow.closed)
            yield replace(sender, trial=trial, path=path, frontend=endpoint.frontend)

    def _confirm_delays(
        self, planned: Sequence[tuple[DeclaredFlow, FlowAttempt]], trials: list[FlowTrial]
    ) -> list[FlowTrial]:
        """Repeat the connections that exceed their latency budget, and keep the lowest RTT of each."""
        specs = list(self._specs)
        budgets = [(probe.trial, flow.latency) for flow, probe in planned if flow.latency and probe.trial is not None]
        for _ in range(RTT_SAMPLES - 1):
            slow = sorted({index for index, budget in budgets if (trials[index].rtt or 0) > budget.total_seconds()})
            again = sending.quick_probe(self._clusters, self._endpoints, [specs[index] for index in slow])
            for index, trial in zip(slow, again.trials, strict=True):
                trials[index] = replace(trials[index], rtt=min(filter(None, (trials[index].rtt, trial.rtt))))
        return trials

    def _count_losses(
        self, planned: Sequence[tuple[DeclaredFlow, FlowAttempt]], trials: Sequence[FlowTrial]
    ) -> Iterator[FlowAttempt]:
        """Yield the attempts, adding to each open TCP flow how many of several extra handshakes went unanswered.

        A single handshake would hide loss, because TCP retransmits.
        """
        indexes = {probe.trial for flow, probe in planned if flow.protocol == "tcp" and not flow.closed}
        by_source = grouped(
            (trial.source, index)
            for index, trial in enumerate(trials)
            if index in indexes and trial.outcome is ProbeOutcome.OPEN
        )

        def sample(cluster: Cluster, source: int) -> dict[int, list[str]]:
            own = {index: trials[index] for index in by_source[source]}
            first = self._connect(cluster, own, count=HANDSHAKES, max_failures=1)
            lossy = {index: own[index] for index in own if _count_failures(first[index])}
            second = self._connect(
                cluster,
                lossy,
                count=HANDSHAKES_AFTER_LOSS,
                max_failures=LOST_HANDSHAKES - 1,
                spacing=SPACING_AFTER_LOSS_S,
            )
            return {index: first[index] + second.get(index, []) for index in own}

        results = dict(self._clusters.each(by_source, lambda source: self._node(source)[0], sample))
        for flow, probe in planned:
            if probe.trial is None or probe.trial not in by_source.get(probe.source, ()):
                yield probe
            elif isinstance(result := results[probe.source], ProbeError):
                self._gap(flow, self._node(probe.source)[0], result)
                yield probe
            else:
                lost, answered = _count_failures(result[probe.trial]), result[probe.trial].count(ProbeOutcome.OPEN)
                yield replace(probe, handshakes=lost + answered, unanswered=lost)

    def _connect(
        self, cluster: Cluster, trials: dict[int, FlowTrial], *, count: int, max_failures: int, spacing: float = 0
    ) -> dict[int, list[str]]:
        """Repeat each of one source's `trials` up to `count` times, and return the outcomes by trial index.

        Only one connection to each target is attempted at a time.
        """
        if not trials:
            return {}
        targets = ((str(self._endpoints[trial.target].participant.ip), trial.port, "") for trial in trials.values())
        batches = [
            BatchSpec(
                kind="connect",
                targets=[target] * count,
                timeout=ONE_SYN_S,
                window=1,
                max_failures=max_failures,
                spacing=spacing,
            )
            for target in targets
        ]
        result = run_operation(cluster, self.sender(trials[min(trials)].source), ops.probe(batches=batches))
        return {index: column(batch, "outcome") for index, batch in zip(trials, result["batches"], strict=True)}

    def _routes(self, probes: ProbeSet, trials: Sequence[FlowTrial]) -> tuple[NodeRoute, ...]:
        """Return the kernel routes on the source and target nodes of failed `trials`, omitting unreadable ones."""
        hosts = {(pod.region, pod.node): pod for pod in probes.on_hosts()}

        def look_up(cluster: Cluster, path: tuple[int, int, int]) -> NodeRoute:
            host, remote = hosts[self._node(path[0])], hosts.get(self._node(path[1]))
            addresses = [self._endpoints[path[1]].participant.address]
            addresses += [remote.address] if remote and remote.address and remote != host else []
            operation = ops.route_get(lookups=[(None, str(address), path[2]) for address in addresses])
            return NodeRoute(*path, *run_operation(cluster, host, operation)["routes"])

        paths = [(a, b, trial.port) for trial in trials for a, b in permutations((trial.source, trial.target))]
        known = dict.fromkeys(path for path in paths if self._node(path[0]) in hosts)
        results = self._clusters.each(known, lambda path: self._node(path[0])[0], look_up)
        return tuple(route for _, route in results if isinstance(route, NodeRoute))

    def _list(self, region: str, kind: str) -> list[KubeObject]:
        if isinstance(items := self._listed[region, kind], ProbeError):
            raise items
        return items

    def _running(self, region: str, role: PolicyRole) -> list[KubeObject]:
        pods = self._list(region, "pods")
        if role.name == DATABASE:
            pods = without_non_members(pods, self._plan, region)
        running = running_pods(pods, role, host_network=True)
        return lasting_pods(running, role, self._clusters) or running

    def _sources(self, region: str, role: PolicyRole) -> list[KubeObject]:
        """Return a role's running pods in a region, as the sources of its flows.

        If a test pod can send for the role instead, a repeated observation omits the pods that may soon disappear.
        """
        running = self._running(region, role)
        has_test_pod = role.name == CLIENT or not role.namespaces
        return lasting_pods(running, role, self._clusters) if has_test_pod else running

    def _probes_at(self, node: NodeKey, probes: ProbeSet) -> dict[int, ProbePod]:
        pods = (pod for pod in probes.pods if (pod.region, pod.node) == node)
        return {self._add(probe_participant(self._clusters.fleet, pod, probes), pod): pod for pod in pods}

    def _add(self, participant: Participant, pod: ProbePod | None = None) -> int:
        """Register a participant as a source or target of probes, unless it is known, and return its index.

        A participant without a probe `pod` may be a DNS server, so its `FlowEndpoint.identity` is a DNS name to query.
        """
        identity = (
            pod.identity if pod else self._plan.region(participant.region or self._clusters.regions[0]).api_service_name
        )
        if (endpoint := FlowEndpoint(participant, pod, identity=identity)) not in self._endpoints:
            self._endpoints.append(endpoint)
        return self._endpoints.index(endpoint)

    def _send(self, source: int, target: int, kind: str, port: int, *, must_pass: bool = False) -> int:
        """Queue a probe between two participants, given by index, and return the index that its result will have."""
        return self._specs.setdefault(FlowSpec(source, target, kind, port, must_pass=must_pass), len(self._specs))

    def _node(self, index: int) -> NodeKey:
        return self._endpoints[index].participant.region, self._endpoints[index].participant.node

    def _gap(self, flow: DeclaredFlow, region: str, error: object) -> None:
        gap = Gap.of(region, f"flow {flow.name}", error, ("attempts",))
        self._gaps.append(replace(gap, flow=flow.name))


def probe_participant(fleet: Fleet, pod: ProbePod, probes: ProbeSet) -> Participant:
    """Convert a ready probe pod to a `Participant`, with the role, namespace and labels that policies can select."""
    assert pod.address is not None
    role = CLIENT if client_role(fleet) and pod in probes.clients() else ""
    kind = PeerKind.NODE if pod.on_host else PeerKind.ROLE if role else PeerKind.NO_ROLE
    labels = ((OWNED, "true"),)
    return Participant(
        region=pod.region,
        kind=kind,
        name=pod.name,
        address=pod.address,
        role=role,
        node=pod.node,
        namespace=pod.namespace,
        labels=labels,
    )


def _name(resource: KubeObject) -> str:
    return "{namespace}/{name}".format_map(resource["metadata"])


def _in_pod_network(pod: KubeObject) -> bool:
    return ipv4_of(pod) is not None and not pod["spec"].get("hostNetwork")


def _sample(pods: Sequence[KubeObject], count: int) -> list[KubeObject]:
    """Return the first `count` pods in the pod network, plus one pod of each further workload.

    Raises ProbeError if `pods` has only pods that use the host network or lack an IPv4 address.
    """
    sample: list[KubeObject] = []
    workloads = set()
    for pod in filter(_in_pod_network, pods):
        labels = (
            label for label in (pod["metadata"].get("labels") or {}).items() if not label[0].endswith(_REPLICA_LABELS)
        )
        workload = pod["metadata"]["namespace"], pod["spec"].get("serviceAccountName"), frozenset(labels)
        if len(sample) < count or workload not in workloads:
            sample.append(pod)
        workloads.add(workload)
    if pods and not sample:
        raise ProbeError(f"pod {_name(pods[0])} uses the host network or has no IPv4 address, and is not probed")
    return sample


def _member(region: str, pod: KubeObject, role: str = "") -> Participant:
    metadata, address = pod["metadata"], ipv4_of(pod)
    assert address is not None
    return Participant(
        region=region,
        kind=PeerKind.MEMBER,
        name=metadata["name"],
        address=address,
        role=role,
        node=pod["spec"]["nodeName"],
        namespace=metadata["namespace"],
    )


def _target_port(service: KubeObject, flow: DeclaredFlow) -> int | str | None:
    """Return the `targetPort` for a flow; None if the Service lacks the flow's port."""
    for port in service["spec"].get("ports", ()):
        if (port.get("protocol", "TCP"), port["port"]) == (flow.protocol.upper(), flow.port):
            return port.get("targetPort") or flow.port
    return None


def _container_port(pod: KubeObject, port: int | str) -> int:
    """Resolve a Service's `targetPort`; 0 if the pod has no port of that name."""
    sidecars = [
        container for container in pod["spec"].get("initContainers") or () if container.get("restartPolicy") == "Always"
    ]
    named = (
        declared for container in pod["spec"]["containers"] + sidecars for declared in container.get("ports") or ()
    )
    return port if isinstance(port, int) else next((p["containerPort"] for p in named if p.get("name") == port), 0)


def _count_failures(outcomes: Sequence[str]) -> int:
    return sum(outcome not in (ProbeOutcome.OPEN, ProbeOutcome.INCONCLUSIVE) for outcome in outcomes)
