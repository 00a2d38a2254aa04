"""Reduce the policy facts to the objects that can affect a declared role, a declared flow or the mesh.

A *subject* is a pod of a role, an end of a flow, a probe pod, or a pod of DNS or the CNI. A policy decides only the
traffic of the pods that it selects, so one that can select no subject is omitted, unless it is meant for one: a
mistyped selector does not make a policy absent. Of the other pods, one is kept for each combination of the remaining
selectors that they match.

Omitting a pod hides no undeclared flow: its address then counts as free, and the search covers any pod that could
get a free address.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import product

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.calico.dead_rules import policy_clusters
from meshproof.analysis.policy.cilium import CiliumEngine
from meshproof.analysis.policy.cluster_dns import DNS_LABEL, DNS_PORT
from meshproof.analysis.policy.conformance.observed import database_endpoints, database_pods, intent_of, planned_pod
from meshproof.analysis.policy.identity import Identities
from meshproof.analysis.policy.kubernetes import KubernetesEngine
from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, Policy, PolicySnapshot
from meshproof.analysis.policy.read import POLICY_KINDS, SERVICE_KEYS, snapshot_of
from meshproof.analysis.policy.selectors.endpoint_labels import network_set_labels, pod_labels
from meshproof.analysis.policy.selectors.label_selector import matches
from meshproof.analysis.scope import (
    OWN_LABEL_PREFIX,
    declared_roles,
    is_component,
    is_declared_service,
    is_flow_target,
    is_probe,
    mesh_namespaces,
)
from meshproof.model.facts import Gap, Policies, PolicyEndpoint, PolicyObject, PolicyScope, PolicyService
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.flows import FlowEnd
from meshproof.model.formatting import grouped
from meshproof.model.plan import DATABASE, Plan

type Labels = Mapping[str, str]
type Matcher = Callable[[Labels], bool]

_NETWORK_SETS = ("NetworkSet", "GlobalNetworkSet")
SUBJECT_FIELDS = ("selector", "podSelector", "endpointSelector", "subject")
_WORD = re.compile(r"[\w.-]+")


@dataclass(frozen=True)
class _Selectors:
    """The selectors of one policy spec, in the semantics of its engine."""

    policy: Policy
    subject: Matcher
    peers: tuple[Matcher, ...]


def restrict_policies(policies: Policies, fleet: Fleet) -> Policies:
    """Return the policy facts without other teams' objects. The result's `scopes` has the number omitted."""
    plan = fleet.plan
    subjects = _subjects(policies, plan)
    planned = list(_planned_subjects(fleet))
    namespaces = {(pod.region, pod.namespace) for pod in subjects} | {(pod.cluster, pod.namespace) for pod in planned}
    candidates = tuple(
        policy
        for policy in policies.objects
        if not policy.namespace or (policy.region, policy.namespace) in namespaces or policy.kind in _NETWORK_SETS
    )
    objects = _applicable_objects(replace(policies, objects=candidates, endpoints=subjects), fleet, planned)
    kept = _with_peers(replace(policies, objects=objects), plan, subjects)
    kept = _without_unused(kept, namespaces)
    scopes = tuple(_scopes(policies, kept, namespaces))
    return replace(kept, scopes=scopes, gaps=tuple(_widened_gaps(policies, scopes)))


def _subjects(policies: Policies, plan: Plan) -> tuple[PolicyEndpoint, ...]:
    roles = declared_roles(plan)
    addresses = {FlowEnd.parse(flow.target).address for flow in plan.flows} - {""}
    targets = (
        service
        for service in policies.services
        if is_flow_target(plan, service.namespace, service.name)
        or str(service.address) in addresses
        or _serves_dns(service, plan)
    )
    named = {*database_pods(plan, policies), *_backends(targets, policies.endpoints)}
    system = {(region.name, name) for region in plan.regions for name in mesh_namespaces(plan, region.name)}
    system |= {
        (pod.region, pod.namespace) for pod in policies.endpoints if pod.host_network and is_component(pod.labels)
    }
    database_labels = {(role.key, role.value) for role in roles if role.name == DATABASE}
    return tuple(
        pod
        for pod in policies.endpoints
        if pod in named
        or any(map(pod.has_role, roles))
        or not database_labels.isdisjoint(pod.labels)
        or is_probe(pod.labels)
        or pod.cache_addresses
        or ((pod.region, pod.namespace) in system and is_component(pod.labels))
        or (addresses and str(pod.address) in addresses)
    )


def _serves_dns(service: PolicyService, plan: Plan) -> bool:
    in_namespace = service.namespace == plan.dns.namespace and any(port == DNS_PORT for _, port, _ in service.ports)
    return in_namespace or service.address == plan.region(service.region).dns_address


def _backends(services: Iterable[PolicyService], pods: Iterable[PolicyEndpoint]) -> Iterator[PolicyEndpoint]:
    selectors = grouped(
        ((service.region, service.namespace), set(service.selector)) for service in services if service.selector
    )
    for pod in pods:
        if any(selector.issubset(pod.labels) for selector in selectors.get((pod.region, pod.namespace), ())):
            yield pod


def _test_namespaces(fleet: Fleet) -> set[str]:
    return {fleet.probe_namespace, intent_of(fleet.plan).namespace or fleet.probe_namespace}


def _planned_subjects(fleet: Fleet) -> Iterator[Endpoint]:
    """Yield the pods that policies may select later: test pods, DNS servers, and a pod of each role."""
    plan = fleet.plan
    added = dict(fleet.pod_settings.labels)
    timers = [fleet.outage_namespace] if Capability.DISRUPTION in fleet.capabilities else []
    for region in plan.regions:
        pod = Endpoint("planned", EndpointKind.POD, region.pod_cidrs[0][-1], region.name, service_account="default")
        yield replace(pod, namespace=plan.dns.namespace, labels=dict([DNS_LABEL]))
        for namespace in (*_test_namespaces(fleet), *timers):
            yield replace(pod, namespace=namespace, labels=added)
        for role in declared_roles(plan):
            labels = intent_of(plan).labels(role.name, region.name) if role.name else {}
            for namespace, extra in product({*role.namespaces, *_test_namespaces(fleet)}, ({}, added)):
                account = role.service_account or "default"
                yield replace(pod, namespace=namespace, service_account=account, labels=extra | labels)
            if role.name == DATABASE:
                yield planned_pod(plan, region.name)


def _applicable_objects(facts: Policies, fleet: Fleet, planned: Sequence[Endpoint]) -> tuple[PolicyObject, ...]:
    """Return the policy objects, leaving out the policies that are known to select no relevant pod or host.

    Relevant are the observed pods and hosts, and the `planned` pods. A policy that seems meant for them is kept.
    """
    pending = planned[0].address  # a snapshot omits pods without an address
    pods = tuple(replace(pod, address=pod.address or pending) for pod in facts.endpoints)
    snapshot = snapshot_of(replace(facts, endpoints=pods), fleet.plan)
    # The probe namespace may not exist yet.
    future = {(pod.cluster, pod.namespace): {"kubernetes.io/metadata.name": pod.namespace} for pod in planned}
    snapshot = replace(snapshot, namespaces={**future, **snapshot.namespaces})
    subjects = grouped((pod.cluster, _labels(snapshot, pod)) for pod in (*planned, *snapshot.endpoints))
    for host in snapshot.host_endpoints:
        subjects[host.cluster].append(host.labels)
    applies: dict[Hashable, bool] = {}
    misdirected = misdirected_policies(fleet.plan, facts, snapshot)
    for spec in _selectors(snapshot):
        policy = spec.policy
        key = policy.cluster, policy.kind, policy.namespace, policy.name
        selects = any(map(spec.subject, subjects[policy.cluster]))
        is_meant = policy in misdirected or _is_meant_for_subjects(policy, fleet)
        applies[key] = applies.get(key, False) or selects or is_meant
    return tuple(policy for policy in facts.objects if applies.get(_policy_key(policy), True))


def misdirected_policies(plan: Plan, facts: Policies, snapshot: PolicySnapshot) -> list[Policy]:
    """Return the policies that are meant for a region's database pods, but whose subject matches none of them.

    Such a policy is cluster-wide or in the database's namespace. It is the counterpart of one that selects the database
    in another region, by its name, or its ingress rules name the database's label and SQL port.
    """
    if not (plan.database or plan.protects_database):
        return []
    pods = {region.name: database_endpoints(plan, facts, region.name) for region in plan.regions}
    labels = {region: [_labels(snapshot, pod) for pod in members] for region, members in pods.items()}
    places = {(region, namespace) for region, members in pods.items() for namespace in ("", members[0].namespace)}
    specs = [spec for spec in _selectors(snapshot) if (spec.policy.cluster, spec.policy.namespace) in places]
    selecting = [spec.policy for spec in specs if any(map(spec.subject, labels[spec.policy.cluster]))]
    names = grouped((regionless_name(policy), policy.cluster) for policy in selecting)
    others = _one_per((spec.policy for spec in specs if spec.policy not in selecting), id)
    return [
        policy
        for policy in others
        if set(names.get(regionless_name(policy), ())) - {policy.cluster} or _admits_members(policy, plan)
    ]


def regionless_name(policy: Policy) -> str:
    """Return the name that a policy shares with its counterparts, whose names may each have their own region."""
    return policy.name.replace(policy.cluster, "*")


def _admits_members(policy: Policy, plan: Plan) -> bool:
    words = set(_WORD.findall(json.dumps([spec.get("ingress") for spec in policy.specs])))
    values = {role.value for role in declared_roles(plan) if role.name == DATABASE}
    return str(database_of(plan).sql_port) in words and not values.isdisjoint(words)


def _policy_key(item: PolicyObject) -> Hashable:
    return item.region, POLICY_KINDS.get((item.api_version.partition("/")[0], item.kind)), item.namespace, item.name


def _is_meant_for_subjects(policy: Policy, fleet: Fleet) -> bool:
    """Return whether a policy seems meant for test pods, nodes or a role's pods, even if it selects none by mistake."""
    intent = intent_of(fleet.plan)
    text = json.dumps([spec.get(field) for spec in policy.specs for field in SUBJECT_FIELDS])
    words = set(_WORD.findall(text))
    return (
        policy.namespace in _test_namespaces(fleet)
        or OWN_LABEL_PREFIX in text
        or any("nodeSelector" in spec for spec in policy.specs)
        or any(role.key in text and role.value in words for role in intent.roles)
        or intent.region_label in words
    )


def _with_peers(facts: Policies, plan: Plan, subjects: Sequence[PolicyEndpoint]) -> Policies:
    """Return the policy facts reduced to what evaluating the policies of the pods in `subjects` needs.

    Kept are those pods, and the peer pods, network sets and Services that the policies use.
    """
    workloads = _one_per(facts.endpoints, _workload)
    snapshot = snapshot_of(replace(facts, endpoints=workloads), plan)
    selectors = [selector for spec in _selectors(snapshot) for selector in (spec.subject, *spec.peers)]
    objects = _without_unselected_sets(facts.objects, snapshot, selectors, plan)
    words = _words(objects)
    referenced = _referenced_services(facts.services, objects)
    declared = (service for service in facts.services if is_declared_service(plan, service.namespace, service.name))
    services = {*referenced, *declared}
    nodes = _one_per((pod for pod in (*subjects, *facts.endpoints) if pod.host_network), _host)
    pods = {*subjects, *nodes, *_backends(referenced, facts.endpoints)}
    representatives = _representatives(snapshot, selectors, subjects, words)
    return replace(
        facts,
        objects=objects,
        services=tuple(service for service in facts.services if service in services),
        endpoints=tuple(
            pod
            for pod in facts.endpoints
            if pod in pods or (pod.region, pod.namespace, pod.name) in representatives or str(pod.address) in words
        ),
    )


def _workload(pod: PolicyEndpoint) -> Hashable:
    return pod.region, pod.namespace, pod.labels, pod.service_account, pod.ports, pod.host_network, pod.address is None


def _host(pod: PolicyEndpoint) -> Hashable:
    return pod.region, pod.node, pod.address, pod.ipv6_address


def _representatives(
    snapshot: PolicySnapshot, selectors: Sequence[Matcher], subjects: Iterable[PolicyEndpoint], words: set[str]
) -> set[tuple[str, str, str]]:
    """Return (region, namespace, name) of one pod from each group of a cluster's pods that policies treat alike.

    The pods of a group match the same `selectors`, and have the same named ports among those whose name is in `words`.
    The pods in `subjects`, and pods with no matching selector or port, are left out.
    """
    known = {(pod.region, pod.namespace, pod.name) for pod in subjects}
    classes: dict[Hashable, tuple[str, str, str]] = {}
    for pod in snapshot.endpoints:
        name = pod.cluster, pod.namespace, pod.name
        if pod.kind is EndpointKind.POD and name not in known:
            labels = _labels(snapshot, pod)
            matched = tuple(selector(labels) for selector in selectors)
            ports = tuple(port for port in pod.ports if port[0] in words)
            if any(matched) or ports:
                classes.setdefault((pod.cluster, matched, ports), name)
    return set(classes.values())


def _without_unselected_sets(
    objects: Iterable[PolicyObject], snapshot: PolicySnapshot, selectors: Sequence[Matcher], plan: Plan
) -> tuple[PolicyObject, ...]:
    """Omit the network sets that match no selector and have no role's label."""
    selected = {
        (network_set.cluster, network_set.namespace, network_set.name)
        for network_set in snapshot.network_sets
        if any(selector(network_set_labels(network_set, snapshot)) for selector in selectors)
        or any(network_set.labels.get(role.key) == role.value for role in intent_of(plan).roles)
    }
    return tuple(
        policy
        for policy in objects
        if policy.kind not in _NETWORK_SETS or (policy.region, policy.namespace, policy.name) in selected
    )


def _referenced_services(services: Sequence[PolicyService], objects: Iterable[PolicyObject]) -> list[PolicyService]:
    referring = [policy for policy in objects if any(key in policy.document for key in SERVICE_KEYS)]
    names = _words(referring)
    by_label = {policy.region for policy in referring if '"k8sServiceSelector"' in policy.document}
    return [service for service in services if service.name in names or service.region in by_label]


def _without_unused(facts: Policies, namespaces: set[tuple[str, str]]) -> Policies:
    """Omit the namespaces, ServiceAccounts and dry runs that belong to no remaining object."""
    words = _words(facts.objects)
    objects = {(policy.region, policy.kind, policy.namespace, policy.name) for policy in facts.objects}
    accounts = {(pod.region, pod.namespace, pod.service_account) for pod in facts.endpoints}
    used = namespaces | {key[:2] for key in accounts} | {(policy.region, policy.namespace) for policy in facts.objects}
    # A rule may admit a namespace that has no pods yet.
    named: dict[Hashable, tuple[str, str]] = {}
    for namespace in facts.namespaces:
        if labels := tuple(label for label in (("", namespace.name), *namespace.labels) if label[1] in words):
            named.setdefault((namespace.region, labels), (namespace.region, namespace.name))
    used.update(named.values())
    return replace(
        facts,
        namespaces=tuple(namespace for namespace in facts.namespaces if (namespace.region, namespace.name) in used),
        accounts=tuple(
            account
            for account in facts.accounts
            if (account.region, account.namespace) in namespaces
            or (account.region, account.namespace, account.name) in accounts
        ),
        admissions=tuple(
            result
            for result in facts.admissions
            if (result.region, result.kind, result.namespace, result.name) in objects
        ),
    )


def _scopes(read: Policies, kept: Policies, namespaces: set[tuple[str, str]]) -> Iterator[PolicyScope]:
    objects = Counter(policy.region for policy in read.objects) - Counter(policy.region for policy in kept.objects)
    objects.update({scope.region: scope.omitted_objects for scope in read.scopes})
    incomplete = {scope.region for scope in read.scopes if scope.may_omit_database_policy}
    for region, names in grouped(sorted(namespaces)).items():
        yield PolicyScope(region, tuple(names), objects[region], keeps_counterparts=region not in incomplete)


def _widened_gaps(policies: Policies, scopes: Iterable[PolicyScope]) -> Iterator[Gap]:
    """Yield the failed reads (gaps) of `policies`; one of pods, labels or Services also marks the policies incomplete.

    That mark is added only in a region where other teams' policies were omitted, because an omitted policy may select
    a pod that could not be read.
    """
    regions = {scope.region for scope in scopes if scope.omitted_objects}
    unread = set(policies.gaps_in("endpoints", "namespaces", "accounts", "services")) - set(policies.gaps_in("objects"))
    for gap in policies.gaps:
        yield replace(gap, parts=(*gap.parts, "objects")) if gap in unread and gap.region in regions else gap


def _selectors(snapshot: PolicySnapshot) -> Iterator[_Selectors]:
    if snapshot.engine is Engine.CALICO:
        yield from _calico_selectors(replace(snapshot, endpoints=()))
        return
    engine = CiliumEngine(snapshot) if snapshot.engine is Engine.CILIUM else KubernetesEngine(snapshot)
    for spec in (*engine.index.specs, *engine.cluster_policies.specs):
        peers = {selector for rule in spec.rules if rule.peers for selector in rule.peers.selectors}
        yield _Selectors(spec.policy, partial(matches, spec.subject), tuple(partial(matches, peer) for peer in peers))


def _calico_selectors(snapshot: PolicySnapshot) -> Iterator[_Selectors]:
    tiers = (tier for cluster in policy_clusters(snapshot) for tier in ClusterView(snapshot, cluster).tiers)
    for policy in (policy for tier in tiers for policy in tier.policies):
        rules = (rule for rules in policy.rules.values() for rule in rules)
        ends = (end.selector for rule in rules for end in (rule.source, rule.destination))
        peers = {selector for end in ends for selector in (end.included, end.excluded) if selector is not None}
        yield _Selectors(policy.policy, policy.selector.matches, tuple(selector.matches for selector in peers))


def _labels(snapshot: PolicySnapshot, pod: Endpoint) -> Labels:
    return pod_labels(pod, snapshot) if snapshot.engine is Engine.CALICO else Identities(snapshot).pod_labels(pod)


def _words(objects: Iterable[PolicyObject]) -> set[str]:
    """Return the names, label values and IPv4 addresses that occur in the objects' specs."""
    documents = (json.loads(policy.document) for policy in objects)
    return set(_WORD.findall(json.dumps([(document.get("spec"), document.get("specs")) for document in documents])))


def _one_per[T](items: Iterable[T], key: Callable[[T], Hashable]) -> tuple[T, ...]:
    """Return the first item for each key."""
    first: dict[Hashable, T] = {}
    for item in items:
        first.setdefault(key(item), item)
    return tuple(first.values())
