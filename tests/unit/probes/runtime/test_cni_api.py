"""Find Cilium's namespace, and read Calico's objects without its API server."""

from unittest.mock import Mock

import pytest

from meshproof.kube.absence import ObservedCluster
from meshproof.kube.errors import ApiError
from meshproof.probes.runtime.cni_api import SERVED_GROUP, STORED_GROUP, calico_objects, cilium_namespace


@pytest.mark.parametrize(
    ("planned", "on_host_network", "expected"),
    [
        ("cilium", ["apps", "cilium", "kube-system"], "cilium"),
        (None, ["apps", "kube-system"], "kube-system"),
        (None, ["cilium"], "cilium"),
        ("absent", ["cilium"], "cilium"),
        (None, [], "kube-system"),
    ],
)
def test_planned_namespace_is_preferred(planned, on_host_network, expected):
    cluster = Mock(ObservedCluster, plan=Mock(cni_settings=Mock(namespace=planned)))
    pods = [{"metadata": {"namespace": name}, "spec": {"hostNetwork": True}} for name in on_host_network]
    cluster.items.return_value = [*pods, {"metadata": {"namespace": "a-tenant"}, "spec": {}}]
    assert cilium_namespace(cluster) == expected


@pytest.mark.parametrize(("group", "errors"), [(STORED_GROUP, []), (SERVED_GROUP, [ApiError("east", "GET", 503, "")])])
def test_custom_resources_have_the_labels_that_calico_stored(group, errors):
    annotations = {"projectcalico.org/metadata": '{"labels": {"app": "new"}}'}
    item = {"metadata": {"name": "set", "labels": {"app": "old", "team": "db"}, "annotations": annotations}}
    [read] = calico_objects(Mock(items=Mock(side_effect=[*errors, [item]])), group, "globalnetworksets")
    assert read["metadata"]["labels"] == {"app": "new", "team": "db"}
