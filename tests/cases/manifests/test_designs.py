"""Designs of public deployments that differ from the vendor's guides."""

from types import SimpleNamespace

import pytest

from meshproof.kube.join_list import list_join_config_maps
from meshproof.model.fleet import Capability
from meshproof.probes.observers.formation.discovery import discover_databases
from meshproof.probes.observers.observer import families
from meshproof.probes.runtime.permissions import DatabaseNames, RbacScope
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_manifest_cases import BASE, database, draft, fake_mesh

PEERS = ",".join(f"cockroachdb-{n}.cockroachdb.{region}" for region in ("east", "west", "north") for n in range(2))
SETTINGS, SECRET = {"configMapRef": {"name": "settings"}}, {"secretRef": {"name": "settings"}}


def design(flags, container=None, pod=None):
    command = ["sh", "-c", f"exec cockroach start {flags}"]
    containers = [{"name": "db", "image": "cockroachdb/cockroach:v25.2.0", "command": command} | (container or {})]
    objects = {
        "StatefulSet <ns>/cockroachdb": {"spec": {"template": merged({"spec": {"containers": containers}}, pod or {})}},
        "ConfigMap <ns>/settings": {"data": {"PEERS": PEERS, "few": "cockroachdb-0.cockroachdb.east"}},
    }
    return merged(BASE, {"objects": objects})


def variable(name="PEERS", source="settings", key="PEERS", kind="configMapKeyRef"):
    return {"name": name, "valueFrom": {kind: {"name": source, "key": key}}}


@pytest.mark.parametrize(
    ("container", "outcome", "granted"),
    [
        ({"env": [variable(), variable("LICENCE", "private")]}, "met", ["settings"]),
        ({"env": [variable("LIST"), {"name": "PEERS", "value": "$(LIST)"}]}, "met", ["settings"]),
        ({"env": [variable(key="few")]}, "violated", ["settings"]),
        ({"env": [variable(key="absent")]}, "inconclusive", ["settings"]),
        ({"env": [variable(source="absent")]}, "inconclusive", ["absent"]),
        ({"envFrom": [SECRET, SETTINGS]}, "met", ["settings"]),
        ({"envFrom": [SETTINGS, SECRET]}, "inconclusive", ["settings"]),
        ({"envFrom": [SETTINGS], "env": [variable(kind="secretKeyRef")]}, "inconclusive", []),
        ({"envFrom": [SETTINGS], "env": [{"name": "PEERS", "value": PEERS}]}, "met", []),
    ],
)
def test_join_list_in_a_config_map(container, outcome, granted):
    case = design("--join=$(PEERS)", container)
    assert database(case, "DB-FORM-007")[0] == outcome
    plan, _, (east, *_) = fake_mesh(case)
    fleet = SimpleNamespace(plan=plan, effective_capabilities=frozenset(Capability))
    scope = RbacScope(fleet, "east", "", DatabaseNames(config_maps=list_join_config_maps(east, plan.database)))
    assert [rule.name for rule in families()["workloads"].rbac(scope) if rule.resource == "configmaps"] == granted


def init(case):
    return draft(case | {"kind": "draft"}, "init")


@pytest.mark.parametrize(
    ("flags", "pod", "reason"),
    [
        ("--advertise-addr=n${HOSTNAME##*-}.<region>.db.example.com:26257", {}, "load balancers"),
        ("--advertise-host=198.51.100.7", {}, "load balancers"),
        ("--locality-advertise-addr=region=west@n.db.example.com", {}, "load balancers"),
        ("", {"spec": {"hostNetwork": True}}, "host network"),
        ("", {"spec": {"initContainers": [{"name": "linkerd-proxy"}]}}, "service mesh"),
        ("", {"metadata": {"annotations": {"ambient.istio.io/redirection": "enabled"}}}, "service mesh"),
    ],
)
def test_init_names_a_design_that_it_cannot_verify(flags, pod, reason):
    code, printed = init(design(flags, pod=pod))
    assert (code, printed.count("cannot verify this design")) == ("exit 11", 1)
    assert reason in printed
    assert "--requirement DB-FORM-014" in printed


@pytest.mark.parametrize("host", ["$(hostname -f)", "$POD.cockroachdb.<ns>", "$POD.cockroachdb.<ns>.svc.example.com"])
def test_init_accepts_the_names_of_pods(host):
    assert init(design(f"--advertise-host={host} --join=seed.db.example.com"))[0] == "exit 0"


def test_init_recognizes_a_computed_address_by_the_services():
    service = {"type": "LoadBalancer", "selector": {"app": "cockroachdb"}, "ports": [{"port": 26257}]}
    objects = {"StatefulSet <ns>/cockroachdb": {"spec": {"replicas": 1}}, "Service <ns>/own": {"spec": service}}
    case = design("--advertise-host=$(cat /address) --join=198.51.100.7")
    assert "load balancers" in init(merged(case, {"objects": objects}))[1]


@pytest.mark.parametrize(("host", "code"), [("$(NODE_IP)", "exit 11"), ("$(hostname -f)", "exit 0")])
def test_a_host_port_is_unsupported_only_if_peers_use_it(host, code):
    node_ip = {"name": "NODE_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}
    container = {"env": [node_ip], "ports": [{"name": "grpc", "containerPort": 26257, "hostPort": 26257}]}
    assert init(design(f"--advertise-host={host}", container))[0] == code


@pytest.mark.parametrize(("others", "code"), [({}, "exit 0"), ({"endpoints-type": "NodeExternalIP"}, "exit 11")])
def test_init_accepts_names_that_external_dns_points_at_pods(others, code):
    keys = {"hostname": "<region>.db.example.com"} | others
    annotations = {f"external-dns.alpha.kubernetes.io/{key}": value for key, value in keys.items()}
    service = {"Service <ns>/cockroachdb": {"metadata": {"annotations": annotations}}}
    assert init(merged(design("--advertise-host=$POD.<region>.db.example.com"), {"objects": service}))[0] == code


def test_replicas_are_those_of_the_stateful_set_while_its_first_pod_starts():
    _, _, (east, *_) = fake_mesh(BASE)
    east.objects = [manifest for manifest in east.objects if manifest["metadata"]["name"] not in east.database_pods[1:]]
    assert [plan.replicas for plan in discover_databases(east)] == [3]
