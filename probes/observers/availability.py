"""Ask every cluster which pods and workloads are down. Each fact family has those of its own subject."""

from meshproof.kube.availability import Part, find_down
from meshproof.model.availability import Down
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacRule, events_rule


def observe_down(clusters: Clusters, part: Part) -> tuple[Down, ...]:
    """Return the result of `find_down` for all regions."""
    plan = clusters.fleet.plan
    by_region = clusters.observe_regions(lambda cluster: find_down(cluster, plan, part), [], "pods")
    return tuple(down for found in by_region.values() for down in found)


def down_rules(resource: str, namespace: str, name: str) -> tuple[RbacRule, ...]:
    """Return the optional permissions with which `observe_down` explains the state of one workload."""
    purpose = f"to say why {name} has no pods"
    return RbacRule("get", "apps", resource, namespace, purpose, name, optional=True), events_rule(namespace)
