"""Test the selection of backing endpoints for federated services."""

import pytest

from meshproof.lab.calico.federation import SELECTOR, federated_slices

TCP = {"name": "tcp", "port": 20257, "protocol": "TCP"}


def service(name, namespace="app", *, selector=None, **labels):
    """Build a Service, which is federated if `selector` is given."""
    metadata = {"name": name, "namespace": namespace, "uid": name, "labels": labels}
    if selector is None:
        return {"metadata": metadata, "spec": {"selector": {"app": name}, "ports": [TCP]}}
    return {"metadata": {**metadata, "annotations": {SELECTOR: selector}}, "spec": {"ports": [TCP]}}


def endpoint_slice(name, *addresses, namespace="app", ports=(TCP,)):
    """Build a Service's EndpointSlice with one ready endpoint per address."""
    ready = {"ready": True}
    return {
        "metadata": {"name": f"{name}-1", "namespace": namespace, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [address], "conditions": ready, "nodeName": "node1"} for address in addresses],
        "ports": list(ports),
    }


FRONT = service("front", run="front")


def test_copies_endpoints_without_node_references():
    federated = service("everywhere", selector="run == 'front'")
    (copied,) = federated_slices(federated, "west", [FRONT], [endpoint_slice("front", "10.1.0.5", "10.1.0.6")])
    assert copied["metadata"]["labels"]["kubernetes.io/service-name"] == "everywhere"
    assert copied["metadata"]["ownerReferences"][0]["name"] == "everywhere"
    assert copied["ports"] == [TCP]
    assert copied["endpoints"] == [
        {"addresses": [address], "conditions": {"ready": True}} for address in ("10.1.0.5", "10.1.0.6")
    ]


@pytest.mark.parametrize(
    ("selector", "services", "slices"),
    [
        ("run == 'back'", [FRONT], [endpoint_slice("front", "10.1.0.5")]),
        ("run ==", [FRONT], [endpoint_slice("front", "10.1.0.5")]),
        ("all()", [service("front", "other")], [endpoint_slice("front", "10.1.0.5", namespace="other")]),
        ("all()", [service("front", selector="all()")], [endpoint_slice("front", "10.1.0.5")]),
        ("all()", [FRONT], [endpoint_slice("front", "10.1.0.5", ports=[{**TCP, "name": "http"}])]),
        ("all()", [FRONT], [endpoint_slice("front")]),
    ],
    ids=["not selected", "invalid selector", "another namespace", "federated itself", "another port", "no pods"],
)
def test_skips_unmatched_endpoints(selector, services, slices):
    assert not list(federated_slices(service("everywhere", selector=selector), "west", services, slices))


def test_slice_names_are_unique_per_cluster():
    federated, slices = service("everywhere", selector="all()"), [endpoint_slice("front", "10.1.0.5")]
    names = {
        copied["metadata"]["name"]
        for cluster in ("east", "west")
        for copied in federated_slices(federated, cluster, [FRONT], slices)
    }
    assert len(names) == 2
