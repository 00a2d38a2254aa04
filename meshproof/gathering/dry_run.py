"""Submit every kind of pod that a run creates to a cluster's admission control, without storing any."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from http import HTTPStatus
from typing import Literal

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.kube.nodes import list_nodes
from meshproof.kube.pods import dry_run_pod
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.quantity import parse_quantity
from meshproof.probes.observers.policy.pods import matrix_manifests
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.namespace import NAMESPACES, temporary_namespace
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.outages.partition import partition_template
from meshproof.provision.outages.replicas import timer_template

_RUN = "dry-run"


@dataclass(frozen=True)
class Diagnostic:
    """The result of checking one prerequisite of a run."""

    level: Literal["ok", "warning", "error"]
    text: str


def check_admission(fleet: Fleet, cluster: Cluster) -> Iterator[Diagnostic]:
    """Dry-run the pods, and compare the probe pods of all nodes with the quotas. Raises ApiError."""
    namespace = fleet.probe_namespace
    if Capability.PROBE_PODS not in fleet.effective_capabilities:
        return
    if not cluster.has_namespace(namespace):
        cluster.create(NAMESPACES, temporary_namespace(fleet), dryRun="All")
        yield Diagnostic("warning", f"pods cannot be dry-run until namespace {namespace} exists; a run creates it")
        return
    nodes = list(filter(deploy.is_ready, list_nodes(cluster, fleet.plan.region(cluster.region).exclude_nodes)))
    if not nodes:
        yield Diagnostic("error", "no node is Ready, except those in regions[].exclude_nodes")
        return
    admitted: dict[str, KubeObject] = {}
    refused: dict[str, dict[str, None]] = {}
    for kind, pod in planned_pods(fleet, cluster.region, nodes[0]["metadata"]["name"]):
        try:
            admitted[kind] = dry_run_pod(cluster, pod["metadata"].get("namespace", namespace), pod)
        except ProbeError as error:
            refused.setdefault(str(error), {})[kind] = None
            continue
        if injected := ", ".join(sorted(_containers(admitted[kind]) - _containers(pod))):
            yield Diagnostic("warning", f"a webhook adds {injected} to {kind} pods; opt out with probes.labels")
    yield from (Diagnostic("error", f"{', '.join(kinds)} pods: {reason}") for reason, kinds in refused.items())
    if not refused:
        yield Diagnostic("ok", f"dry run of {', '.join(admitted)} pods")
        count = len(nodes) * (fleet.probes_per_node + (Capability.NODE_PROBES in fleet.effective_capabilities))
        yield from _check_quotas(cluster, admitted["probe"], count)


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
        if fleet.outage_timer:
            yield "outage timer", timer_template(fleet, _RUN, "", 1, timedelta())
        if fleet.partition_image:
            yield "partition", partition_template(fleet, _RUN)


def _containers(pod: KubeObject) -> set[str]:
    return {each["name"] for key in ("initContainers", "containers") for each in pod["spec"].get(key) or ()}


def _check_quotas(cluster: Cluster, pod: KubeObject, count: int) -> Iterator[Diagnostic]:
    """A dry run consumes no quota, so it shows only that one pod fits. Quotas with scopes are skipped."""
    quotas = []
    with suppress_status(HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):  # the RBAC check reports the former
        quotas = cluster.items(f"{NAMESPACES}/{pod['metadata']['namespace']}/resourcequotas")
    usage = _quota_usage(pod["spec"]["containers"][0]["resources"])
    for quota in quotas:
        if quota["spec"].keys() & {"scopes", "scopeSelector"}:
            continue
        for name, hard in quota["spec"].get("hard", {}).items():
            used = quota.get("status", {}).get("used", {}).get(name, "0")
            if name in usage and count * parse_quantity(usage[name]) > parse_quantity(hard) - parse_quantity(used):
                yield Diagnostic(
                    "error",
                    f"{count} probe pods with {name}={usage[name]} exceed ResourceQuota {quota['metadata']['name']} "
                    f"({used} of {hard} used); raise it, or reduce probes.resources or probes.per_node",
                )


def _quota_usage(resources: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Return one pod's usage by the resource names of a ResourceQuota, in which `cpu` means `requests.cpu`."""
    usage = {f"{key}.{name}": value for key in ("requests", "limits") for name, value in resources.get(key, {}).items()}
    return {"pods": "1", "count/pods": "1", **resources.get("requests", {}), **usage}
