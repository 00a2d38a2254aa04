"""Evaluate a flow against Calico's ordered tiers, policies and rules; the first match wins.

A pod that no policy selects is allowed by its namespace profile. Traffic from a node to its local pods bypasses policy;
traffic from a pod to its node is subject to `defaultEndpointToHostAction`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import cached_property

from analysis.policy.calico.cluster_view import ClusterView, Stage
from analysis.policy.calico.rules import Action
from analysis.policy.model import Direction, EndDecision, Endpoint, EndpointKind, Flow, HostEndpoint, Protocol, World

NOT_POLICED = EndDecision(True, "not-policed")
_OWN_NODE = EndDecision(True, "node-to-local-pod")
_ENCAPSULATED = EndDecision(False, "encapsulated-by-pod")

VXLAN_PORT = 4789
_OPEN_PROFILE = "projectcalico-default-allow"

_TCP, _UDP = Protocol.TCP, Protocol.UDP
_CLUSTER_SERVICES = [(_TCP, port) for port in (179, 2379, 2380, 5473, 6443, 6666, 6667)]
FAILSAFE = {
    Direction.INGRESS: {(_TCP, 22), (_UDP, 68), *_CLUSTER_SERVICES},
    Direction.EGRESS: {(_UDP, 53), (_UDP, 67), *_CLUSTER_SERVICES},
}
"""Felix's default failsafe ports, which host endpoint policy cannot block."""

PORTS_APART = frozenset({VXLAN_PORT, *(port for ports in FAILSAFE.values() for _, port in ports)})
"""Ports that Calico treats specially even if no policy refers to them."""


class CalicoEngine:
    """Evaluates flows under Calico. Each cluster is indexed on first use."""

    def __init__(self, world: World) -> None:
        self.world = world
        self._views: dict[str, ClusterView] = {}

    @cached_property
    def _host_endpoints(self) -> Mapping[tuple[str, str], Sequence[HostEndpoint]]:
        """Host endpoints by (cluster, node)."""
        by_node: defaultdict[tuple[str, str], list[HostEndpoint]] = defaultdict(list)
        for each in self.world.host_endpoints:
            by_node[each.cluster, each.node].append(each)
        return by_node

    def view(self, cluster: str) -> ClusterView:
        """Return the index of a cluster."""
        if cluster not in self._views:
            self._views[cluster] = ClusterView(self.world, cluster)
        return self._views[cluster]

    def end(self, flow: Flow, direction: Direction) -> EndDecision:
        """Evaluate egress at the source or ingress at the target.

        Raises:
            ValueError: that pod is not in `World.endpoints`.
        """
        if flow.target.kind is EndpointKind.POD and _is_on_node(flow.source) and _share_node(flow):
            return _OWN_NODE
        subject = flow.source if direction is Direction.EGRESS else flow.target
        if subject.kind is EndpointKind.POD:
            return self._pod(subject, flow, direction)
        if not _is_on_node(subject) or (_share_node(flow) and _is_on_node(flow.source)):
            return NOT_POLICED
        if _share_node(flow):
            action = self.world.options_of(subject.cluster).default_endpoint_to_host_action
            return EndDecision(action != "Drop", f"endpoint-to-host/{action}")
        host = self._host_endpoint(subject)
        return self._host(host, flow, direction) if host else NOT_POLICED

    def _pod(self, pod: Endpoint, flow: Flow, direction: Direction) -> EndDecision:
        """Evaluate workload policy and, for traffic between nodes, the host endpoint's forward policy."""
        if direction is Direction.EGRESS and (flow.protocol, flow.port) == (_UDP, VXLAN_PORT):
            return _ENCAPSULATED
        view = self.view(pod.cluster)
        position = view.number(pod)
        if position is None:
            raise ValueError(f"unknown endpoint {pod.name}")
        host = None if _share_node(flow) else self._host_endpoint(pod)
        forwarded = self._forwarded(host, flow, direction) if host else None
        if direction is Direction.INGRESS and forwarded and not forwarded.allowed:
            return forwarded
        workload = self._walk(view, position, flow, direction, Stage.NORMAL)
        workload = workload or EndDecision(True, f"profile/kns.{pod.namespace}")
        return forwarded if workload.allowed and forwarded and not forwarded.allowed else workload

    def _host(self, host: HostEndpoint, flow: Flow, direction: Direction) -> EndDecision:
        """Evaluate traffic that originates or terminates on the node."""
        if (flow.protocol, flow.port) in FAILSAFE[direction]:
            return EndDecision(True, "failsafe")
        decision = self._early(host, flow, direction) or self._host_walk(host, flow, direction, Stage.NORMAL)
        if decision:
            return decision
        if _OPEN_PROFILE in host.profiles:
            return EndDecision(True, f"profile/{_OPEN_PROFILE}")
        return EndDecision(False, "profile/none")

    def _forwarded(self, host: HostEndpoint, flow: Flow, direction: Direction) -> EndDecision | None:
        """Evaluate forwarded traffic; None if no `applyOnForward` policy decides it."""
        return self._early(host, flow, direction) or self._host_walk(host, flow, direction, Stage.FORWARDED)

    def _early(self, host: HostEndpoint, flow: Flow, direction: Direction) -> EndDecision | None:
        """Evaluate untracked policy, then pre-DNAT policy (ingress only)."""
        decision = self._host_walk(host, flow, direction, Stage.UNTRACKED)
        if decision is None and direction is Direction.INGRESS:
            decision = self._host_walk(host, flow, direction, Stage.PRE_DNAT)
        return decision

    def _host_walk(self, host: HostEndpoint, flow: Flow, direction: Direction, stage: Stage) -> EndDecision | None:
        view = self.view(host.cluster)
        position = view.number(host)
        return None if position is None else self._walk(view, position, flow, direction, stage)

    def _walk(
        self, view: ClusterView, member: int, flow: Flow, direction: Direction, stage: Stage
    ) -> EndDecision | None:
        """Return the first Allow or Deny decision, or None if the flow passes all tiers."""
        for tier, policies in view.standing(member, direction, stage):
            rule = next(
                (
                    rule
                    for policy in policies
                    for rule in policy.rules[direction]
                    if rule.action is not Action.LOG and view.matches(rule, flow)
                ),
                None,
            )
            if rule is None:
                if tier.drops and stage in (Stage.NORMAL, Stage.FORWARDED):
                    return EndDecision(False, f"tier/{tier.name}/end")
            elif rule.action is not Action.PASS:
                allowed = rule.action is Action.ALLOW
                return EndDecision(allowed, rule.name, layer_7=allowed and rule.layer_7)
        return None

    def _host_endpoint(self, endpoint: Endpoint) -> HostEndpoint | None:
        """Return the host endpoint that carries the traffic of a node or of one of its pods."""
        hosts = self._host_endpoints.get((endpoint.cluster, endpoint.node), ())
        return next((each for each in hosts if endpoint.address in each.addresses), hosts[0] if hosts else None)


def _is_on_node(endpoint: Endpoint) -> bool:
    return endpoint.kind in (EndpointKind.NODE, EndpointKind.HOST_POD)


def _share_node(flow: Flow) -> bool:
    source, target = flow.source, flow.target
    return bool(source.node) and (source.cluster, source.node) == (target.cluster, target.node)
