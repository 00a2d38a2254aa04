"""Test the conversion of the database's Kubernetes objects to facts."""

from dataclasses import replace

import pytest

from meshproof.kube.errors import ApiError
from meshproof.model.facts import (
    DatabasePod,
    DisruptionBudget,
    NodeCapacity,
    StatefulSet,
)
from meshproof.model.plan import DatabasePlan
from meshproof.model.quantity import pod_requests
from meshproof.probes.observers.formation.workloads import (
    observe_database_workloads,
    read_budgets,
    read_node_capacities,
    read_pods,
    read_stateful_sets,
)
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.suites.formation.test_pods import allowed_disruptions

A, B = "us-east-1", "us-east-2"
GIB = 1 << 30
PLAN = DatabasePlan(replicas=2)


def pod(name, labels=None, *, node="n1", namespace=A, phase="Running", requests=None, restarts=0):
    resources = {"requests": requests} if requests else {}
    return {
        "metadata": {
            "name": name,
            "namespace": namespace,
            "uid": f"uid-{name}",
            "labels": labels or {"app": "cockroachdb"},
        },
        "spec": {
            "nodeName": node,
            "containers": [
                {"name": "sidecar", "image": "proxy:1"},
                {"name": "cockroachdb", "image": "cockroachdb/cockroach:v23.2.5", "resources": resources},
            ],
        },
        "status": {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": "True" if phase == "Running" else "False"}],
            "containerStatuses": [
                {"name": "sidecar", "restartCount": 9, "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}},
                {
                    "name": "cockroachdb",
                    "restartCount": restarts,
                    "state": {"running": {"startedAt": "2026-11-22T09:00:00Z"}},
                },
            ],
        },
    }


def stateful_set(name="cockroachdb", **template):
    return {
        "metadata": {"name": name, "namespace": A},
        "spec": {
            "replicas": 2,
            "serviceName": name,
            "template": {
                "spec": {
                    "containers": [
                        {"name": name, "image": "img:v1", "command": ["/bin/bash", "-ecx"], "args": ["exec start"]}
                    ],
                    **template,
                }
            },
            "volumeClaimTemplates": [
                {"metadata": {"name": "datadir"}, "spec": {"resources": {"requests": {"storage": "50Gi"}}}}
            ],
        },
        "status": {"readyReplicas": 1},
    }


def node(name, cpu="4", memory="16Gi", labels=None, taints=(), **spec):
    return {
        "metadata": {"name": name, "labels": labels or {}},
        "spec": {"taints": list(taints), **spec},
        "status": {"allocatable": {"cpu": cpu, "memory": memory}},
    }


@pytest.fixture
def cluster(make_cluster):
    """A factory of fake clusters in region A, with objects by collection."""

    def make(**collections):
        paths = {
            "stateful_sets": f"/apis/apps/v1/namespaces/{A}/statefulsets",
            "own_pods": f"/api/v1/namespaces/{A}/pods",
            "pods": "/api/v1/pods",
            "nodes": "/api/v1/nodes",
            "claims": f"/api/v1/namespaces/{A}/persistentvolumeclaims",
            "classes": "/apis/storage.k8s.io/v1/storageclasses",
            "budgets": f"/apis/policy/v1/namespaces/{A}/poddisruptionbudgets",
            "bindings": f"/apis/rbac.authorization.k8s.io/v1/namespaces/{A}/rolebindings",
            "cluster_bindings": "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
        }
        return make_cluster(
            A, {paths[name]: items for name, items in ({"pods": [], "own_pods": []} | collections).items()}
        )

    return make


def test_reads_stateful_set(cluster):
    facts = read_stateful_sets(cluster(stateful_sets=[stateful_set(), stateful_set("other")]), PLAN)
    assert facts.stateful_sets == (
        StatefulSet(
            A,
            A,
            "cockroachdb",
            replicas=2,
            ready=1,
            image="img:v1",
            command=("/bin/bash", "-ecx", "exec start"),
            service="cockroachdb",
            grace=30.0,
            pod_management="OrderedReady",
            spreads_pods=False,
        ),
    )


def test_reads_member_pods(cluster):
    listed = [pod("cockroachdb-10"), pod("cockroachdb-2", restarts=3, requests={"cpu": "500m", "memory": "1Gi"})]
    result = read_pods(cluster(own_pods=[*listed, pod("cockroachdb-client"), pod("database-store-0")]), PLAN)
    assert [item.name for item in result] == ["cockroachdb-2", "cockroachdb-10"]
    assert result[0] == DatabasePod(
        A,
        A,
        "cockroachdb-2",
        "uid-cockroachdb-2",
        "n1",
        "Running",
        ready=True,
        restarts=3,
        image="cockroachdb/cockroach:v23.2.5",
        started="2026-11-22T09:00:00Z",
        cpu=500,
        memory=GIB,
    )


def test_reads_pending_pod(cluster):
    waiting = pod("cockroachdb-0", phase="Pending", node=None)
    waiting["status"].pop("containerStatuses")
    (result,) = read_pods(cluster(own_pods=[waiting]), PLAN)
    assert (result.node, result.ready, result.started, result.restarts, result.cpu) == ("", False, "", 0, None)


def test_reads_capacity_of_eligible_nodes(cluster):
    member = pod("cockroachdb-0", requests={"cpu": "3"})
    member["spec"] |= {"tolerations": [{"key": "dedicated", "value": "db"}], "nodeSelector": {"disk": "ssd"}}
    init = pod("web-0", requests={"cpu": "250m"}, namespace="default")
    init["spec"]["initContainers"] = [{"name": "init", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]
    completed = pod("job", requests={"cpu": "2"}, namespace="default", phase="Succeeded")
    limited = pod("web-1", namespace="default")
    limited["spec"]["containers"][0]["resources"] = {"limits": {"cpu": "100m"}}
    ssd = {"disk": "ssd"}
    nodes = [
        node("n1", labels=ssd, taints=[{"key": "dedicated", "value": "db", "effect": "NoSchedule"}]),
        node("n2", labels=ssd, taints=[{"key": "soft", "effect": "PreferNoSchedule"}]),
        node("slow"),
        node("cordoned", labels=ssd, unschedulable=True),
        node("another", labels=ssd, taints=[{"key": "dedicated", "value": "web", "effect": "NoExecute"}]),
    ]
    capacities = read_node_capacities(cluster(pods=[member, init, completed, limited], nodes=nodes), PLAN)
    assert capacities == (NodeCapacity(A, "n1", 4000, 16 * GIB, 1100, GIB), NodeCapacity(A, "n2", 4000, 16 * GIB))


@pytest.mark.parametrize(
    ("selector", "covers"),
    [
        ({"matchLabels": {"app": "cockroachdb"}}, ("cockroachdb-0", "cockroachdb-1")),
        ({"matchLabels": {"app": "cockroachdb", "tier": "x"}}, ("cockroachdb-1",)),
        ({}, ("cockroachdb-0", "cockroachdb-1")),
        (None, ()),
        ({"matchExpressions": [{"key": "tier", "operator": "In", "values": ["x", "y"]}]}, ("cockroachdb-1",)),
        ({"matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["x"]}]}, ("cockroachdb-0",)),
        ({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}, ("cockroachdb-1",)),
        ({"matchExpressions": [{"key": "tier", "operator": "DoesNotExist"}]}, ("cockroachdb-0",)),
    ],
)
def test_budget_selector(cluster, selector, covers):
    spec = {"maxUnavailable": 1} | ({} if selector is None else {"selector": selector})
    budget = {"metadata": {"name": "b", "namespace": A}, "spec": spec}
    pods = [pod("cockroachdb-0"), pod("cockroachdb-1", {"app": "cockroachdb", "tier": "x"}), pod("client")]
    facts = read_budgets(cluster(budgets=[budget], own_pods=pods), PLAN)
    assert [replace(budget, others=(), unmanaged=0) for budget in facts.budgets] == [
        DisruptionBudget(A, A, "b", "1", "", covers)
    ]


def test_forbidden_kind_is_a_separate_gap(make_cluster, make_mesh):
    forbidden = ApiError(A, "GET", 403, "forbidden")
    paths = {
        f"/apis/apps/v1/namespaces/{A}/statefulsets": [stateful_set()],
        f"/api/v1/namespaces/{A}/pods": [pod("cockroachdb-0")],
        f"/apis/policy/v1/namespaces/{A}/poddisruptionbudgets": forbidden,
        "/api/v1/pods": [],
        "/api/v1/nodes": [],
        f"/api/v1/namespaces/{A}/services": [],
    }
    cluster = make_cluster(A, paths)
    facts = observe_database_workloads(make_mesh(cluster), ProbeSet("run", "meshproof", "2026-11-22T10:00:00Z", ()))
    assert [gap.parts for gap in facts.gaps] == [("budgets",)]
    assert len(facts.stateful_sets) == len(facts.pods) == 1


def test_requests_include_sidecars_and_overhead():
    web = pod("web", requests={"cpu": "1"})
    sidecar = {"restartPolicy": "Always", "resources": {"requests": {"cpu": "200m"}}}
    web["spec"] |= {"initContainers": [sidecar], "overhead": {"cpu": "30m"}}
    assert pod_requests(web) == {"cpu": 1230}


def replica(name):
    owned = pod(name)
    owned["metadata"]["ownerReferences"] = [
        {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "controller": True}
    ]
    return owned


@pytest.mark.parametrize(
    ("limit", "others", "status", "allowed"),
    [
        ({"maxUnavailable": 1}, [], {}, 1),
        ({"maxUnavailable": 1}, [replica("web-a"), replica("web-b")], {}, 1),
        ({"maxUnavailable": 1}, [pod("client")], {}, 2),
        ({"maxUnavailable": 1}, [pod("init", phase="Succeeded")], {}, 1),
        ({"maxUnavailable": "33%"}, [replica("web-a")], {}, 2),
        ({"minAvailable": 2}, [replica("web-a"), replica("web-b")], {}, 3),
        ({"minAvailable": "66%"}, [pod("client")], {}, 2),
        ({"minAvailable": 5}, [], {}, 0),
        ({}, [], {}, 0),
        ({"maxUnavailable": 1}, [], {"observedGeneration": 2, "disruptionsAllowed": 2}, 2),
        ({"maxUnavailable": 1}, [], {"observedGeneration": 1, "disruptionsAllowed": 2}, 1),
    ],
)
def test_a_budget_counts_every_pod_that_it_selects(cluster, limit, others, status, allowed):
    budget = {"metadata": {"name": "b", "namespace": A, "generation": 2}, "spec": {"selector": {}, **limit}}
    pods = [*(pod(f"cockroachdb-{n}") for n in range(3)), *others]
    (fact,) = read_budgets(cluster(budgets=[budget | {"status": status}], own_pods=pods), PLAN).budgets
    assert allowed_disruptions(fact) == allowed
