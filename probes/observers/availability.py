"""Ask every cluster which pods and workloads are down. Each fact family has those of its own subject."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from meshproof.kube.availability import PROXY, Part, find_down
from meshproof.model.availability import Down, State
from meshproof.model.formatting import NodeKey, format_list, grouped
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacRule, events_rule

ENDPOINT_DELAY = timedelta(seconds=5)
"""How long a Service may go on using a pod that is not Ready."""


def observe_down(clusters: Clusters, part: Part) -> tuple[Down, ...]:
    """Return the unready pods, and the workloads without pods, of a `part` (such as CNI or DNS) in all regions."""
    plan = clusters.fleet.plan
    by_region = clusters.observe_regions(lambda cluster: find_down(cluster, plan, part), [], "pods")
    earliest = clusters.created - ENDPOINT_DELAY
    return tuple(
        replace(down, during_run=True) if _began_after(down, earliest) else down
        for found in by_region.values()
        for down in found
    )


def nodes_without_agent(clusters: Clusters, budget: timedelta) -> set[NodeKey]:
    """Return the nodes whose CNI agent has been stuck for all of `budget`. Nothing converges there by waiting."""
    cni, earliest = clusters.fleet.plan.cni, datetime.now(UTC) - budget
    agents = (down for down in observe_down(clusters, Part.CNI) if cni.has_mesh and down.workload == cni.mesh.agent)
    stuck = (down for down in agents if down.problem.state.is_stuck and down.problem.since)
    return {(down.region, down.node) for down in stuck if not _began_after(down, earliest)}


def _began_after(down: Down, time: datetime) -> bool:
    return bool(down.problem.since) and datetime.fromisoformat(down.problem.since) > time


def describe_down(clusters: Clusters) -> list[str]:
    """Return a line of text per region, workload and state for pods that are down, except those on a failed node."""
    found = (down for part in Part for down in observe_down(clusters, part))
    groups = grouped(((down.region, down.workload, down.problem.state), down) for down in found)
    lines = []
    for (region, workload, state), alike in groups.items():
        may_be_replaced = (workload, state) == (PROXY, State.NO_NODES)
        if state is not State.NODE_DOWN and not may_be_replaced:
            lines.append(f"{region}: {format_list(alike, limit=1)}")
    return lines


def down_rules(resource: str, namespace: str, name: str) -> tuple[RbacRule, ...]:
    """Return the optional RBAC rules to read a workload and its events, which explain why it has no pods."""
    purpose = f"to say why {name} has no pods"
    return RbacRule("get", "apps", resource, namespace, purpose, name, optional=True), events_rule(namespace)
