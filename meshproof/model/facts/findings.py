"""Describe gaps, nodes, endpoints and probe outcomes in the findings of a verdict."""

from collections.abc import Collection, Container, Iterable
from dataclasses import replace

from meshproof.model.facts import Gap, Inventory, Node, ProbeEndpoint, ProbeOutcome, RemoteClusterConfig
from meshproof.model.facts.gap import select_gaps
from meshproof.model.formatting import NodeKey, describe_members
from meshproof.model.plan import Plan, mesh_name
from meshproof.model.subjects import NodeRef, ObjectRef, PathRef, RegionRef, Subject
from meshproof.model.verdict import Finding, Outcome, Verdict

OUTCOME_TEXT = {
    ProbeOutcome.DROPPED: "no answer",
    ProbeOutcome.REFUSED: "refused",
    ProbeOutcome.PROHIBITED: "prohibited",
}
"""The report text for each failed probe outcome."""


def describe_nodes(nodes: Collection[NodeKey], inventory: Inventory) -> Subject:
    """Summarize nodes as "all 4 nodes of us-east-1", or list their names."""
    return describe_members(nodes, ((node.region, node.name) for node in inventory.nodes), "nodes")


def describe_node_path(sources: Collection[NodeKey], targets: Collection[NodeKey], inventory: Inventory) -> PathRef:
    """Return a finding's subject for the paths between two sets of nodes: "SOURCES -> TARGETS"."""
    return PathRef(describe_nodes(sources, inventory), describe_nodes(targets, inventory))


def with_coverage(verdict: Verdict, inventory: Inventory) -> Verdict:
    """Return a met verdict with a note on the nodes that it does not cover: those down or without a probe pod.

    Any other verdict is returned unchanged.
    """
    uncovered = (excluded.node for excluded in inventory.excluded_nodes if excluded.is_down or excluded.problem)
    names = [NodeRef(node.region, node.name) for node in uncovered]
    if verdict.outcome is not Outcome.MET or not names:
        return verdict
    nodes = names[0] if len(names) == 1 else f"{len(names)} nodes"
    return replace(verdict, observed=f"{verdict.observed}, not covering {nodes}")


def gap_findings(gaps: Iterable[Gap], *parts: str) -> list[Finding]:
    """Return a finding for each fact that could not be observed (a `Gap`) and that affects one of `parts`.

    Args:
        gaps: the gaps of a fact family.
        parts: the parts of the family that the verdict depends on; none means all.

    Raises:
        ValueError: the family has no such part.
        TypeError: parts are named, but `gaps` is not the field of a `FactFamily`.
    """
    return [gap.as_finding() for gap in select_gaps(gaps, *parts)]


def node_gap(node: Node, what: str, gaps: Iterable[Gap]) -> Finding:
    """Return a finding which says that `what` was not observed on a node.

    The error in it comes from the node's own entry in `gaps`, or else from the first entry of its region.
    """
    regional = [gap for gap in gaps if gap.region == node.region]
    own = [gap for gap in regional if gap.node == node.name]
    gap = next(iter(own or regional), Gap(node.region, what, "nothing was observed"))
    return Finding(NodeRef(node.region, node.name), f"{what} to be observed", gap.error, reason=gap.reason)


def missing_node_gaps(
    nodes: Iterable[Node], observed: Container[NodeKey], what: str, gaps: Collection[Gap]
) -> list[Finding]:
    """Return a finding that `what` was not observed, for each node not in `observed`. `gaps` supply the errors."""
    return [node_gap(node, what, gaps) for node in nodes if (node.region, node.name) not in observed]


def describe_endpoint(endpoint: ProbeEndpoint) -> Subject:
    """Describe a probe endpoint: "pod on us-east-1-node-2 (192.168.0.130)"."""
    kind = "node" if endpoint.on_host else "pod"
    return f"{kind} on " + NodeRef(endpoint.region, endpoint.node) + f" ({endpoint.ip})"


def remote_ref(plan: Plan, name: str) -> Subject:
    """Return a cluster's mesh name as a finding's subject, located in the planned region with that name, if any."""
    return Subject(name, *(RegionRef(region.name) for region in plan.regions if mesh_name(region) == name))


def describe_config(plan: Plan, config: RemoteClusterConfig) -> Subject:
    """Return a finding's subject for a cluster's settings for a remote one: "REGION: configuration for REMOTE"."""
    return ObjectRef(config.region, "configuration for ") + remote_ref(plan, config.remote)
