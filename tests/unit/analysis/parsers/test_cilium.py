"""Counting kvstore entries by owning cluster."""

import base64
import json

import pytest

from meshproof.analysis.parsers.cilium import CiliumParseError, KvstoreEntries, count_kvstore_entries

EAST, WEST = "crdb-cilium-eastus", "crdb-cilium-westus"
LABELS = f"k8s:app=demo;k8s:io.cilium.k8s.policy.cluster={EAST};k8s:io.kubernetes.pod.namespace=default;"
ENTRIES = {
    "cilium/.heartbeat": "2026-11-22T09:45:00Z",
    f"cilium/cluster-config/{EAST}": json.dumps({"id": 1, "capabilities": {}}),
    f"cilium/cluster-config/{WEST}": json.dumps({"id": 2, "capabilities": {"cached": True}}),
    f"cilium/synced/{EAST}/cilium/state/nodes/v1": "2026-11-22T09:45:00Z",
    f"cilium/state/nodes/v1/{EAST}/crdb-eastus-node1": json.dumps({"Name": "crdb-eastus-node1", "Cluster": EAST}),
    f"cilium/state/services/v1/{EAST}/default/echo": json.dumps({"cluster": EAST}),
    "cilium/state/ip/v1/default/10.10.0.17": json.dumps({"IP": "10.10.0.17", "ID": 65536 + 700}),
    "cilium/state/ip/v1/default/10.11.0.17": json.dumps({"IP": "10.11.0.17", "ID": 2 * 65536 + 700}),
    "cilium/state/identities/v1/id/66236": LABELS,
    "cilium/state/identities/v1/id/131772": "k8s:app=demo;",
    f"cilium/cache/nodes/v1/{WEST}/crdb-westus-node1": "{}",
}
AS_JSON = json.dumps({key: {"Data": base64.b64encode(value.encode()).decode()} for key, value in ENTRIES.items()})
AS_TEXT = "\n".join(f"{key} => {value}" for key, value in ENTRIES.items())


@pytest.mark.parametrize("output", [AS_JSON, AS_TEXT])
def test_counts_entries_by_cluster(output):
    assert set(count_kvstore_entries(output)) == {
        KvstoreEntries("cluster-config", EAST, None, False, 1),
        KvstoreEntries("cluster-config", WEST, None, True, 1),
        KvstoreEntries("synced", EAST, None, False, 1),
        KvstoreEntries("nodes", EAST, None, False, 1),
        KvstoreEntries("services", EAST, None, False, 1),
        KvstoreEntries("ip", None, 1, False, 1),
        KvstoreEntries("ip", None, 2, False, 1),
        KvstoreEntries("identities", EAST, None, False, 1),
        KvstoreEntries("identities", None, 2, False, 1),
        KvstoreEntries("nodes", WEST, None, True, 1),
    }


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("cilium/state/ip/v1/default/10.10.0.18", {"IP": "10.10.0.18", "ID": 5}),  # reserved:init
        ("cilium/state/ip/v1/default/10.10.0.19", {"IP": "10.10.0.19"}),
        ("cilium/state/of-a-later-version/v1/something", {}),
    ],
)
def test_ignores_entries_without_cluster(key, value):
    """Such entries must not be attributed to cluster id 0 and reported as foreign."""
    assert (
        count_kvstore_entries(json.dumps({key: {"Data": base64.b64encode(json.dumps(value).encode()).decode()}})) == ()
    )


def test_counts_service_exports():
    output = json.dumps({f"cilium/state/serviceexports/v1/{EAST}/default/echo": {"Data": ""}})
    assert count_kvstore_entries(output) == (KvstoreEntries("serviceexports", EAST, None, False, 1),)


def test_identity_bits_with_511_clusters():
    output = json.dumps({"cilium/state/identities/v1/id/98404": {"Data": ""}})
    assert count_kvstore_entries(output, identity_bits=15) == (KvstoreEntries("identities", None, 3, False, 1),)


def test_empty_kvstore():
    assert count_kvstore_entries("{}") == ()


@pytest.mark.parametrize("output", ["", "Error: permission denied", '{"cilium/x": {"Data": "not base64"}}'])
def test_rejects_unrecognized_output(output):
    with pytest.raises(CiliumParseError):
        count_kvstore_entries(output)
