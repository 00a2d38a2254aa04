"""Test the conversion of pods to Calico endpoints, and the cache of remote endpoints."""

from ipaddress import IPv4Network

import pytest

from meshproof.lab.calico.policy.endpoints import RemoteEndpointCache, pod_endpoints
from meshproof.lab.kube.client import NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS, ChangeKind

NAMESPACE = {"metadata": {"name": "web", "labels": {"team": "front"}}}
ACCOUNT = {"metadata": {"name": "shop", "namespace": "web", "labels": {"tier": "1"}}}


def pod(address="10.0.0.1", *, name="a", labels=None, phase="Running", **spec):
    return {
        "metadata": {"name": name, "namespace": "web", "labels": labels or {"app": "a"}},
        "spec": {"nodeName": "n", "serviceAccountName": "shop", **spec},
        "status": {"podIP": address, "phase": phase},
    }


def to_endpoints(*pods):
    return [endpoint for _, endpoint in pod_endpoints(pods, [NAMESPACE], [ACCOUNT])]


def test_pod_inherits_namespace_and_account_labels():
    (endpoint,) = to_endpoints(pod())
    assert endpoint.nets == (IPv4Network("10.0.0.1"),)
    assert endpoint.labels == {
        "app": "a",
        "projectcalico.org/namespace": "web",
        "projectcalico.org/orchestrator": "k8s",
        "projectcalico.org/serviceaccount": "shop",
        "pcns.team": "front",
        "pcns.projectcalico.org/name": "web",
        "pcsa.tier": "1",
        "pcsa.projectcalico.org/name": "shop",
    }


def test_pod_cannot_forge_inherited_labels():
    (endpoint,) = to_endpoints(pod(labels={"pcns.team": "root", "projectcalico.org/namespace": "kube-system"}))
    assert (endpoint.labels["pcns.team"], endpoint.labels["projectcalico.org/namespace"]) == ("front", "web")


@pytest.mark.parametrize("ignored", [pod(hostNetwork=True), pod(address=""), pod(phase="Succeeded"), pod(nodeName="")])
def test_skips_pods_that_are_not_endpoints(ignored):
    assert to_endpoints(ignored) == []


def test_collects_named_ports():
    ports = [{"name": "dns", "protocol": "UDP", "containerPort": 53}, {"containerPort": 80}]
    (endpoint,) = to_endpoints(pod(containers=[{"ports": ports}]))
    assert endpoint.ports == (("dns", "udp", 53),)


@pytest.fixture
def remote():
    pods = RemoteEndpointCache()
    pods.replace("ohio", {PODS: (pod(),), NAMESPACES: (NAMESPACE,), SERVICE_ACCOUNTS: (ACCOUNT,), NODES: ()})
    return pods


def addresses(remote):
    return {str(net.network_address) for endpoint in remote for net in endpoint.nets}


def test_remote_cache_applies_watch_events(remote):
    remote.apply_event("ohio", PODS, ChangeKind.ADDED, pod("10.0.0.2", name="b"))
    assert addresses(remote) == {"10.0.0.1", "10.0.0.2"}
    remote.apply_event("ohio", PODS, ChangeKind.DELETED, pod())
    assert addresses(remote) == {"10.0.0.2"}


def test_notifies_only_of_policy_relevant_changes(remote):
    notifications = []
    remote.on_change(lambda: notifications.append(1))
    remote.apply_event("ohio", PODS, ChangeKind.MODIFIED, pod() | {"other": "value"})
    assert notifications == []
    remote.apply_event("ohio", PODS, ChangeKind.MODIFIED, pod("10.0.0.9"))
    assert notifications == [1]


def test_removed_cluster_has_no_endpoints(remote):
    remote.remove_cluster("ohio")
    assert list(remote) == []
    remote.apply_event("ohio", PODS, ChangeKind.ADDED, pod())
    assert list(remote) == [], "a late watch event must be ignored"
