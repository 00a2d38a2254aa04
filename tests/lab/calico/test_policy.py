"""Network policy enforcement in the aws-calico lab."""

import json
from contextlib import contextmanager

import pytest
from kubernetes import client, config
from kubernetes.client.exceptions import ApiException

from tests.lab.polling import eventually

EAST, SECOND = "us-east-1", "us-east-2"
GROUP, VERSION, POLICIES = "crd.projectcalico.org", "v1", "globalnetworkpolicies"
REMOTES, SECOND_REMOTE = "remoteclusterconfigurations", f"calico-cluster-{SECOND}"
FROM_DEMO = {"action": "Allow", "protocol": "ICMP", "source": {"selector": 'app == "demo"'}}


@pytest.fixture(scope="module")
def east(lab):
    return config.new_client_from_config(str(lab.folder.admin_kubeconfig), context=EAST)


@pytest.fixture(scope="module")
def custom(east):
    return client.CustomObjectsApi(east)


@pytest.fixture
def expect_ping(at, east):
    """Wait until pings from the named sources to a sample pod succeed or fail as expected."""
    target = client.CoreV1Api(east).read_namespaced_pod("demo-2-1", "default").status.pod_ip

    def probe(sources):
        return {source: at(source, "ping", "-c", "1", "-W", "1", target).returncode == 0 for source in sources}

    def wait(**expected):
        sources = {
            "remote_pod": f"{SECOND}/demo-1-1",
            "local_pod": f"{EAST}/demo-1-1",
            "remote_node": f"{SECOND}/node-1",
            "local_node": f"{EAST}/node-1",
        }
        by_source = {sources[name]: reachable for name, reachable in expected.items()}
        assert eventually(lambda: probe(by_source), by_source.__eq__) == by_source

    return wait


@contextmanager
def policy(custom, name="under-test", **spec):
    body = {
        "apiVersion": f"{GROUP}/{VERSION}",
        "kind": "GlobalNetworkPolicy",
        "metadata": {"name": name},
        "spec": {"selector": 'app == "demo"', "types": ["Ingress"], **spec},
    }
    custom.create_cluster_custom_object(GROUP, VERSION, POLICIES, body)
    try:
        yield
    finally:
        custom.delete_cluster_custom_object(GROUP, VERSION, POLICIES, name)


def test_policy_selects_remote_pods_by_label(custom, expect_ping):
    expect_ping(remote_pod=True, local_pod=True, remote_node=True)
    with policy(custom, ingress=[FROM_DEMO]):
        expect_ping(remote_pod=True, local_pod=True, remote_node=False)
    expect_ping(remote_pod=True, local_pod=True, remote_node=True)


@pytest.mark.changes_lab
def test_remote_pods_are_denied_without_federation(custom, expect_ping):
    original = custom.get_cluster_custom_object(GROUP, VERSION, REMOTES, SECOND_REMOTE)
    original["metadata"] = {"name": SECOND_REMOTE}
    with policy(custom, ingress=[FROM_DEMO]):
        expect_ping(remote_pod=True, local_pod=True)
        custom.delete_cluster_custom_object(GROUP, VERSION, REMOTES, SECOND_REMOTE)
        try:
            expect_ping(remote_pod=False, local_pod=True)
        finally:
            custom.create_cluster_custom_object(GROUP, VERSION, REMOTES, original)
        expect_ping(remote_pod=True)


def test_lower_order_takes_precedence(custom, expect_ping):
    with policy(custom, order=10, ingress=[FROM_DEMO]), policy(custom, "first", order=5, ingress=[{"action": "Deny"}]):
        expect_ping(remote_pod=False, local_pod=False)


def test_kubernetes_network_policy_is_enforced(east, expect_ping):
    api = client.NetworkingV1Api(east)
    peers = {"from": [{"podSelector": {"matchLabels": {"app": "demo"}}}]}
    body = {"metadata": {"name": "closed"}, "spec": {"podSelector": {}, "ingress": [peers]}}
    api.create_namespaced_network_policy("default", body)
    try:
        expect_ping(remote_pod=True, local_pod=True, remote_node=False)
    finally:
        api.delete_namespaced_network_policy("closed", "default")


def test_unknown_field_is_rejected_or_pruned(custom):
    body = {
        "apiVersion": f"{GROUP}/{VERSION}",
        "kind": "GlobalNetworkPolicy",
        "metadata": {"name": "misspelt"},
        "spec": {"ingress": [FROM_DEMO | {"destinations": {"ports": [80]}}]},
    }
    with pytest.raises(ApiException, match="unknown field"):
        custom.create_cluster_custom_object(GROUP, VERSION, POLICIES, body, field_validation="Strict")
    created = custom.create_cluster_custom_object(GROUP, VERSION, POLICIES, body, dry_run="All")
    assert created["spec"]["ingress"] == [FROM_DEMO]


def test_policy_applies_from_first_packet(custom, east, ping_new_pod):
    """Conntrack would keep allowing a flow that started before the rules were loaded."""

    def request_address(address):
        return {"cni.projectcalico.org/ipAddrs": json.dumps([address])}

    with policy(custom, selector='app == "closed"', ingress=[]):
        requested, assigned, output = ping_new_pod(client.CoreV1Api(east), request_address, f"{EAST}/demo-1-1")
    assert assigned == requested
    assert " 0 received" in output


@pytest.mark.changes_lab
def test_rules_persist_while_felix_is_down(custom, east, expect_ping, daemon_set_stopped):
    with policy(custom, ingress=[FROM_DEMO]):
        expect_ping(local_pod=True, local_node=False)
        with daemon_set_stopped(east, "calico-system", "calico-node", "k8s-app=calico-node"):
            allow_all = {"spec": {"ingress": [{"action": "Allow"}]}}
            custom.patch_cluster_custom_object(GROUP, VERSION, POLICIES, "under-test", allow_all)
            for _ in range(2):  # local sources only: remote routes also depend on calico-node
                expect_ping(local_pod=True, local_node=False)
        expect_ping(local_pod=True, local_node=True)


def test_invalid_action_is_rejected(custom):
    refused = pytest.raises(ApiException, match=r"spec\.ingress\[0\]\.action")
    with refused, policy(custom, ingress=[FROM_DEMO | {"action": "allow"}]):
        pass
