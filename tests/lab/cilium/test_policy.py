"""Network policy enforcement in the azure-cilium lab."""

import json
from contextlib import contextmanager

import pytest
from kubernetes import client, config
from kubernetes.client.exceptions import ApiException

from tests.lab.polling import eventually

EAST, WEST = "eastus", "westus"
GROUP, VERSION, PLURAL = "cilium.io", "v2", "ciliumnetworkpolicies"
ALLOWED, DENIED = "allowed", "denied"

CONNECT = """
import socket, sys
for address, port in zip(sys.argv[1::2], sys.argv[2::2]):
    try:
        socket.create_connection((address, int(port)), timeout=0.7)
    except ConnectionRefusedError:
        print("allowed")
    except TimeoutError:
        print("denied")
"""
"""The ports have no listener, so a RST proves that policy allowed the SYN."""

LIST_ENDPOINTS = """
import json, socket
sock = socket.socket(socket.AF_UNIX)
sock.connect("/run/cilium/cilium.sock")
sock.sendall(json.dumps({"argv": ["cilium-dbg", "endpoint", "list", "-o", "json"]}).encode() + b"\\n")
print(json.loads(sock.makefile().readline())["out"])
"""


@pytest.fixture(scope="module")
def east(lab):
    return config.new_client_from_config(str(lab.folder.admin_kubeconfig), context=EAST)


@pytest.fixture(scope="module")
def target(east):
    return client.CoreV1Api(east).read_namespaced_pod("demo-1-1", "default").status.pod_ip


@pytest.fixture
def expect_ports(at, target):
    """Wait until connections from a source to the target's ports have the expected outcomes."""

    def probe(source, expected):
        arguments = [argument for port in expected for argument in (target, str(port))]
        return dict(zip(expected, at(source, "python3", "-c", CONNECT, *arguments).stdout.split(), strict=True))

    def wait(source, expected):
        assert eventually(lambda: probe(source, expected), expected.__eq__) == expected

    return wait


@contextmanager
def policy(east, **spec):
    api = client.CustomObjectsApi(east)
    body = {
        "apiVersion": f"{GROUP}/{VERSION}",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "under-test"},
        "spec": {"endpointSelector": {"matchLabels": {"app": "demo"}}, **spec},
    }
    api.create_namespaced_custom_object(GROUP, VERSION, "default", PLURAL, body)
    try:
        yield lambda patch: api.patch_namespaced_custom_object(
            GROUP, VERSION, "default", PLURAL, "under-test", {"spec": patch}
        )
    finally:
        api.delete_namespaced_custom_object(GROUP, VERSION, "default", PLURAL, "under-test")


def test_policy_selects_remote_pods_by_label(east, expect_ports):
    ports = [{"ports": [{"port": "7001", "protocol": "TCP"}]}]
    from_west = {"matchLabels": {"app": "demo", "io.cilium.k8s.policy.cluster": "crdb-cilium-westus"}}
    expect_ports(f"{WEST}/demo-1-1", {7001: ALLOWED, 7002: ALLOWED})
    with policy(east, ingress=[{"fromEndpoints": [from_west], "toPorts": ports}]) as change:
        expect_ports(f"{WEST}/demo-1-1", {7001: ALLOWED, 7002: DENIED})
        expect_ports(f"{EAST}/demo-2-1", {7001: DENIED})
        expect_ports(f"{WEST}/node-1", {7001: DENIED})
        expect_ports(f"{EAST}/node-1", {7001: ALLOWED, 7002: ALLOWED})  # a node always reaches its own pods
        change({"ingressDeny": [{"fromEndpoints": [from_west]}]})
        expect_ports(f"{WEST}/demo-1-1", {7001: DENIED, 7002: DENIED})
    expect_ports(f"{WEST}/demo-1-1", {7001: ALLOWED, 7002: ALLOWED})


def test_agent_reports_enforcement(at, east, expect_ports):
    def enforced():
        endpoints = json.loads(at(f"{EAST}/node-1", "python3", "-c", LIST_ENDPOINTS).stdout)
        pods = {
            endpoint["status"]["external-identifiers"]["k8s-pod-name"]: endpoint["status"]["policy"]
            for endpoint in endpoints
        }
        return pods["demo-1-1"]["realized"]["policy-enabled"]

    assert enforced() == "none"
    with policy(east, ingress=[{}]):
        expect_ports(f"{WEST}/demo-1-1", {7001: DENIED})
        assert enforced() == "ingress"


def test_kubernetes_network_policy_is_enforced(east, expect_ports):
    api = client.NetworkingV1Api(east)
    body = {"metadata": {"name": "closed"}, "spec": {"podSelector": {"matchLabels": {"app": "demo"}}}}
    api.create_namespaced_network_policy("default", body)
    try:
        expect_ports(f"{WEST}/demo-1-1", {7001: DENIED})
    finally:
        api.delete_namespaced_network_policy("closed", "default")
    expect_ports(f"{WEST}/demo-1-1", {7001: ALLOWED})


def test_unknown_field_is_rejected_or_pruned(east):
    api = client.CustomObjectsApi(east)
    body = {
        "apiVersion": f"{GROUP}/{VERSION}",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "misspelt"},
        "spec": {"endpointSelector": {}, "egress": [{"toEndpoint": [{}]}]},
    }
    with pytest.raises(ApiException, match="unknown field"):
        api.create_namespaced_custom_object(GROUP, VERSION, "default", PLURAL, body, field_validation="Strict")
    created = api.create_namespaced_custom_object(GROUP, VERSION, "default", PLURAL, body, dry_run="All")
    assert created["spec"]["egress"] == [{}]


def test_policy_applies_from_first_packet(east, ping_new_pod):
    """Conntrack would keep allowing a flow that started before the rules were loaded."""

    def request_address(address):
        return {"lab.meshproof/address": address}

    with policy(east, endpointSelector={"matchLabels": {"app": "closed"}}, ingress=[{}]):
        requested, assigned, output = ping_new_pod(client.CoreV1Api(east), request_address, f"{EAST}/demo-1-1")
    assert assigned == requested
    assert " 0 received" in output


@pytest.mark.changes_lab
def test_rules_persist_while_agent_is_down(east, expect_ports, daemon_set_stopped):
    source = f"{WEST}/demo-1-1"
    with policy(east, ingress=[{}]) as change:
        expect_ports(source, {7001: DENIED})
        with daemon_set_stopped(east, "kube-system", "cilium", "k8s-app=cilium"):
            change({"ingress": [{"fromEntities": ["all"]}]})
            for _ in range(2):
                expect_ports(source, {7001: DENIED})
        expect_ports(source, {7001: ALLOWED})
