"""Verify that SNAT between clusters does not hide a source address that network policy needs (NET-POD-004)."""

from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import product

from meshproof import (
    Finding,
    NodeRef,
    PathRef,
    Plan,
    RegionRef,
    Verdict,
    conclude,
    gap_findings,
    requirement,
)
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.conformance.observed import database_pods
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol
from meshproof.analysis.policy.read import snapshot_of
from meshproof.model.facts import Policies, ReachabilityMatrix
from meshproof.model.formatting import format_list, grouped
from meshproof.model.measurements import format_values
from meshproof.model.plan import DATABASE
from meshproof.model.verdict import Findings


@requirement("NET-POD-004", needs=["database-pods"], supplementary=True)
def test_policy_admits_translated_sources(plan: Plan, reachability: ReachabilityMatrix, policies: Policies) -> Verdict:
    """Verify that policy would still admit a database pod on each node that applies SNAT (NET-POD-004)."""
    expected = "network policy admits the source address with which a remote database pod arrives"
    translated = grouped(_translated_sources(reachability))
    if not translated:
        sources = sum(reachability.observed_sources.values())
        what = "source addresses that policy sees"
        return conclude(expected=expected, examined=sources, what=what, measured="no SNAT", gaps=reachability.gaps)
    evaluator = Evaluator(snapshot_of(policies, plan))
    members = {(pod.region, pod.address) for pod in database_pods(plan, policies)}
    pods = grouped((pod.cluster, pod) for pod in evaluator.snapshot.endpoints if (pod.cluster, pod.address) in members)
    found = Findings()
    for (source, target), nodes in translated.items():
        ports = {database_of(plan).rpc_port}
        if plan.policy:
            ports |= plan.policy.ports((DATABASE, source), (DATABASE, target))
        flows = [
            Flow(a, b, Protocol.TCP, port) for a, b, port in product(pods[source][:1], pods[target], sorted(ports))
        ]
        found.add(_check_ingress(evaluator, flows, nodes))
    return conclude(
        expected=expected,
        examined=len(translated),
        what="ordered region pairs with SNAT",
        measured=format_values((node.address for nodes in translated.values() for node in nodes), "evaluated"),
        violations=found.violations,
        gaps=[*found.gaps, *gap_findings(reachability.gaps)],
        reference_gaps=gap_findings(policies.gaps, "objects", "endpoints", "namespaces"),
    )


def _translated_sources(matrix: ReachabilityMatrix) -> Iterator[tuple[tuple[str, str], Endpoint]]:
    """Yield ((source region, target region), sending node with its SNAT address) for each probe that had SNAT."""
    for source, region, address in matrix.observed_sources:
        pod = matrix.endpoints[source]
        if address != pod.address and isinstance(address, IPv4Address):
            yield (pod.region, region), Endpoint(pod.node, EndpointKind.NODE, address, pod.region, node=pod.node)


def _check_ingress(evaluator: Evaluator, flows: list[Flow], nodes: list[Endpoint]) -> Findings:
    """Report the first flow that ingress policy admits from its pod's IP, but not from a node's SNAT address."""
    for flow in flows:
        if not evaluator.decide_direction(flow, Direction.INGRESS).allowed:
            continue
        decisions = [
            (node, evaluator.decide_direction(replace(flow, source=node), Direction.INGRESS)) for node in nodes
        ]
        denials = [(node, decision) for node, decision in decisions if not decision.allowed]
        if not denials:
            continue
        senders = format_list(dict.fromkeys(NodeRef(node.cluster, node.name) for node, _ in denials))
        subject = PathRef("pods on " + senders, RegionRef(flow.target.cluster))
        first, denial = denials[0]
        if denial.unresolved:
            return Findings(gaps=[Finding(subject, "a policy that can be evaluated", f"{denial.unresolved} may apply")])
        policy = format_list(denial.isolated_by) or denial.decider
        observed = f"SNAT to {first.address}, which {policy} does not admit to TCP {flow.port} of the database"
        cause = "policy identifies remote database pods by their addresses, which are not exempt from masquerading"
        return Findings(violations=[Finding(subject, "the pod IP as source address", observed, cause=cause)])
    return Findings()
