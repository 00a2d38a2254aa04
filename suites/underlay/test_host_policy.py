"""Verify that Calico's host endpoint policy allows the tunnel between nodes (NET-UNDR-010).

Probes cannot show this. They run in both directions, so conntrack takes the denied packets for replies.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import product

from meshproof import Finding, Plan, Verdict, conclude, gap_findings, not_applicable, requirement
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Flow,
    HostEndpoint,
    PolicySnapshot,
    Protocol,
)
from meshproof.analysis.policy.read import snapshot_of
from meshproof.analysis.policy.settings import FAILSAFE_SETTINGS
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.routing.settings import calico_setting
from meshproof.analysis.underlay.nodes import ENCAPSULATION_NAMES
from meshproof.model.facts import Inventory, Policies
from meshproof.model.facts.findings import describe_node_path
from meshproof.model.formatting import NodeKey, group_by_location
from meshproof.model.measurements import format_counts
from meshproof.model.verdict import Findings, Setting
from meshproof.suites import skips


@requirement(
    "NET-UNDR-010",
    needs=["bgp", "probe-pods"],
    supplementary=True,
    skip_if=[skips.ENCRYPTED, skips.NO_ENCAPSULATION],
    optional_facts=["probe-pods"],
)
def test_host_policy_allows_tunnel(plan: Plan, inventory: Inventory, policies: Policies) -> Verdict:
    """Verify that no pre-DNAT or untracked policy denies tunnel packets between two nodes (NET-UNDR-010)."""
    expected = "host endpoint policy allows tunnel packets between any two nodes"
    snapshot = snapshot_of(policies, plan)
    unread = gap_findings(policies.gaps, "objects", "settings")
    if not unread and not _filters_before_tunnel(snapshot):
        return not_applicable(expected, "no host endpoint has a pre-DNAT or untracked policy")
    found = _check_hosts(plan, inventory, snapshot, {gap.region for gap in policies.gaps_in("objects", "settings")})
    return conclude(
        expected=expected,
        examined=len(snapshot.host_endpoints),
        what="host endpoints",
        measured=format_counts((host.cluster for host in snapshot.host_endpoints), "evaluated in"),
        violations=found.violations,
        gaps=[*unread, *gap_findings(inventory.gaps), *found.gaps],
    )


def _filters_before_tunnel(snapshot: PolicySnapshot) -> bool:
    specs = (spec for policy in snapshot.policies for spec in policy.specs)
    return bool(snapshot.host_endpoints) and any(spec.get("preDNAT") or spec.get("doNotTrack") for spec in specs)


def _check_hosts(plan: Plan, inventory: Inventory, snapshot: PolicySnapshot, unread: set[str]) -> Findings:
    """Check that host endpoint policy allows tunnel packets; report each denying rule with its node pairs."""
    engine = CalicoEngine(snapshot)
    nodes = _node_endpoints(plan, inventory)
    denied: defaultdict[tuple[str, str, str], list[tuple[NodeKey, NodeKey]]] = defaultdict(list)
    for host, direction in product(snapshot.host_endpoints, Direction):
        if host.cluster in unread or _is_exempt(plan, snapshot, host, direction):
            continue
        for flow in _tunnel_flows(plan, nodes, host, direction):
            decision = engine.decide_tunnel(host, flow, direction)
            if not decision.allowed:
                pair = (flow.source.cluster, flow.source.node), (flow.target.cluster, flow.target.node)
                denied[host.cluster, decision.decider, _uncertainty(host, decision)].append(pair)
    found, packets = Findings(), f"{ENCAPSULATION_NAMES[plan.encapsulation]} packets"
    for (region, rule, uncertainty), pairs in denied.items():
        for sources, targets in group_by_location(pairs):
            path, expected = describe_node_path(sources, targets, inventory), f"{packets} to pass"
            if uncertainty:
                found.gaps.append(Finding(path, expected, f"rule {rule} may deny {packets}; {uncertainty}"))
            else:
                observed, setting = f"rule {rule} denies {packets}", _setting(region, rule)
                found.violations.append(Finding(path, expected, observed, setting=setting))
    return found


def _node_endpoints(plan: Plan, inventory: Inventory) -> list[Endpoint]:
    return [
        Endpoint(node.name, EndpointKind.NODE, node.internal_ip, node.region, node=node.name)
        for node in planned_nodes(plan, inventory)
        if node.internal_ip
    ]


def _is_exempt(plan: Plan, snapshot: PolicySnapshot, host: HostEndpoint, direction: Direction) -> bool:
    """Return whether tunnel packets bypass host endpoint policy: with the eBPF data plane, or on a failsafe port."""
    settings = snapshot.options_of(host.cluster).settings

    def value(key: str) -> str:
        by_precedence = (f"{key}@the agents' DaemonSet", f"{key}@FelixConfiguration node.{host.node}", key)
        return next(filter(None, map(settings.get, by_precedence)), "")

    if value("bpfEnabled") == "true":
        return True
    # A FelixConfiguration has a list of objects, and an environment variable has "udp:4789,tcp:22". The default is TCP.
    entries = re.findall(r"\{.*?\}|[^,{}]+", value(FAILSAFE_SETTINGS[direction]))
    return any({"udp", str(plan.tunnel_port)} <= set(re.findall(r"\w+", entry)) for entry in entries)


def _tunnel_flows(plan: Plan, nodes: Sequence[Endpoint], host: HostEndpoint, direction: Direction) -> Iterator[Flow]:
    """Yield the outer flow between a host endpoint and each node with which it has a tunnel."""
    own = next((node for node in nodes if (node.cluster, node.node) == (host.cluster, host.node)), None)
    if own is None or not _may_carry_tunnel(host, own):
        return
    protocol, port = (Protocol.UDP, plan.tunnel_port) if plan.tunnel_port else (Protocol.IPIP, 0)
    for peer in _tunnel_peers(plan, nodes, own):
        source, target = (peer, own) if direction is Direction.INGRESS else (own, peer)
        yield Flow(source, target, protocol, port)


def _tunnel_peers(plan: Plan, nodes: Sequence[Endpoint], own: Endpoint) -> list[Endpoint]:
    tunnelled = {region.name for region in plan.regions if not plan.may_omit_tunnel(own.cluster, region.name)}
    return [peer for peer in nodes if peer is not own and peer.cluster in tunnelled]


def _may_carry_tunnel(host: HostEndpoint, node: Endpoint) -> bool:
    return host.interface == "*" or not host.addresses or node.address in host.addresses


def _uncertainty(host: HostEndpoint, decision: DirectionDecision) -> str:
    if host.interface != "*" and not host.addresses:
        return f"set expectedIPs in the HostEndpoint to show whether {host.interface} has the node's address"
    return decision.unresolved and f"that depends on {decision.unresolved}"


def _setting(region: str, rule: str) -> Setting:
    _kind, name, direction, index = rule.split("/")
    return calico_setting(
        region,
        "GlobalNetworkPolicy",
        name,
        path=f"spec.{direction}[{index}]",
        effect="denies the tunnel; pod traffic that still passes depends on a conntrack entry for the two nodes",
    )
