"""What is behind a federated service: the endpoints of the services that its annotation chooses, port by port."""

from __future__ import annotations

import pytest

from lab.calico.federated_services import SELECTOR, federated_slices

TCP = {"name": "tcp", "port": 20257, "protocol": "TCP"}


def service(name, namespace="app", *, selector=None, **labels):
    """An ordinary service, or one that is federated by that selector."""
    metadata = {"name": name, "namespace": namespace, "uid": name, "labels": labels}
    if selector is None:
        return {"metadata": metadata, "spec": {"selector": {"app": name}, "ports": [TCP]}}
    return {"metadata": {**metadata, "annotations": {SELECTOR: selector}}, "spec": {"ports": [TCP]}}


def endpoint_slice(name, *addresses, namespace="app", ports=(TCP,)):
    """That of a service, with a pod for each address."""
    ready = {"ready": True}
    return {
        "metadata": {"name": f"{name}-1", "namespace": namespace, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [each], "conditions": ready, "nodeName": "node1"} for each in addresses],
        "ports": list(ports),
    }


FRONT = service("front", run="front")


def test_endpoints_are_taken_over_without_what_only_their_cluster_knows():
    federated = service("everywhere", selector="run == 'front'")
    (found,) = federated_slices(federated, "west", [FRONT], [endpoint_slice("front", "10.1.0.5", "10.1.0.6")])
    assert found["metadata"]["labels"]["kubernetes.io/service-name"] == "everywhere"
    assert found["metadata"]["ownerReferences"][0]["name"] == "everywhere"
    assert found["ports"] == [TCP]
    assert found["endpoints"] == [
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
    ids=["not chosen", "no selector", "another namespace", "federated itself", "another port", "no pods"],
)
def test_what_it_does_not_choose_is_not_behind_it(selector, services, slices):
    assert not list(federated_slices(service("everywhere", selector=selector), "west", services, slices))


def test_each_cluster_has_slices_of_its_own():
    federated, slices = service("everywhere", selector="all()"), [endpoint_slice("front", "10.1.0.5")]
    names = {
        found["metadata"]["name"]
        for cluster in ("east", "west")
        for found in federated_slices(federated, cluster, [FRONT], slices)
    }
    assert len(names) == 2
