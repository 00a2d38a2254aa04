"""Test the lab's independent Calico policy compiler against the checks' test vectors."""

from ipaddress import IPv4Address

import pytest

from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, PolicySnapshot
from meshproof.lab.calico.policy.compiler import PolicyCompiler, WorkloadEndpoint, selectable_set
from meshproof.lab.calico.policy.endpoints import inherited_labels, pod_endpoints
from meshproof.lab.calico.policy.objects import (
    NAMESPACE_LABEL,
    NAMESPACE_PREFIX,
    builtin_tiers,
    read_network_policy,
    read_network_set,
    read_policy,
    read_tier,
)
from meshproof.lab.policy.table import FilterAction, FilterChain, PacketMatch
from tests.unit.analysis.policy.vectors import flow_vectors

HOSTS = (EndpointKind.NODE, EndpointKind.HOST_POD)
KINDS = {"gnp": read_policy, "np": read_policy, "knp": read_network_policy}


def _pod(endpoint: Endpoint):
    ports = [{"name": name, "protocol": proto.value, "containerPort": port} for name, proto, port in endpoint.ports]
    return {
        "metadata": {"name": endpoint.name, "namespace": endpoint.namespace, "labels": dict(endpoint.labels)},
        "spec": {
            "nodeName": endpoint.node,
            "serviceAccountName": endpoint.service_account,
            "containers": [{"ports": ports}],
        },
        "status": {"podIP": str(endpoint.address), "phase": "Running"},
    }


def _object(name, labels, namespace=None):
    return {"metadata": {"name": name, "labels": dict(labels), **({"namespace": namespace} if namespace else {})}}


def _cluster(world: PolicySnapshot, cluster: str):
    pods = [
        _pod(endpoint)
        for endpoint in world.endpoints
        if endpoint.kind is EndpointKind.POD and endpoint.cluster == cluster
    ]
    namespaces = [_object(name, labels) for (owner, name), labels in world.namespaces.items() if owner == cluster]
    accounts = [
        _object(name, labels, namespace)
        for (owner, namespace, name), labels in world.service_accounts.items()
        if owner == cluster
    ]
    return pods, namespaces, accounts


def _build_compiler(world: PolicySnapshot, cluster: str):
    local = list(pod_endpoints(*_cluster(world, cluster)))
    selectables = [item for _, item in local]
    if world.options.federation:
        others = {endpoint.cluster for endpoint in world.endpoints} - {cluster, ""}
        selectables += [item for other in others for _, item in pod_endpoints(*_cluster(world, other))]
    namespace_labels = {
        item["metadata"]["name"]: inherited_labels(NAMESPACE_PREFIX, item) for item in _cluster(world, cluster)[1]
    }
    for item in world.network_sets:
        if item.cluster == cluster:
            network_set = read_network_set(
                _object(item.name, item.labels, item.namespace) | {"spec": {"nets": list(item.nets)}}
            )
            owner = namespace_labels[item.namespace] | {NAMESPACE_LABEL: item.namespace} if item.namespace else {}
            selectables.append(selectable_set(network_set, owner))
    tiers = [
        read_tier(_object(tier.name, {}) | {"spec": {"order": tier.order, "defaultAction": tier.default_action}})
        for tier in world.tiers
        if tier.cluster == cluster
    ]
    policies = [
        KINDS[policy.kind.value](_object(policy.name, {}, policy.namespace) | {"spec": dict(policy.specs[0])})
        for policy in world.policies
        if policy.cluster == cluster and policy.kind.value != "sgnp"
    ]
    compiler = PolicyCompiler(
        builtin_tiers() | {tier.name: tier for tier in tiers}, [policy for policy in policies if policy], selectables
    )
    return compiler, {pod["metadata"]["name"]: item for pod, item in local}


def _allows(chain: FilterChain | None, peer: IPv4Address, flow) -> bool:
    while chain is not None:
        action = next((rule.action for rule in chain.rules if _matches(rule.match, peer, flow)), chain.default_action)
        if action is not FilterAction.PASS:
            return action is FilterAction.ACCEPT
        chain = chain.next_chain
    return True


def _matches(match: PacketMatch, peer: IPv4Address, flow) -> bool:
    protocol = flow.protocol.value.lower()
    with_ports = protocol in ("tcp", "udp", "sctp")

    def within(ranges, port):
        return with_ports and any(first <= port <= last for first, last in ranges)

    return (
        (match.peers is None or any(peer in net for net in match.peers))
        and not any(peer in net for net in match.not_peers)
        and match.protocol in (None, protocol)
        and match.not_protocol != protocol
        and (match.ports is None or within(match.ports, flow.port))
        and not within(match.not_ports, flow.port)
        and (match.source_ports is None or within(match.source_ports, flow.source_port))
        and match.icmp_type in (None, flow.icmp_type)
        and match.icmp_code in (None, flow.icmp_code)
    )


def _endpoint_allows(world: PolicySnapshot, subject: Endpoint, peer: Endpoint, flow, *, egress: bool) -> bool:
    if subject.kind is not EndpointKind.POD:
        return True
    if peer.kind in HOSTS and peer.node == subject.node:
        if not egress:
            return True
        if world.options.default_endpoint_to_host_action == "Drop":
            return False
    compiler, local = _build_compiler(world, subject.cluster)
    pod = compiler.compile_pod(WorkloadEndpoint(subject.node, "cali1", subject.address, local[subject.name]))
    return _allows(pod.egress if egress else pod.ingress, peer.address, flow)


def _vectors():
    for vector in flow_vectors(Engine.CALICO):
        kinds = {policy.kind.value for policy in vector.world.policies}
        # The lab does not simulate host endpoints, Services in rules or ClusterNetworkPolicy.
        if kinds <= {*KINDS, "sgnp"} and not vector.world.host_endpoints and not vector.world.services:
            yield pytest.param(vector, id=vector.id)


@pytest.mark.parametrize("vector", list(_vectors()))
def test_flow_verdict_matches_vector(vector):
    world, flow = vector.world, vector.flow
    egress_allowed = _endpoint_allows(world, flow.source, flow.target, flow, egress=True)
    ingress_allowed = _endpoint_allows(world, flow.target, flow.source, flow, egress=False)
    assert (egress_allowed and ingress_allowed) is vector.allowed
