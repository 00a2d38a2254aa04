"""Cilium's namespace, if pods of several namespaces have the label of its agents."""

from unittest.mock import Mock

import pytest

from meshproof.kube.absence import ObservedCluster
from meshproof.probes.runtime.cni_api import cilium_namespace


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
