"""Read each cluster's network policies and the pods, namespaces, Services and settings that they depend on.

Each part is read separately, so a missing RBAC permission affects only that part. A kind that the API does not serve is
not a gap.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any

from meshproof.analysis.drift.kinds import BUILT_IN_POLICIES, CALICO_POLICIES, CILIUM_POLICIES, OTHER_POLICIES, Kind
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.cluster_dns import KUBE_PROXY_REPLACEMENT
from meshproof.analysis.policy.conformance.observed import database_pods
from meshproof.analysis.policy.conformance.scope import restrict_policies
from meshproof.analysis.policy.model import Engine
from meshproof.analysis.policy.read import AGENTS, engine_of, rejection_of
from meshproof.analysis.policy.settings import CILIUM_SETTINGS, DELEGATED_VERIFICATION, FELIX_SETTINGS
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import is_member
from meshproof.kube.errors import suppress_status
from meshproof.kube.transport import IDLE_CONNECTIONS
from meshproof.model.cidr import cluster_ipv4
from meshproof.model.cni import Cni
from meshproof.model.facts import (
    LabelledAccount,
    LabelledNamespace,
    Policies,
    PolicyEndpoint,
    PolicyObject,
    PolicyService,
)
from meshproof.model.fleet import Capability
from meshproof.model.plan import Plan
from meshproof.probes.observers.cilium.api import cilium_objects, config_map
from meshproof.probes.observers.dns.discovery import cache_addresses, own_nameservers
from meshproof.probes.observers.inventory import TERMINAL_PHASES
from meshproof.probes.observers.observer import Phase, merge_facts, merge_parts, observer
from meshproof.probes.observers.policy.kinds import (
    dry_run_policies,
    policy_rules,
)
from meshproof.probes.observers.policy.pods import TEST_POD_ROLE
from meshproof.probes.observers.policy.remote_endpoints import read_federation, read_identities, read_network_sets
from meshproof.probes.observers.policy.removal import is_temporary
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import VERSIONS, calico_group, calico_objects, container_setting, served_groups
from meshproof.probes.runtime.deploy import ROLE, ipv4_of, ipv6_of
from meshproof.probes.runtime.permissions import CALICO_GROUPS, CILIUM_CONFIG, CILIUM_GROUP
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.probes.runtime.workloads import non_members_with_role

_NETWORKS, _NETWORK_STATUS = "k8s.v1.cni.cncf.io/networks", "k8s.v1.cni.cncf.io/network-status"


@observer("policies", phase=Phase.SNAPSHOT, needs=(), rbac=policy_rules)
def observe_policies(clusters: Clusters, _probe_set: ProbeSet) -> Policies:
    """Read the policies of every cluster, dry-run them and, for Cilium, read the remote identities."""
    plan, policies = clusters.fleet.plan, read_policies(clusters, sync_status=True)
    enabled = clusters.fleet.effective_capabilities
    may_update = Capability.POLICY_UPDATES in enabled and plan.policy is not None
    extras = [dry_run_policies(clusters, policies.objects)] if may_update else []
    if plan.cni is Cni.CILIUM_CLUSTERMESH and Capability.CNI_AGENTS in enabled:
        extras.append(read_identities(clusters, database_pods(plan, policies)))
    return merge_facts(Policies, [policies, *extras])


def read_policies(clusters: Clusters, *, sync_status: bool = False) -> Policies:
    """Read the policies in scope and the objects that they select. A part that cannot be read becomes a gap.

    `sync_status` also reads Typha's log, which depends on a kubelet that may hang.
    """
    plan = clusters.fleet.plan
    readers: dict[str, Callable[[Cluster], Policies]] = {
        "objects": lambda cluster: Policies(objects=tuple(_read_objects(cluster, plan.cni)), endpoints=()),
        "endpoints": lambda cluster: _read_pods(cluster, plan),
        "namespaces": _read_namespaces,
        "accounts": lambda cluster: Policies((), (), accounts=tuple(_read_accounts(cluster))),
        "services": lambda cluster: Policies((), (), services=tuple(_read_services(cluster))),
        "settings": lambda cluster: Policies((), (), settings=tuple(_read_settings(cluster, plan.cni))),
    }
    if plan.cni is Cni.CALICO_BGP:
        readers["remotes"] = lambda cluster: Policies(
            (),
            (),
            remotes=(*read_federation(cluster, plan, sync_status=sync_status), *read_network_sets(cluster, plan)),
        )
    return restrict_policies(merge_parts(clusters, Policies, readers, "network policy"), clusters.fleet)


def _read_objects(cluster: Cluster, cni: Cni) -> Iterator[PolicyObject]:
    def read_built_in(kind: Kind) -> list[PolicyObject]:
        version = kind.versions[0]
        items = _list_if_served(partial(cluster.items, f"/apis/{version}/{kind.resource}"))
        return [_read_object(cluster.region, item, kind.name, version) for item in items if not is_temporary(item)]

    served = served_groups(cluster)
    others = (kind for kind in OTHER_POLICIES if kind.group in served)
    for _, objects in map_concurrently(read_built_in, (*BUILT_IN_POLICIES, *others), limit=IDLE_CONNECTIONS):
        yield from objects
    if cni is Cni.CALICO_BGP or served.intersection(CALICO_GROUPS):
        group = calico_group(cluster)
        yield from _read_kinds(
            cluster, CALICO_POLICIES, f"{group}/{VERSIONS[group]}", partial(calico_objects, cluster, group)
        )
    if cni is Cni.CILIUM_CLUSTERMESH or CILIUM_GROUP in served:
        yield from _read_kinds(cluster, CILIUM_POLICIES, f"{CILIUM_GROUP}/v2", partial(cilium_objects, cluster))


def _read_kinds(
    cluster: Cluster, kinds: Iterable[Kind], version: str, list_kind: Callable[[str], list[KubeObject]]
) -> Iterator[PolicyObject]:
    def read(kind: Kind) -> list[KubeObject]:
        return _list_if_served(partial(list_kind, kind.resource))

    for kind, items in map_concurrently(read, kinds, limit=IDLE_CONNECTIONS):
        for item in items:
            yield _read_object(cluster.region, item, kind.name, str(item.get("apiVersion") or version))


def _list_if_served(read: Callable[[], list[KubeObject]]) -> list[KubeObject]:
    with suppress_status(HTTPStatus.NOT_FOUND):
        return read()
    return []


def _read_object(region: str, item: KubeObject, kind: str, version: str) -> PolicyObject:
    metadata = {key: value for key, value in item["metadata"].items() if key != "managedFields"}
    document = {key: value for key, value in item.items() if key != "status"}
    document |= {"apiVersion": version, "kind": kind, "metadata": metadata}
    text, rejection = json.dumps(document, sort_keys=True), rejection_of(item)
    return PolicyObject(
        region=region,
        kind=kind,
        api_version=version,
        namespace=metadata.get("namespace", ""),
        name=metadata["name"],
        document=text,
        rejection=rejection,
    )


def _read_pods(cluster: Cluster, plan: Plan) -> Policies:
    pods = [
        pod for pod in cluster.items("/api/v1/pods") if (pod.get("status") or {}).get("phase") not in TERMINAL_PHASES
    ]
    endpoints = tuple(_read_endpoints(cluster, plan, pods))
    addresses = {ip for pod in pods if not pod["spec"].get("hostNetwork") for ip in (ipv4_of(pod), ipv6_of(pod)) if ip}
    listed = {ip for endpoint in endpoints for ip in (endpoint.address, endpoint.ipv6_address) if ip}
    return Policies((), endpoints, transient=tuple(sorted(addresses - listed, key=int)))


def _read_endpoints(cluster: Cluster, plan: Plan, pods: list[KubeObject]) -> Iterator[PolicyEndpoint]:
    """Yield each pod as a `PolicyEndpoint` (labels, ports, addresses), except terminating pods and test pods.

    StatefulSets' template labels are read only in the database namespace.
    """
    database = database_of(plan)
    namespace = database.namespace(cluster.region)
    templates = {
        stateful_set["metadata"]["name"]: stateful_set["spec"]["template"]["metadata"].get("labels") or {}
        for stateful_set in _list_if_permitted(cluster, f"/apis/apps/v1/namespaces/{namespace}/statefulsets")
    }
    non_members = non_members_with_role(pods, plan, cluster.region)
    for pod in pods:
        metadata, spec = pod["metadata"], pod["spec"]
        is_test_pod = (metadata.get("labels") or {}).get(ROLE) == TEST_POD_ROLE
        if is_test_pod or metadata.get("deletionTimestamp"):
            continue
        owner: KubeObject = next((ref for ref in metadata.get("ownerReferences") or () if ref.get("controller")), {})
        has_template = metadata["namespace"] == namespace and owner.get("kind") == "StatefulSet"
        template = templates.get(owner["name"]) if has_template else None
        yield PolicyEndpoint(
            region=cluster.region,
            namespace=metadata["namespace"],
            name=metadata["name"],
            node=spec.get("nodeName") or "",
            address=ipv4_of(pod),
            host_network=bool(spec.get("hostNetwork")),
            labels=_pairs(metadata.get("labels")),
            service_account=spec.get("serviceAccountName") or "",
            ports=tuple(_ports(spec)),
            template_labels=None if template is None else _pairs(template),
            ipv6_address=ipv6_of(pod),
            database_controller=owner.get("kind", "") if is_member(pod, database, cluster.region) else "",
            non_member=pod in non_members,
            nameservers=own_nameservers(pod),
            cache_addresses=cache_addresses(pod),
            other_networks=_other_networks(metadata.get("annotations") or {}),
        )


def _other_networks(annotations: Mapping[str, str]) -> tuple[str, ...]:
    """Return the networks that Multus reports for a pod or, without such a report, those that the pod requests."""
    try:
        status = sorted(json.loads(annotations[_NETWORK_STATUS]), key=lambda network: not network.get("default"))
        attached = [str(network["name"]) for network in status if network["name"] != status[0]["name"]]
    except AttributeError, KeyError, TypeError, ValueError:
        attached = []
    replaced = annotations.get("v1.multus-cni.io/default-network")
    return tuple(filter(None, (*(attached or [annotations.get(_NETWORKS, "")]), replaced)))


def _list_if_permitted(cluster: Cluster, path: str) -> list[KubeObject]:
    with suppress_status(HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN):
        return cluster.items(path)
    return []


def _ports(spec: Mapping[str, Any]) -> Iterator[tuple[str, str, int]]:
    for container in (*spec["containers"], *(spec.get("initContainers") or ())):
        for port in container.get("ports") or ():
            yield port.get("name") or "", port.get("protocol") or "TCP", int(port["containerPort"])


def _read_namespaces(cluster: Cluster) -> Policies:
    namespaces, settings = [], []
    for metadata in (item["metadata"] for item in cluster.items("/api/v1/namespaces")):
        namespaces.append(LabelledNamespace(cluster.region, metadata["name"], _pairs(metadata.get("labels"))))
        if value := (metadata.get("annotations") or {}).get(DELEGATED_VERIFICATION):
            settings.append((cluster.region, f"{DELEGATED_VERIFICATION}@namespace {metadata['name']}", value))
    return Policies((), (), namespaces=tuple(namespaces), settings=tuple(settings))


def _read_accounts(cluster: Cluster) -> Iterator[LabelledAccount]:
    for item in cluster.items("/api/v1/serviceaccounts"):
        metadata = item["metadata"]
        yield LabelledAccount(cluster.region, metadata["namespace"], metadata["name"], _pairs(metadata.get("labels")))


def _read_services(cluster: Cluster) -> Iterator[PolicyService]:
    for item in cluster.items("/api/v1/services"):
        metadata, spec = item["metadata"], item["spec"]
        yield PolicyService(
            region=cluster.region,
            namespace=metadata["namespace"],
            name=metadata["name"],
            labels=_pairs(metadata.get("labels")),
            selector=_pairs(spec["selector"]) if spec.get("selector") else None,
            address=cluster_ipv4(spec),
            ports=tuple(
                (port.get("protocol") or "TCP", int(port["port"]), str(port.get("targetPort") or port["port"]))
                for port in spec.get("ports") or ()
            ),
        )


def _read_settings(cluster: Cluster, cni: Cni) -> Iterator[tuple[str, str, str]]:
    """Yield (region, setting name, value) for the Calico or Cilium settings of a cluster.

    They are those of the planned CNI or, with native routing, of each of the two that has agents running.
    """
    agents: dict[Engine, list[KubeObject]] = {engine: [] for engine in Engine}
    for name, engine in AGENTS.items():
        if engine_of(cni) in (engine, None):
            pods = cluster.items("/api/v1/pods", labelSelector=f"k8s-app={name}")
            agents[engine] += (pod["spec"]["containers"][0] for pod in pods if pod["spec"].get("hostNetwork"))
    settings: dict[str, str] = {}
    if cni is Cni.CALICO_BGP or agents[Engine.CALICO]:
        settings |= _felix_settings(cluster, agents[Engine.CALICO])
    if cni is Cni.CILIUM_CLUSTERMESH or agents[Engine.CILIUM]:
        settings |= _cilium_settings(cluster, agents[Engine.CILIUM])
    yield from ((cluster.region, key, value) for key, value in settings.items())


def _felix_settings(cluster: Cluster, containers: list[KubeObject]) -> Iterator[tuple[str, str]]:
    for item in calico_objects(cluster, calico_group(cluster), "felixconfigurations"):
        name, spec = item["metadata"]["name"], item.get("spec") or {}
        scope = "" if name == "default" else f"@FelixConfiguration {name}"
        yield from ((key + scope, str(spec[key])) for key in FELIX_SETTINGS if spec.get(key))
    yield from _overrides(containers, "FELIX_", FELIX_SETTINGS)


def _cilium_settings(cluster: Cluster, containers: list[KubeObject]) -> Iterator[tuple[str, str]]:
    sources = {"": config_map(cluster, CILIUM_CONFIG)}
    for item in _list_if_served(partial(cilium_objects, cluster, "ciliumnodeconfigs")):
        sources[f"@CiliumNodeConfig {item['metadata']['name']}"] = item["spec"].get("defaults") or {}
    keys = (*CILIUM_SETTINGS, KUBE_PROXY_REPLACEMENT)
    for scope, values in sources.items():
        yield from ((key + scope, values[key]) for key in keys if key in values)
    yield from _overrides(containers, "CILIUM_", keys)
    for container in containers[:1]:
        yield "version", container["image"].partition("@")[0].rpartition(":")[2].removeprefix("v")


def _overrides(containers: list[KubeObject], prefix: str, keys: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield (setting, value) for each of `keys` that the CNI agents' arguments or environment variables set.

    These values take precedence over the CNI's other configuration.
    """
    for container in containers:
        for key in keys:
            if value := container_setting(container, key, prefix):
                yield f"{key}@the agents' DaemonSet", value


def _pairs(labels: Mapping[str, str] | None) -> tuple[tuple[str, str], ...]:
    return tuple(sorted((labels or {}).items()))
