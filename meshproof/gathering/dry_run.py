"""Submit every kind of pod that a run creates to a cluster's admission control, without storing any."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from fractions import Fraction
from http import HTTPStatus
from typing import Literal

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.kube.nodes import list_nodes
from meshproof.kube.objects import is_ready
from meshproof.kube.owners import jobs_path, owner_job
from meshproof.kube.pods import dry_run_pod, explained_refusal
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import pluralize
from meshproof.model.quantity import parse_quantity
from meshproof.probes.observers.policy.pods import matrix_manifests
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.footprint import footprint
from meshproof.probes.runtime.namespace import NAMESPACES, temporary_namespace
from meshproof.probes.runtime.permissions import has_partitions, has_timers
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.outages.partition import partition_template
from meshproof.provision.outages.replicas import timer_template

_RUN = "dry-run"

MIN_CPU_LIMIT = Fraction(1)
"""The lowest CPU limit of a probe pod, in cores. One core hardly throttles the agent, a Python process."""


@dataclass(frozen=True)
class Diagnostic:
    """The result of checking one prerequisite of a run."""

    level: Literal["ok", "warning", "error"]
    text: str


def check_admission(fleet: Fleet, cluster: Cluster) -> Iterator[Diagnostic]:
    """Yield diagnostics from a server-side dry run of a run's pods, and from the ResourceQuotas. Raises ApiError."""
    namespace = fleet.probe_namespace
    if Capability.PROBE_PODS not in fleet.effective_capabilities:
        return
    if not cluster.has_namespace(namespace):
        cluster.create(NAMESPACES, temporary_namespace(fleet), dryRun="All")
        yield Diagnostic("warning", f"pods cannot be dry-run until namespace {namespace} exists; a run creates it")
        return
    nodes = list(filter(is_ready, list_nodes(cluster, fleet.plan.region(cluster.region).exclude_nodes)))
    if not nodes:
        yield Diagnostic("error", "no node is Ready, except those in regions[].exclude_nodes")
        return
    admitted: dict[str, KubeObject] = {}
    refused: dict[str, dict[str, None]] = {}
    for kind, pod in planned_pods(fleet, cluster.region, nodes[0]["metadata"]["name"]):
        try:
            admitted[kind] = _dry_run(fleet, cluster, pod)
        except ProbeError as error:
            refused.setdefault(str(error), {})[kind] = None
            continue
        if injected := ", ".join(sorted(_containers(admitted[kind]) - _containers(pod))):
            yield Diagnostic("warning", f"a webhook adds {injected} to {kind} pods; opt out with probes.labels")
        if "kind" in pod:  # the pods of outages measure nothing
            yield from _check_cpu_limit(pod, admitted[kind])
    yield from (Diagnostic("error", f"{', '.join(kinds)} pods: {reason}") for reason, kinds in refused.items())
    if not refused:
        yield Diagnostic("ok", f"dry run of {', '.join(admitted)} pods")
        by_namespace = {pod["metadata"]["namespace"]: pod for pod in admitted.values()}
        for name, counts in footprint(fleet, cluster.region, len(nodes)).items():
            yield from _check_quotas(cluster, name, by_namespace.get(name, admitted["probe"]), counts)


def _dry_run(fleet: Fleet, cluster: Cluster, pod: KubeObject) -> KubeObject:
    """Dry-run the creation of a Pod or an outage's pod template, and return the admitted Pod. Raises ProbeError."""
    if "kind" not in pod:
        return dry_run_pod(cluster, fleet.outage_namespace, pod)
    namespace = pod["metadata"]["namespace"]
    pod = pod | {"spec": pod["spec"] | deploy.default_priority(fleet, cluster)}
    admitted = dry_run_pod(cluster, namespace, pod)
    with explained_refusal(pod):
        cluster.create(jobs_path(namespace), owner_job(pod, _RUN, deploy.POD_TTL), dryRun="All")
    return admitted


def planned_pods(fleet: Fleet, region: str, node: str) -> Iterator[tuple[str, KubeObject]]:
    """Yield (kind, Pod or pod template) for each kind of pod that a run would create."""
    may_enter = Capability.WORKLOAD_PROBES in fleet.capabilities
    probes = tuple(deploy.pods_for(fleet, region, node, _RUN, 1, may_enter=may_enter))
    for probe in probes:
        kind = "hostNetwork probe" if probe.on_host else "client" if probe.client_only else "probe"
        yield kind, deploy.pod_manifest(fleet, probe, _RUN, "")
    if Capability.POLICY in fleet.capabilities and fleet.plan.policy:
        for pod in matrix_manifests(fleet, fleet.plan.policy, ProbeSet(_RUN, fleet.probe_namespace, "", probes)):
            yield "policy test", pod
    if Capability.DISRUPTION in fleet.capabilities:
        if has_timers(fleet, region):
            yield "outage timer", timer_template(fleet, _RUN, "")
        if has_partitions(fleet, region):
            yield "partition", partition_template(fleet, _RUN)


def _containers(pod: KubeObject) -> set[str]:
    return {container["name"] for key in ("initContainers", "containers") for container in pod["spec"].get(key) or ()}


def _resources(pod: KubeObject, key: str) -> Mapping[str, str]:
    return dict(pod["spec"]["containers"][0]["resources"].get(key) or {})


def _check_cpu_limit(planned: KubeObject, admitted: KubeObject) -> Iterator[Diagnostic]:
    """Yield an error if admission lowered a pod's CPU limit below both `MIN_CPU_LIMIT` and the configured limit."""
    limit, chosen = (_resources(pod, "limits").get("cpu") for pod in (admitted, planned))
    if limit and parse_quantity(limit) < min(MIN_CPU_LIMIT, parse_quantity(chosen) if chosen else MIN_CPU_LIMIT):
        yield Diagnostic(
            "error",
            f"a LimitRange or webhook limits the pods in namespace {admitted['metadata']['namespace']} to {limit} of "
            f"CPU, and throttling would be measured as latency; set probes.resources with a limit of {MIN_CPU_LIMIT}",
        )


def _check_quotas(cluster: Cluster, namespace: str, pod: KubeObject, counts: Mapping[str, int]) -> Iterator[Diagnostic]:
    """Yield an error for each ResourceQuota that a whole run would exceed. A dry run tests only one object."""
    quotas = []
    with suppress_status(HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):  # the RBAC check reports the former
        quotas = cluster.items(f"{NAMESPACES}/{namespace}/resourcequotas")
    usage = _quota_usage(pod, counts)
    for quota in (quota for quota in quotas if _is_in_scope(pod, quota["spec"])):
        for name, hard in quota["spec"].get("hard", {}).items():
            used = quota.get("status", {}).get("used", {}).get(name, "0")
            if usage.get(name) and usage[name] > parse_quantity(hard) - parse_quantity(used):
                yield Diagnostic(
                    "error",
                    f"a run needs up to {name}={float(usage[name]):.12g} in namespace {namespace}, which exceeds "
                    f"ResourceQuota {quota['metadata']['name']} ({used} of {hard} used); "
                    + _quota_advice(cluster, namespace, quota),
                )


def _quota_advice(cluster: Cluster, namespace: str, quota: KubeObject) -> str:
    """Return the remedy for an exceeded quota. If it counts deleted pods, the controller manager may be down."""
    used = quota.get("status", {}).get("used", {})
    charged = parse_quantity(used.get("pods") or used.get("count/pods") or "0")
    with suppress_status(HTTPStatus.FORBIDDEN):
        existing = len(cluster.items(f"{NAMESPACES}/{namespace}/pods"))
        if charged > existing:
            return (
                f"it counts {pluralize(int(charged), 'pod')}, but the namespace has {existing}: "
                "check that kube-controller-manager, which releases a quota, is running"
            )
    return "raise it, or reduce probes.resources or probes.per_node"


def _quota_usage(pod: KubeObject, counts: Mapping[str, int]) -> dict[str, Fraction]:
    """Return what `counts` objects, with pods like `pod`, would use of each ResourceQuota resource, by its name."""
    usage = {prefix + name: Fraction(count) for name, count in counts.items() for prefix in ("", "count/")}
    for prefix, key in (("", "requests"), ("requests.", "requests"), ("limits.", "limits")):
        for name, value in _resources(pod, key).items():
            usage[prefix + name] = counts["pods"] * parse_quantity(value)
    return usage


def _is_in_scope(pod: KubeObject, quota: KubeObject) -> bool:
    """Return whether a quota's scopes select a probe pod, which has requests and a deadline."""
    priority = pod["spec"].get("priorityClassName")

    def selects(term: KubeObject) -> bool:
        if term["scopeName"] != "PriorityClass":
            return term["scopeName"] in ("Terminating", "NotBestEffort")
        found = priority in term["values"] if term.get("values") else bool(priority)
        return found == (term["operator"] in ("In", "Exists"))

    scopes = [{"scopeName": name, "operator": "Exists"} for name in quota.get("scopes", ())]
    return all(map(selects, scopes + quota.get("scopeSelector", {}).get("matchExpressions", [])))
