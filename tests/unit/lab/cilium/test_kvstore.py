"""Test Cluster Mesh kvstore encoding, the remote cache, identities and etcd configuration files."""

import json
from ipaddress import IPv4Address
from pathlib import PurePosixPath

import pytest

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.connection import EtcdRequestError
from meshproof.lab.cilium.endpoints import ClusterInfo, identity_labels
from meshproof.lab.cilium.etcd import KeyEvent, KeyValue, RangeResult, prefix_end
from meshproof.lab.cilium.remote import ClusterIds, RemoteCache
from meshproof.lab.cilium.settings import EtcdSettings, SettingsError, read_settings
from meshproof.lab.cilium.state import Backend, NodeSource
from tests.unit.lab.cilium.sample_state import WEST, node


def test_prefix_end_increments_last_byte():
    assert prefix_end("cilium/state/") == b"cilium/state0"


def test_node_uses_cilium_encoding():
    entry = node(WEST, 2, 1, NodeSource.CLUSTERMESH)
    assert keys.node_key(entry) == "cilium/state/nodes/v1/crdb-cilium-westus/crdb-westus-node1"
    encoded = json.loads(keys.node_value(entry))
    assert encoded["IPv4AllocCIDR"] == {"IP": "10.11.0.0", "Mask": "////AA=="}
    assert keys.read_node(keys.node_value(entry)) == entry


def test_endpoint_service_and_config_round_trip():
    endpoint = keys.StoredEndpoint(IPv4Address("10.11.0.3"), IPv4Address("10.2.1.4"), 131198, "default", "demo")
    assert keys.read_endpoint(keys.endpoint_value(endpoint)) == endpoint
    address = IPv4Address("10.11.0.3")
    backends = (Backend(address, 8080, WEST), Backend(address, 9153, WEST, "metrics", "UDP"))
    service = keys.StoredService(WEST, 2, "default", "echo", backends, shared=True)
    assert keys.read_service(keys.service_value(service)) == service
    config = keys.StoredConfig(2, synced_canaries=True)
    assert keys.read_config(keys.config_value(config)) == config


def test_identity_encoding():
    assert keys.identity_value(("k8s:b=2", "k8s:a=1")) == b"k8s:a=1;k8s:b=2;"
    assert keys.read_identity(b"k8s:a=1;k8s:b=2;") == ("k8s:a=1", "k8s:b=2")


def row(key: str, value: bytes) -> KeyValue:
    return KeyValue(key, value, revision=1)


def test_full_list_replaces_cache():
    first, second = node(WEST, 2, 1, NodeSource.CLUSTERMESH), node(WEST, 2, 2, NodeSource.CLUSTERMESH)
    cache = RemoteCache()
    cache.replace(RangeResult((row(keys.node_key(first), keys.node_value(first)),), 1, 1))
    cache.replace(RangeResult((row(keys.node_key(second), keys.node_value(second)),), 2, 1))
    assert list(cache.nodes.values()) == [second]
    cache.apply_events([KeyEvent(keys.node_key(second), None)])
    assert not cache.nodes


def test_cache_skips_malformed_value():
    valid = node(WEST, 2, 1, NodeSource.CLUSTERMESH)
    cache = RemoteCache()
    cache.apply_events([KeyEvent(f"{keys.NODES}/x/y", b"{}"), KeyEvent(keys.node_key(valid), keys.node_value(valid))])
    assert list(cache.nodes.values()) == [valid]


def test_rejects_duplicate_cluster_id():
    ids = ClusterIds("east", 1)
    ids.accept("west", keys.StoredConfig(2, True))
    ids.accept("west", keys.StoredConfig(2, True))
    with pytest.raises(EtcdRequestError, match="cluster id 1 with the local cluster east"):
        ids.accept("north", keys.StoredConfig(1, True))
    with pytest.raises(EtcdRequestError, match="cluster id 2 with west"):
        ids.accept("north", keys.StoredConfig(2, True))
    ids.release("west")
    ids.accept("north", keys.StoredConfig(2, True))


def pod(**labels: str) -> dict:
    return {"metadata": {"name": "db-0", "namespace": "db", "labels": labels}, "spec": {}}


def test_replicas_share_an_identity():
    namespace = {"metadata": {"labels": {"kubernetes.io/metadata.name": "db"}}}
    first, second = (
        pod(app="db", **{"statefulset.kubernetes.io/pod-name": f"db-{k}", "pod-template-hash": f"{k}"}) for k in (0, 1)
    )
    labels = identity_labels(first, namespace, "east")
    assert labels == identity_labels(second, namespace, "east")
    assert labels == (
        "k8s:app=db",
        "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name=db",
        "k8s:io.cilium.k8s.policy.cluster=east",
        "k8s:io.cilium.k8s.policy.serviceaccount=default",
        "k8s:io.kubernetes.pod.namespace=db",
    )


@pytest.mark.parametrize(("settings", "bits"), [({}, 16), ({"max-connected-clusters": "511"}, 15)])
def test_identities_embed_cluster_id(settings, bits):
    cluster = ClusterInfo.from_settings({"cluster-name": "west", "cluster-id": "2", **settings})
    numbers = {cluster.identity(("k8s:app=x",), attempt) for attempt in range(1000)}
    assert len(numbers) == 1000
    assert {number >> bits for number in numbers} == {2}


def test_etcd_config_round_trip():
    settings = EtcdSettings(("https://west.mesh.cilium.io:32380",), PurePosixPath("/a/ca.crt"), None, None)
    assert read_settings(settings.to_yaml()) == settings


@pytest.mark.parametrize("text", ["", "endpoints: []\n", "endpoints:\n- west.mesh.cilium.io\n"])
def test_rejects_config_without_valid_endpoint(text):
    with pytest.raises(SettingsError):
        read_settings(text)
