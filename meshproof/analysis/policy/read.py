"""Build the input of policy evaluation from observed cluster state or from manifests.

Calico's API group `projectcalico.org` and its storage group `crd.projectcalico.org` are treated as equivalent.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, ip_address
from itertools import chain
from typing import Any, assert_never

from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    CidrGroup,
    DeadRule,
    Endpoint,
    EndpointKind,
    Engine,
    EngineOptions,
    HostEndpoint,
    NetworkSet,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Service,
    Tier,
    UnmodelledPolicy,
)
from meshproof.analysis.policy.settings import read_options, unsupported_by_calico, why_ignored
from meshproof.model.cache import cached_on_facts
from meshproof.model.cni import Cni
from meshproof.model.facts import Policies, PolicyEndpoint, PolicyService
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan

CALICO_GROUPS = ("projectcalico.org", "crd.projectcalico.org")
KUBERNETES_GROUP = "networking.k8s.io"
CLUSTER_POLICY_GROUP = "policy.networking.k8s.io"
CILIUM_GROUP = "cilium.io"

POLICY_KINDS: Mapping[tuple[str, str], PolicyKind] = {
    **{
        (group, kind): policy_kind
        for group in CALICO_GROUPS
        for kind, policy_kind in {
            "GlobalNetworkPolicy": PolicyKind.GLOBAL_NETWORK_POLICY,
            "NetworkPolicy": PolicyKind.NETWORK_POLICY,
            "StagedGlobalNetworkPolicy": PolicyKind.STAGED_GLOBAL_NETWORK_POLICY,
        }.items()
    },
    (KUBERNETES_GROUP, "NetworkPolicy"): PolicyKind.KUBERNETES_NETWORK_POLICY,
    (CLUSTER_POLICY_GROUP, "ClusterNetworkPolicy"): PolicyKind.CLUSTER_NETWORK_POLICY,
    (CLUSTER_POLICY_GROUP, "AdminNetworkPolicy"): PolicyKind.ADMIN_NETWORK_POLICY,
    (CLUSTER_POLICY_GROUP, "BaselineAdminNetworkPolicy"): PolicyKind.BASELINE_ADMIN_NETWORK_POLICY,
    (CILIUM_GROUP, "CiliumNetworkPolicy"): PolicyKind.CILIUM_NETWORK_POLICY,
    (CILIUM_GROUP, "CiliumClusterwideNetworkPolicy"): PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY,
}
"""Policy kinds by (API group, kind). Both Kubernetes and Calico define a NetworkPolicy."""

_CLUSTERWIDE = {
    PolicyKind.GLOBAL_NETWORK_POLICY,
    PolicyKind.STAGED_GLOBAL_NETWORK_POLICY,
    *TIERED_KINDS,
    PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY,
}
_BUILT_IN = {PolicyKind.KUBERNETES_NETWORK_POLICY, *TIERED_KINDS}
ENFORCED: Mapping[Engine, frozenset[PolicyKind]] = {
    Engine.CALICO: frozenset(
        _BUILT_IN
        | {PolicyKind.GLOBAL_NETWORK_POLICY, PolicyKind.NETWORK_POLICY, PolicyKind.STAGED_GLOBAL_NETWORK_POLICY}
    ),
    Engine.CILIUM: frozenset(
        _BUILT_IN | {PolicyKind.CILIUM_NETWORK_POLICY, PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY}
    ),
    Engine.KUBERNETES: frozenset(_BUILT_IN),
}
"""The kinds that are read for each engine. `why_ignored` has the exceptions among the `TIERED_KINDS`."""

AGENTS = {"calico-node": Engine.CALICO, "canal": Engine.CALICO, "cilium": Engine.CILIUM}
"""The engine of a hostNetwork pod, by its label `k8s-app`."""

SERVICE_KEYS = ('"services"', '"toServices"')
"""The JSON keys with which Calico and Cilium rules refer to a Service."""


@dataclass(frozen=True)
class ApiObject:
    """A raw Kubernetes object. `source` is its file and line, or "" if it was read from an API server."""

    cluster: str
    document: Mapping[str, Any]
    source: str = ""
    rejection: str = ""

    @property
    def group(self) -> str:
        """The API group, without the version."""
        return str(self.document.get("apiVersion") or "").rpartition("/")[0]

    @property
    def kind(self) -> str:
        """The `kind`, or ""."""
        return str(self.document.get("kind") or "")

    @property
    def name(self) -> str:
        """The `metadata.name`, or ""."""
        return str(self.metadata.get("name") or "")

    @property
    def metadata(self) -> Mapping[str, Any]:
        """The `metadata`, or {}."""
        return _as_mapping(self.document.get("metadata"))

    @property
    def spec(self) -> Mapping[str, Any]:
        """The `spec`, or {}."""
        return _as_mapping(self.document.get("spec"))

    @property
    def labels(self) -> dict[str, str]:
        """The `metadata.labels`, with values as strings."""
        return {key: str(value) for key, value in (self.metadata.get("labels") or {}).items()}

    @property
    def policy_kind(self) -> PolicyKind | None:
        """The policy kind, or None for other objects."""
        return POLICY_KINDS.get((self.group, self.kind))


def _as_mapping(value: Any) -> Mapping[str, Any]:
    """Return the value if it is a mapping, and otherwise {}, since manifests are not validated yet."""
    return value if isinstance(value, Mapping) else {}


@cached_on_facts
def snapshot_of(policies: Policies, plan: Plan) -> PolicySnapshot:
    """Build a `PolicySnapshot` from observed facts. Clusters are named after regions."""
    engine = engine_of(plan.cni) or _running_engine(policies, plan)
    objects = [
        ApiObject(policy.region, json.loads(policy.document), rejection=policy.rejection) for policy in policies.objects
    ]
    options = _options(policies, plan)
    snapshot = snapshot_from(
        engine,
        objects,
        endpoints=tuple(
            _endpoint(endpoint, endpoint.address, policies)
            for endpoint in policies.endpoints
            if endpoint.address is not None
        ),
        namespaces={(namespace.region, namespace.name): dict(namespace.labels) for namespace in policies.namespaces},
        service_accounts={
            (account.region, account.namespace, account.name): dict(account.labels) for account in policies.accounts
        },
        services=tuple(_services(policies)),
        options=options,
        options_by_cluster=_options_by_cluster(policies, options),
    )
    others = (resource for resource in objects if resource.policy_kind and resource.policy_kind not in ENFORCED[engine])
    return _without_ignored(replace(snapshot, unmodelled=(*snapshot.unmodelled, *_of_other_engines(others))))


def _running_engine(policies: Policies, plan: Plan) -> Engine:
    """Return the policy engine whose agents, and no others, run in every cluster; otherwise `Engine.KUBERNETES`."""
    agents = {
        (pod.region, AGENTS[value])
        for pod in policies.endpoints
        for key, value in pod.labels
        if pod.host_network and key == "k8s-app" and value in AGENTS
    }
    return next(
        (engine for engine in Engine if agents == {(region.name, engine) for region in plan.regions}), Engine.KUBERNETES
    )


def _of_other_engines(objects: Iterable[ApiObject]) -> Iterator[UnmodelledPolicy]:
    reason = "belongs to a policy engine that does not run alone in every cluster"
    for resource in objects:
        if resource.policy_kind is not PolicyKind.STAGED_GLOBAL_NETWORK_POLICY:
            yield UnmodelledPolicy(
                resource.cluster, resource.kind, resource.name, resource.spec, _policy(resource).namespace, reason
            )


def rejection_of(policy: Mapping[str, Any]) -> str:
    """Return the error with which the CNI rejected a policy, or "" if the policy's status shows none.

    The error is in the status conditions or, before Cilium 1.15, in the status of a node.
    """
    status = policy.get("status") or {}
    failed = (
        condition.get("message") or f"{condition['type']} is False"
        for condition in status.get("conditions") or ()
        if condition.get("status") == "False" and condition.get("type", "").startswith(("Valid", "Accepted", "Ready"))
    )
    errors = (node["error"] for node in (status.get("nodes") or {}).values() if node.get("error"))
    return str(next(chain(failed, errors), ""))


def _without_ignored(snapshot: PolicySnapshot) -> PolicySnapshot:
    """Move the policies that their cluster's CNI does not enforce to `PolicySnapshot.ignored`."""
    reasons = [(policy, why_ignored(snapshot, policy)) for policy in snapshot.policies]
    kinds = {(policy.cluster, policy.kind) for policy, reason in reasons if reason and not policy.rejection}
    return replace(
        snapshot,
        policies=tuple(policy for policy, reason in reasons if not reason),
        unmodelled=tuple(
            policy
            for policy in snapshot.unmodelled
            if (policy.cluster, POLICY_KINDS.get((CLUSTER_POLICY_GROUP, policy.kind))) not in kinds
        ),
        ignored=tuple(
            DeadRule(policy.path, "unsupported", explanation=reason, cluster=policy.cluster)
            for policy, reason in reasons
            if reason
        ),
        rejected=tuple(policy for policy in snapshot.policies if policy.rejection),
    )


def snapshot_from(
    engine: Engine,
    objects: Iterable[ApiObject],
    *,
    endpoints: tuple[Endpoint, ...] = (),
    namespaces: Mapping[tuple[str, str], Mapping[str, str]] | None = None,
    service_accounts: Mapping[tuple[str, str, str], Mapping[str, str]] | None = None,
    services: tuple[Service, ...] = (),
    options: EngineOptions | None = None,
    options_by_cluster: Mapping[str, EngineOptions] | None = None,
) -> PolicySnapshot:
    """Build a `PolicySnapshot` from API objects, ignoring the kinds of other engines."""
    objects = tuple(objects)
    calico = [resource for resource in objects if engine is Engine.CALICO and resource.group in CALICO_GROUPS]
    return PolicySnapshot(
        engine=engine,
        endpoints=endpoints,
        policies=tuple(_policy(resource) for resource in objects if resource.policy_kind in ENFORCED[engine]),
        namespaces=namespaces or {},
        service_accounts=service_accounts or {},
        network_sets=tuple(
            _network_set(resource) for resource in calico if resource.kind in ("GlobalNetworkSet", "NetworkSet")
        ),
        tiers=tuple(_tier(resource) for resource in calico if resource.kind == "Tier"),
        host_endpoints=tuple(_host_endpoint(resource) for resource in calico if resource.kind == "HostEndpoint"),
        services=services,
        cidr_groups=tuple(
            CidrGroup(resource.cluster, resource.name, tuple(resource.spec.get("externalCIDRs") or ()), resource.labels)
            for resource in objects
            if engine is Engine.CILIUM and (resource.group, resource.kind) == (CILIUM_GROUP, "CiliumCIDRGroup")
        ),
        options=options or EngineOptions(),
        options_by_cluster=options_by_cluster or {},
        unmodelled=tuple(policy for resource in objects for policy in _unmodelled(resource, engine)),
    )


def _unmodelled(resource: ApiObject, engine: Engine) -> Iterator[UnmodelledPolicy]:
    kind, namespace = resource.policy_kind, resource.metadata.get("namespace") or ""
    policy = UnmodelledPolicy(resource.cluster, resource.kind, resource.name, resource.spec)
    if kind is None and resource.kind.endswith("Policy") and not resource.kind.startswith("Staged"):
        yield replace(policy, namespace=namespace)
    elif kind is PolicyKind.CLUSTER_NETWORK_POLICY and engine is Engine.CILIUM and _has_run_time_peer(resource.spec):
        # Depending on further settings, Cilium rejects the whole policy, or adds a rule for DNS.
        yield replace(policy, reason="has nodes or domainNames, which are not modelled for Cilium")
    elif kind in TIERED_KINDS and engine is Engine.CALICO and _has_named_port(resource.spec):
        yield replace(policy, reason="has a namedPort, which Calico does not implement")


def _has_named_port(spec: Mapping[str, Any]) -> bool:
    return any(path[-1] == "namedPort" for path in unsupported_by_calico(spec))


def _has_run_time_peer(spec: Mapping[str, Any]) -> bool:
    return any(path[-1] in ("nodes", "domainNames") for path in unsupported_by_calico(spec))


def _policy(resource: ApiObject) -> Policy:
    kind = POLICY_KINDS[resource.group, resource.kind]
    namespace = "" if kind in _CLUSTERWIDE else str(resource.metadata.get("namespace") or "default")
    specs = (*([resource.spec] if resource.spec else []), *(resource.document.get("specs") or ()))
    return Policy(
        cluster=resource.cluster,
        kind=kind,
        name=resource.name,
        specs=specs or ({},),
        namespace=namespace,
        source=resource.source,
        rejection=resource.rejection,
    )


def _network_set(resource: ApiObject) -> NetworkSet:
    namespace = str(resource.metadata.get("namespace") or "default") if resource.kind == "NetworkSet" else ""
    nets, domains = (tuple(resource.spec.get(field) or ()) for field in ("nets", "allowedEgressDomains"))
    return NetworkSet(resource.cluster, resource.name, nets, resource.labels, namespace, domains)


def _services(policies: Policies) -> Iterator[Service]:
    """Yield the Services that policy evaluation needs, with their backends.

    These are all Services of a cluster in which a rule refers to a Service, and those with the port of DNS.
    """
    regions = {policy.region for policy in policies.objects if any(key in policy.document for key in SERVICE_KEYS)}
    pods = grouped(((pod.region, pod.namespace), pod) for pod in policies.endpoints)
    for service in policies.services:
        if service.region in regions or any(port == DNS_PORT for _, port, _ in service.ports):
            yield Service(
                service.region,
                service.namespace,
                service.name,
                tuple(service_backends(service, pods[service.region, service.namespace])),
                dict(service.labels),
                None if service.selector is None else dict(service.selector),
                service.address,
                service.ports,
            )


def service_backends(
    service: PolicyService, pods: Iterable[PolicyEndpoint]
) -> Iterator[tuple[IPv4Address, Protocol, int]]:
    """Yield (address, protocol, port) per backend. A Service without a selector is represented by its ClusterIP."""
    if service.selector is None:
        if service.address is not None:
            yield from ((service.address, Protocol(protocol), port) for protocol, port, _ in service.ports)
        return
    for pod in pods:
        if pod.address is not None and set(service.selector) <= set(pod.labels):
            named = {(name, protocol): port for name, protocol, port in pod.ports}
            for protocol, _, target in service.ports:
                port = int(target) if target.isdecimal() else named.get((target, protocol))
                if port is not None:
                    yield pod.address, Protocol(protocol), port


def _tier(resource: ApiObject) -> Tier:
    order = resource.spec.get("order")
    return Tier(
        resource.cluster,
        resource.name,
        None if order is None else float(order),
        str(resource.spec.get("defaultAction") or "Deny"),
    )


def _host_endpoint(resource: ApiObject) -> HostEndpoint:
    spec = resource.spec
    return HostEndpoint(
        cluster=resource.cluster,
        name=resource.name,
        node=str(spec.get("node") or ""),
        interface=str(spec.get("interfaceName") or ""),
        addresses=tuple(map(ip_address, spec.get("expectedIPs") or ())),
        labels=resource.labels,
        profiles=tuple(spec.get("profiles") or ()),
        ports=_ports((port["name"], port["protocol"], port["port"]) for port in spec.get("ports") or ()),
    )


def _endpoint(pod: PolicyEndpoint, address: IPv4Address, policies: Policies) -> Endpoint:
    return Endpoint(
        name=pod.name,
        kind=EndpointKind.HOST_POD if pod.host_network else EndpointKind.POD,
        address=address,
        cluster=pod.region,
        namespace=pod.namespace,
        node=pod.node,
        service_account=pod.service_account,
        labels=dict(pod.labels),
        ports=_ports(pod.ports),
        ipv6_address=pod.ipv6_address,
        other_networks=pod.other_networks,
        audited=(pod.region, address) in policies.audited,
        nameservers=pod.nameservers,
        cache_addresses=pod.cache_addresses,
    )


def _ports(ports: Iterable[tuple[str, str, int]]) -> tuple[tuple[str, Protocol, int], ...]:
    known = {protocol.value: protocol for protocol in Protocol}
    return tuple(
        (name, known[protocol], int(port))
        for name, protocol, port in ((name, str(protocol).upper(), port) for name, protocol, port in ports)
        if protocol in known
    )


def engine_of(cni: Cni) -> Engine | None:
    """Return the policy engine that comes with a CNI; None if any may run."""
    match cni:
        case Cni.CALICO_BGP:
            return Engine.CALICO
        case Cni.CILIUM_CLUSTERMESH:
            return Engine.CILIUM
        case Cni.NATIVE:
            return None
        case _:
            assert_never(cni)


def _options(policies: Policies, plan: Plan) -> EngineOptions:
    """Return the policy engine's settings that apply to the whole mesh."""
    return EngineOptions(
        federation=any(remote.source == "federation" for remote in policies.remotes),
        meshed=plan.cni.has_mesh,
        pod_cidrs=tuple(map(str, plan.pod_cidrs)),
        cluster_names={region.name: region.cluster_name for region in plan.regions if region.cluster_name},
    )


def _options_by_cluster(policies: Policies, common: EngineOptions) -> dict[str, EngineOptions]:
    by_cluster: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for cluster, key, value in policies.settings:
        by_cluster[cluster][key] = value
    return {cluster: read_options(settings, common) for cluster, settings in by_cluster.items()}
