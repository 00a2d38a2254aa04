"""Evaluate a flow against Calico's ordered tiers, policies and rules; the first match wins.

A pod that no policy selects is allowed by its namespace profile. Traffic from a node to its local pods bypasses policy;
traffic from a pod to its node is subject to `defaultEndpointToHostAction`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property

from meshproof.analysis.policy.calico.cluster_view import ClusterView, EnforcementStage
from meshproof.analysis.policy.calico.rules import CalicoAction, CalicoPolicy, CalicoRule
from meshproof.analysis.policy.identity import same_node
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
from meshproof.model.formatting import grouped

NOT_ENFORCED = DirectionDecision(True, "not-policed")
_NODE_TO_LOCAL_POD = DirectionDecision(True, "node-to-local-pod")
_ENCAPSULATED = DirectionDecision(False, "encapsulated-by-pod")

VXLAN_PORT = 4789
_ALLOW_PROFILE = "projectcalico-default-allow"

_TCP, _UDP = Protocol.TCP, Protocol.UDP
_CLUSTER_SERVICES = [(_TCP, port) for port in (179, 2379, 2380, 5473, 6443, 6666, 6667)]
FAILSAFE = {
    Direction.INGRESS: {(_TCP, 22), (_UDP, 68), *_CLUSTER_SERVICES},
    Direction.EGRESS: {(_UDP, 53), (_UDP, 67), *_CLUSTER_SERVICES},
}
"""Felix's default failsafe ports, which host endpoint policy cannot block."""

SPECIAL_PORTS = frozenset({VXLAN_PORT, *(port for ports in FAILSAFE.values() for _, port in ports)})
"""Ports that Calico treats specially even if no policy refers to them."""


class CalicoEngine:
    """Decides whether Calico's network policies allow a flow. Each cluster's policies are indexed on first use."""

    def __init__(self, snapshot: PolicySnapshot) -> None:
        self.snapshot = snapshot
        self._views: dict[str, ClusterView] = {}

    @cached_property
    def _host_endpoints(self) -> Mapping[tuple[str, str], Sequence[HostEndpoint]]:
        """Host endpoints by (cluster, node)."""
        return grouped(((host.cluster, host.node), host) for host in self.snapshot.host_endpoints)

    def view(self, cluster: str) -> ClusterView:
        """Return a cluster's indexed Calico policies and endpoints, which are built on first use."""
        if cluster not in self._views:
            self._views[cluster] = ClusterView(self.snapshot, cluster)
        return self._views[cluster]

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return whether policy allows a flow's egress at its source or its ingress at its target, and by which rule.

        Raises:
            ValueError: that pod is not in `PolicySnapshot.endpoints`.
        """
        if flow.target.kind is EndpointKind.POD and _is_host_network(flow.source) and _share_node(flow):
            return _NODE_TO_LOCAL_POD
        subject = flow.source if direction is Direction.EGRESS else flow.target
        if subject.kind is EndpointKind.POD:
            return self._evaluate_pod(subject, flow, direction)
        if not _is_host_network(subject) or (_share_node(flow) and _is_host_network(flow.source)):
            return NOT_ENFORCED
        if _share_node(flow):
            action = self.snapshot.options_of(subject.cluster).default_endpoint_to_host_action
            return DirectionDecision(action != "Drop", f"endpoint-to-host/{action}")
        host = self._host_endpoint(subject)
        return self._evaluate_host(host, flow, direction) if host else NOT_ENFORCED

    def decide_tunnel(self, host: HostEndpoint, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return the decision of a host endpoint's policies on the outer packet of Calico's own tunnel.

        Felix accepts it from and to known nodes before normal policy, but after untracked and pre-DNAT policy. It
        ignores untracked policy on an endpoint for all interfaces. Source: felix/rules/static.go.
        """
        if host.interface != "*":
            return self._evaluate_pre_routing(host, flow, direction) or NOT_ENFORCED
        return self._evaluate_host_tiers(host, flow, direction, EnforcementStage.PRE_DNAT) or NOT_ENFORCED

    def _evaluate_pod(self, pod: Endpoint, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return the decision of a pod's policies and, between nodes, of its host endpoint's forward policies."""
        if direction is Direction.EGRESS and (flow.protocol, flow.port) == (_UDP, VXLAN_PORT):
            return _ENCAPSULATED
        view = self.view(pod.cluster)
        position = view.position_of(pod)
        if position is None:
            raise ValueError(f"unknown endpoint {pod.name}")
        host = None if _share_node(flow) else self._host_endpoint(pod)
        forwarded = self._evaluate_forwarded(host, flow, direction) if host else None
        if direction is Direction.INGRESS and forwarded and not forwarded.allowed:
            return forwarded
        workload = self._evaluate_tiers(view, position, flow, direction, EnforcementStage.NORMAL)
        workload = workload or DirectionDecision(True, f"profile/kns.{pod.namespace}")
        return forwarded if workload.allowed and forwarded and not forwarded.allowed else workload

    def _evaluate_host(self, host: HostEndpoint, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return the decision of a host endpoint's policies on a flow that starts or ends on the node itself."""
        if (flow.protocol, flow.port) in FAILSAFE[direction]:
            return DirectionDecision(True, "failsafe")
        decision = self._evaluate_pre_routing(host, flow, direction) or self._evaluate_host_tiers(
            host, flow, direction, EnforcementStage.NORMAL
        )
        if decision:
            return decision
        if _ALLOW_PROFILE in host.profiles:
            return DirectionDecision(True, f"profile/{_ALLOW_PROFILE}")
        return DirectionDecision(False, "profile/none")

    def _evaluate_forwarded(self, host: HostEndpoint, flow: Flow, direction: Direction) -> DirectionDecision | None:
        """Return the decision of a host's policies on a flow that the node forwards; None if no policy decides it.

        Untracked and pre-DNAT policies come first, and then the others with `applyOnForward`.
        """
        return self._evaluate_pre_routing(host, flow, direction) or self._evaluate_host_tiers(
            host, flow, direction, EnforcementStage.FORWARDED
        )

    def _evaluate_pre_routing(self, host: HostEndpoint, flow: Flow, direction: Direction) -> DirectionDecision | None:
        """Return the decision of a host's untracked, then (for ingress) pre-DNAT policies; None if none decides."""
        decision = self._evaluate_host_tiers(host, flow, direction, EnforcementStage.UNTRACKED)
        if decision is None and direction is Direction.INGRESS:
            decision = self._evaluate_host_tiers(host, flow, direction, EnforcementStage.PRE_DNAT)
        return decision

    def _evaluate_host_tiers(
        self, host: HostEndpoint, flow: Flow, direction: Direction, stage: EnforcementStage
    ) -> DirectionDecision | None:
        view = self.view(host.cluster)
        position = view.position_of(host)
        return None if position is None else self._evaluate_tiers(view, position, flow, direction, stage)

    def _evaluate_tiers(
        self, view: ClusterView, member: int, flow: Flow, direction: Direction, stage: EnforcementStage
    ) -> DirectionDecision | None:
        """Return the decision of Calico's tiers on a flow at the endpoint `view.resources[member]`, or None.

        If a Pass rule matches for a pod and no later tier decides, the profile of the pod's namespace allows the flow.
        """
        tie = passed_by = ""
        for tier, policies in view.applicable_policies(member, direction, stage):
            first = next(_first_matches(view, policies, flow, direction), None)
            if first is None:
                if tier.default_deny and stage in (EnforcementStage.NORMAL, EnforcementStage.FORWARDED):
                    paths = tuple(other.policy.path for other in policies)
                    return DirectionDecision(False, f"tier/{tier.name}/end", unresolved=tie, isolated_by=paths)
                continue
            policy, rule = first
            tied = (other for other in policies if other.precedence == policy.precedence and other is not policy)
            rivals = (
                other for _, other in _first_matches(view, tied, flow, direction) if other.action is not rule.action
            )
            tie = next((f"{other.name}, with the same order as {rule.name}" for other in rivals), tie)
            if rule.action is not CalicoAction.PASS:
                allowed = rule.action is CalicoAction.ALLOW
                return DirectionDecision(allowed, rule.name, layer_7=allowed and rule.layer_7, unresolved=tie)
            passed_by = rule.name
        if passed_by and isinstance(pod := view.resources[member], Endpoint):
            return DirectionDecision(True, f"profile/kns.{pod.namespace}", unresolved=tie, passed_by=passed_by)
        return None

    def _host_endpoint(self, endpoint: Endpoint) -> HostEndpoint | None:
        """Return the host endpoint that carries the traffic of a node or of one of its pods."""
        hosts = self._host_endpoints.get((endpoint.cluster, endpoint.node), ())
        return next((host for host in hosts if endpoint.address in host.addresses), hosts[0] if hosts else None)


def _first_matches(
    view: ClusterView, policies: Iterable[CalicoPolicy], flow: Flow, direction: Direction
) -> Iterator[tuple[CalicoPolicy, CalicoRule]]:
    """Yield each policy that matches a flow, with its first matching rule other than Log."""
    for policy in policies:
        for rule in policy.rules[direction]:
            if rule.action is not CalicoAction.LOG and view.matches(rule, flow):
                yield policy, rule
                break


def _is_host_network(endpoint: Endpoint) -> bool:
    return endpoint.kind in (EndpointKind.NODE, EndpointKind.HOST_POD)


def _share_node(flow: Flow) -> bool:
    return same_node(flow.source, flow.target)
