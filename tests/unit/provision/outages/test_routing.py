"""A region's routing control is started anew: only the agents that reflect routes, or Cilium's store."""

from dataclasses import replace

import pytest

from analysis.core.fleet import Capability, OutageMode
from analysis.core.plan import Cni
from provision.outages import OutageError, OutageOrder, kubernetes, pods, routing
from provision.outages.journaled import JournaledOutages
from provision.provider import allow_disruption

EAST = "us-east-1"
ORDER = OutageOrder(OutageMode.ROUTING, (EAST,))
CALICO, CILIUM = "k8s-app=calico-node", "k8s-app=clustermesh-apiserver"


class Api:
    """A cluster of three nodes with an agent on each, the first of them a reflector; `deleted` is which went."""

    region = EAST

    def __init__(self, selector, namespace):
        self.selector, self.namespace, self.deleted = selector, namespace, []
        self.labels = {"node-1": "route-reflector=true", "node-2": "", "node-3": ""}

    def agent(self, node):
        metadata = {"name": f"agent-on-{node}", "namespace": self.namespace, "uid": node}
        return {"metadata": metadata, "spec": {"nodeName": node, "containers": [{"name": "agent"}]}}

    def get(self, path, **parameters):
        (wanted,) = parameters.values()
        if path == "/api/v1/nodes":
            return {"items": [{"metadata": {"name": name}} for name, label in self.labels.items() if label == wanted]}
        assert path in ("/api/v1/pods", f"/api/v1/namespaces/{self.namespace}/pods")
        found = list(map(self.agent, self.labels)) if wanted == self.selector else []
        return {"items": found, "metadata": {"resourceVersion": "1"}}

    def delete(self, path, *, grace_seconds):
        assert grace_seconds  # by force, a successor would start beside it
        self.deleted.append(path.rpartition("-on-")[2])

    def watch(self, *_, **__):
        return iter([("DELETED", self.agent(name)) for name in self.deleted])


@pytest.fixture
def restart(fleet, connect):
    """Starts the routing control anew, in a mesh of that kind whose API is that double."""

    def restart(api, cni=Cni.CALICO_BGP, **region):
        for module in (kubernetes, pods, routing):
            connect(module, api)
        regions = tuple(replace(each, **region) for each in fleet.plan.regions)
        plan = replace(fleet.plan, cni=cni, regions=regions)
        capable = replace(fleet, plan=plan, capabilities=frozenset({Capability.DATABASE_PODS}))
        allowed = allow_disruption(capable, plan.name)
        outages = JournaledOutages(allowed, kubernetes.KubernetesOutages(allowed).courses)
        outages.begin(ORDER)
        outages.heal()
        return api.deleted

    return restart


@pytest.mark.parametrize("namespace", ["calico-system", "kube-system"])
def test_only_reflectors_are_started_anew(restart, namespace):
    api = Api(CALICO, namespace)
    assert restart(api, route_reflector_selector="route-reflector=true", route_reflector_nodes=()) == ["node-1"]


def test_reflectors_may_be_named(restart):
    assert restart(Api(CALICO, "calico-system"), route_reflector_nodes=("node-2",)) == ["node-2"]


def test_every_copy_of_the_store_is_started_anew(restart):
    assert restart(Api(CILIUM, "kube-system"), Cni.CILIUM_CLUSTERMESH) == ["node-1", "node-2", "node-3"]


def test_without_a_part_in_the_mesh_nothing_is_done(restart):
    api = Api(CILIUM, "kube-system")
    with pytest.raises(OutageError, match="no part in the mesh"):
        restart(api, Cni.CALICO_BGP)
    assert api.deleted == []
