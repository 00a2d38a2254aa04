"""Collect the fact family "references": whether the objects exist that the database, DNS and the CNI need to start."""

from collections.abc import Iterator
from functools import partial

from meshproof.kube.absence import list_unfiltered
from meshproof.kube.availability import Part
from meshproof.kube.cluster import Cluster
from meshproof.kube.failed_mounts import FailedMounts
from meshproof.kube.references import CLUSTER_KINDS, SECRET, Lookup, find_workloads
from meshproof.kube.view import PODS
from meshproof.model.facts import Presence, References, WorkloadNeeds
from meshproof.model.fleet import Capability
from meshproof.probes.observers.availability import down_rules
from meshproof.probes.observers.observer import Phase, merge_parts, observer
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacRule, RbacScope
from meshproof.probes.runtime.probe_pods import ProbeSet


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield optional rules only: what a run may not read limits the answer on survival, and fails nothing."""
    rule = partial(RbacRule, purpose="to confirm that a pod can start again", optional=True)
    dns = scope.fleet.plan.dns
    namespaces = {dns.namespace, scope.cni_namespace} if scope.cni.has_mesh else {dns.namespace}
    if scope.has(Capability.DATABASE_PODS, Capability.DATABASE_WORKLOAD):
        namespaces.add(scope.database_namespace)
        yield rule("list", "", "persistentvolumeclaims", scope.database_namespace)
        if scope.has(Capability.SECRETS):  # lower tiers get only those that the pods need, by name
            yield rule("get", "", "configmaps", scope.database_namespace)
    yield from (rule("get", "", "serviceaccounts", namespace) for namespace in sorted(namespaces))
    yield from (rule("get", group, f"{kind.lower()}es", None) for kind, group in CLUSTER_KINDS.items())
    yield from (
        rule("get", "", "configmaps", namespace, name=name) for namespace, name in scope.names.needed_config_maps
    )
    yield from down_rules("deployments", dns.namespace, dns.deployment)


@observer("references", phase=Phase.LAST, needs=(), rbac=_rules, covers_run=True)
def observe_references(clusters: Clusters, _probe_set: ProbeSet) -> References:
    """Look up what the workloads refer to. This comes last, so that it has the events of most of the run."""
    readers = {part.name.lower(): partial(_read, clusters, part) for part in (Part.DATABASE, Part.DNS, Part.CNI)}
    return merge_parts(clusters, References, readers, "what pods need to start")


def _read(clusters: Clusters, part: Part, cluster: Cluster) -> References:
    # Whatever its identity may do, a run asks for no Secret beyond its tier.
    reads_secrets = part is Part.DATABASE and Capability.SECRETS in clusters.fleet.effective_capabilities
    lookup, mounts = Lookup(cluster), FailedMounts(cluster, clusters.created, lambda: clusters.cancelled)
    found = []
    for workload in find_workloads(cluster, clusters.fleet.plan, part, list_unfiltered(cluster, PODS)):
        seen = {
            reference: lookup.presence(reference) if reads_secrets or reference.kind != SECRET else Presence.UNSEEN
            for reference in workload.references
        }
        unseen = [reference for reference, presence in seen.items() if presence is Presence.UNSEEN]
        seen |= mounts.missing(workload, unseen)
        found.append(WorkloadNeeds(cluster.region, workload.kind, workload.namespace, workload.name, (*seen.items(),)))
    return References(**{part.name.lower(): tuple(found)}, gaps=())
