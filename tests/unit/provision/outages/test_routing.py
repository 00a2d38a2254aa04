"""A routing outage restarts only Calico's route reflectors or Cilium's clustermesh-apiserver."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from meshproof.model.cni import Cni
from meshproof.model.fleet import Capability, OutageMode
from meshproof.model.plan import RouteReflectors
from meshproof.provision.outages import OutageError, OutageRequest, kubernetes, pods
from meshproof.provision.outages.guard import GuardedOutages
from meshproof.provision.provider import allow_disruption
from tests.guards import local_guard
from tests.topologies import vary

EAST = "us-east-1"
ORDER = OutageRequest(OutageMode.ROUTING, (EAST,))
CALICO, CILIUM = "k8s-app=calico-node", "k8s-app=clustermesh-apiserver"


class FakeApi:
    """Three nodes with one agent each; node-1 is the reflector. `deleted` lists the nodes of deleted pods."""

    region = EAST

    def __init__(self, selector, namespace, *, label_also_in=()):
        self.others = [{"metadata": {"namespace": namespace}, "spec": {}} for namespace in label_also_in]
        self.selector, self.namespace, self.deleted = selector, namespace, []
        self.labels = {"node-1": "route-reflector=true", "node-2": "", "node-3": ""}
        self.owners = [{"kind": "DaemonSet", "name": "calico-node", "controller": True}]
        self.daemon_set = {
            "metadata": {"generation": 2},
            "spec": {"updateStrategy": {"type": "OnDelete"}},
            "status": {"observedGeneration": 2, "desiredNumberScheduled": 3, "updatedNumberScheduled": 3},
        }

    def agent(self, node):
        metadata = {
            "name": f"agent-on-{node}",
            "namespace": self.namespace,
            "uid": node,
            "ownerReferences": self.owners,
        }
        return {"metadata": metadata, "spec": {"nodeName": node, "containers": [{"name": "agent"}]}}

    def get(self, path, **parameters):
        if path.endswith("/daemonsets/calico-node"):
            return self.daemon_set
        (selector,) = parameters.values()
        if path == "/api/v1/nodes":
            return {"items": [{"metadata": {"name": name}} for name, label in self.labels.items() if label == selector]}
        assert path in ("/api/v1/pods", f"/api/v1/namespaces/{self.namespace}/pods")
        items = list(map(self.agent, self.labels)) if selector == self.selector else []
        items += self.others if path == "/api/v1/pods" else []
        return {"items": items, "metadata": {"resourceVersion": "1"}}

    def delete(self, path, *, grace_seconds, **_):
        assert grace_seconds  # after a force deletion, the replacement would overlap with the old pod
        self.deleted.append(path.rpartition("-on-")[2])

    def watch(self, *_, **__):
        return iter([("DELETED", self.agent(name)) for name in self.deleted])


@pytest.fixture
def restart(fleet, connect):
    """Return a function that injects a routing outage and returns the affected nodes."""

    def restart(api, cni=Cni.CALICO_BGP, *, namespace=None, **region):
        for module in (kubernetes, pods):
            connect(module, api)
        regions = tuple(replace(planned, **region) for planned in fleet.plan.regions)
        plan = vary(fleet.plan, cni=cni, regions=regions)
        plan = replace(plan, cni_settings=replace(plan.cni_settings, namespace=namespace))
        capable = replace(
            fleet, plan=plan, capabilities=frozenset({Capability.DATABASE_PODS, Capability.CNI_DISRUPTION})
        )
        allowed = allow_disruption(capable, plan.name)
        outages = GuardedOutages(local_guard(allowed), kubernetes.KubernetesOutages(allowed).planners)
        outages.begin(ORDER)
        outages.heal()
        return api.deleted

    return restart


@pytest.mark.parametrize("namespace", ["calico-system", "kube-system"])
def test_restarts_only_reflectors(restart, namespace):
    api = FakeApi(CALICO, namespace)
    assert restart(api, route_reflectors=RouteReflectors("route-reflector=true")) == ["node-1"]


def test_selects_reflectors_by_name(restart):
    assert restart(FakeApi(CALICO, "calico-system"), route_reflectors=RouteReflectors(nodes=("node-2",))) == ["node-2"]


def test_restarts_all_clustermesh_apiservers(restart):
    assert restart(FakeApi(CILIUM, "kube-system"), Cni.CILIUM_CLUSTERMESH) == ["node-1", "node-2", "node-3"]


@pytest.mark.parametrize(
    ("actual", "others", "planned"),
    [("network", [], None), ("kube-system", ["a-team"], None), ("network", ["kube-system"], "network")],
)
def test_restarts_no_pod_that_only_has_the_same_label(restart, actual, others, planned):
    api = FakeApi(CILIUM, actual, label_also_in=others)
    assert len(restart(api, Cni.CILIUM_CLUSTERMESH, namespace=planned)) == 3


@pytest.mark.parametrize(("others", "planned"), [(["network"], None), ([EAST], None), ([], "network")])
def test_does_not_guess_the_namespace(restart, others, planned):
    api = FakeApi(CILIUM, "a-team", label_also_in=others)
    with pytest.raises(OutageError, match=r"(?s)cannot identify.*a-team"):
        restart(api, Cni.CILIUM_CLUSTERMESH, namespace=planned)
    assert api.deleted == []


def test_fails_without_control_plane_pods(restart):
    api = FakeApi(CILIUM, "kube-system")
    with pytest.raises(OutageError, match="no mesh control plane pods"):
        restart(api, Cni.CALICO_BGP)
    assert api.deleted == []


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda api: api.owners.clear(), "has no controller"),
        (lambda api: api.daemon_set["metadata"].update(deletionTimestamp="2026-01-01T00:00:00Z"), "has been deleted"),
        (lambda api: api.daemon_set["metadata"].update(generation=3), "another template"),
        (lambda api: api.daemon_set["status"].pop("updatedNumberScheduled"), "another template"),
    ],
)
def test_refuses_agents_that_might_not_return_as_they_were(restart, change, message):
    api = FakeApi(CALICO, "calico-system")
    change(api)
    with pytest.raises(OutageError, match=message):
        restart(api, route_reflectors=RouteReflectors(nodes=("node-2",)))
    assert api.deleted == []


def test_restarts_no_agent_if_no_reflector_is_named(restart):
    with pytest.raises(OutageError, match="no matching pod"):
        restart(FakeApi(CALICO, "calico-system"), route_reflectors=RouteReflectors(nodes=("gone",)))


@pytest.mark.parametrize(("nodes", "selector"), [((), ""), (("node-2",), "route-reflector=true")])
def test_neither_an_empty_selector_nor_one_beside_names_adds_a_node(nodes, selector):
    region = SimpleNamespace(route_reflector_nodes=nodes, route_reflector_selector=selector)
    api = SimpleNamespace(items=lambda *_, **__: [{"metadata": {"name": "node-1"}}])
    assert kubernetes._reflectors(api, region) == set(nodes)
