"""The observers for Calico components, federation and federated Services."""

from functools import partial
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from meshproof.kube.errors import ApiError
from meshproof.kube.view import ENDPOINT_SLICES
from meshproof.model.facts import AccessKind, CredentialKind, NetworkDevice
from meshproof.probes.observers.calico.components import observe_components, read_datapath, read_tigera_status
from meshproof.probes.observers.calico.federation import (
    observe_federation,
    parse_typha_log,
    read_remote,
    verify_api_certificate,
)
from meshproof.probes.observers.calico.services import BACKING_LABEL, FEDERATED, SELECTOR, observe_services
from meshproof.probes.observers.tls.certificates import self_signed_credential
from meshproof.probes.runtime.deploy import OWNED
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

EAST, OHIO = "us-east-1", "us-east-2"
EMPTY = ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", ())
CRD = "/apis/crd.projectcalico.org/v1"
APPS = "/apis/apps/v1/namespaces/calico-system"
NAME = f"calico-cluster-{OHIO}"
RESOURCE = f"RemoteClusterConfiguration({NAME})"
SYNCED = f"2026-11-22 09:00:00.000 [INFO][13] wrappedcallbacks.go 487: Sending in-sync update for {RESOURCE}"
FAILED = f"2026-11-22 09:01:00.000 [INFO][13] wrappedcallbacks.go 512: Sending connection failed update for {RESOURCE}"
UNUSABLE = (
    f"2026-11-22 09:02:00.000 [WARNING][13] wrappedcallbacks.go 300: Unable to get datastore config: no {RESOURCE}"
)


@pytest.mark.parametrize(
    ("log", "synced", "usable", "failures"),
    [
        ([SYNCED], True, True, 0),
        ([SYNCED, FAILED], False, True, 1),
        ([SYNCED, FAILED, FAILED, SYNCED], True, True, 2),
        ([UNUSABLE], False, False, 0),
    ],
)
def test_last_typha_event_wins(log, synced, usable, failures):
    state = parse_typha_log("\n".join([*log, "unrelated line"]))[NAME]
    assert (state.synced, state.usable, state.failures) == (synced, usable, failures)
    assert read_remote(EAST, OHIO, state).connected is synced


def node(name, address, *, control_plane=False):
    labels = {"node-role.kubernetes.io/control-plane": ""} if control_plane else {}
    addresses = [{"type": "InternalIP", "address": address}]
    return {"metadata": {"name": name, "labels": labels}, "status": {"addresses": addresses}}


def cluster_of(make_cluster, region, number, *, log="", remotes=(), nodes=(), blocks=()):
    typha = {"namespace": "calico-system", "name": "typha", "labels": {"k8s-app": "calico-typha"}}
    cluster = make_cluster(
        region,
        {
            "/apis": {"groups": []},
            "/api/v1/services": [],
            "/api/v1/nodes": [node(f"{region}-n1", f"10.{number}.1.10", control_plane=True), *nodes],
            "/api/v1/pods": [{"metadata": typha, "status": {"phase": "Running"}}] if log else [],
            f"{CRD}/remoteclusterconfigurations": [{"metadata": {"name": name}} for name in remotes],
            f"{CRD}/ipamblocks": [
                {"metadata": {}, "spec": {"affinity": f"host:{name}"}} for name in (f"{region}-n1", *blocks)
            ],
        },
    )
    cluster.text = lambda path, **_query: log
    cluster.allows = lambda verb, resource: verb in ("list", "watch")
    create = cluster.create

    def review(path, body):
        if not path.endswith("/subjectaccessreviews"):
            return create(path, body)
        attributes = body["spec"]["resourceAttributes"]
        return {"status": {"allowed": cluster.allows(attributes["verb"], attributes["resource"])}}

    cluster.create = review
    return cluster


@pytest.fixture
def federated(make_cluster):
    return (
        cluster_of(make_cluster, EAST, 0, log=SYNCED, remotes=[NAME]),
        cluster_of(make_cluster, OHIO, 1),
    )


def test_observes_connection_and_configuration(make_mesh, federated):
    facts = observe_federation(make_mesh(*federated), EMPTY)
    (remote,) = facts.remotes
    assert (remote.region, remote.remote, remote.connected, remote.synced) == (EAST, OHIO, True, True)
    (setting,) = facts.settings
    assert (setting.host, setting.port, setting.credentials) == ("10.1.1.10", 6443, ("ca", "token"))


def test_service_account_is_read_only(make_mesh, federated):
    facts = observe_federation(make_mesh(*federated), EMPTY)
    assert {(t.region, t.credential, t.access): t.allowed for t in facts.trials} == {
        (OHIO, CredentialKind.REMOTE, AccessKind.READ): True,
        (OHIO, CredentialKind.REMOTE, AccessKind.WRITE): False,
    }


def test_reports_write_permission(make_cluster, make_mesh):
    east = cluster_of(make_cluster, EAST, 0, log=SYNCED, remotes=[NAME])
    ohio = cluster_of(make_cluster, OHIO, 1, log="-", remotes=["other"])
    ohio.allows = lambda verb, resource: verb == "delete" and resource == "ippools"
    facts = observe_federation(make_mesh(east, ohio), EMPTY)
    (write,) = (t for t in facts.trials if t.access is AccessKind.WRITE)
    assert write.allowed
    assert "delete ippools" in write.detail


def test_unlogged_connection_is_gap(make_cluster, make_mesh):
    silent = cluster_of(make_cluster, EAST, 0, log="unrelated line", remotes=[NAME])
    facts = observe_federation(make_mesh(silent, cluster_of(make_cluster, OHIO, 1)), EMPTY)
    assert not facts.remotes
    assert any(NAME in gap.subject for gap in facts.gaps)


def test_disconnected_without_typha(make_cluster, make_mesh):
    facts = observe_federation(make_mesh(cluster_of(make_cluster, EAST, 0, remotes=[NAME])), EMPTY)
    (remote,) = facts.remotes
    assert not remote.connected
    assert "no Typha" in remote.message


def test_open_source_calico_has_no_federation(make_cluster, make_mesh):
    plain = cluster_of(make_cluster, EAST, 0)
    del plain.collections[f"{CRD}/remoteclusterconfigurations"]
    facts = observe_federation(make_mesh(plain), EMPTY)
    assert (facts.remotes, facts.settings, facts.trials) == ((), (), ())


def test_counts_foreign_nodes_and_blocks(make_cluster, make_mesh):
    stray = f"{OHIO}-n1"
    mixed = cluster_of(make_cluster, EAST, 0, nodes=[node("copy", "10.1.1.10")], blocks=[stray, "left-the-cluster"])
    facts = observe_federation(make_mesh(mixed, cluster_of(make_cluster, OHIO, 1)), EMPTY)
    counts = {(c.owner, c.kind): c.entries for c in facts.contents if c.region == EAST}
    assert counts == {(EAST, "nodes"): 1, (OHIO, "nodes"): 1, (EAST, "blocks"): 2, (OHIO, "blocks"): 1}


def test_certificate_error_in_typha_log_fails_verification():
    pem = self_signed_credential("10.1.1.10").certificate
    handshake = {"outcome": "open", "certificate": "".join(pem.splitlines()[1:-1]), "chain": []}
    verify = partial(verify_api_certificate, OHIO, EAST, IPv4Address("10.1.1.10"), handshake, pem)
    assert verify(None).verified is True
    rejected = verify(SimpleNamespace(message="x509: certificate signed by unknown authority"))
    assert (rejected.verified, rejected.problem) == (False, "x509: certificate signed by unknown authority")


def test_missing_certificate_is_unverified():
    certificate = verify_api_certificate(OHIO, EAST, IPv4Address("10.1.1.10"), {"outcome": "dropped"}, "", None)
    assert certificate.verified is None
    assert "dropped" in certificate.problem


@pytest.mark.parametrize(
    ("states", "healthy"),
    [
        ({"Available": "True", "Degraded": "False", "Progressing": "False"}, True),
        ({"Available": "True", "Degraded": "True"}, False),
        ({"Available": "True", "Progressing": "True"}, False),
        ({"Available": "False"}, False),
        ({}, None),
    ],
)
def test_tigera_status_health(states, healthy):
    conditions = [{"type": kind, "status": status} for kind, status in states.items()]
    item = {"metadata": {"name": "calico"}, "status": {"conditions": conditions}}
    assert read_tigera_status(EAST, item).healthy is healthy


def test_reads_workloads(make_cluster, make_mesh):
    image = "quay.io/calico/node:v3.24.5@sha256:0123"
    template = {"spec": {"containers": [{"name": "calico-node", "image": image}]}}
    daemon_set = {
        "metadata": {"name": "calico-node"},
        "spec": {"template": template},
        "status": {"desiredNumberScheduled": 3, "numberReady": 2},
    }
    cluster = make_cluster(
        EAST,
        {
            "/apis": {"groups": []},
            "/api/v1/pods": [],
            "/apis/operator.tigera.io/v1/tigerastatuses": [],
            f"{APPS}/daemonsets/calico-node": daemon_set,
            f"{CRD}/ippools": [],
        },
    )
    (component,) = observe_components(make_mesh(cluster), EMPTY).components
    assert (component.name, component.desired, component.ready, component.version) == ("calico-node", 3, 2, "v3.24.5")


def test_forbidden_request_is_gap(make_cluster, make_mesh):
    refused = ApiError(EAST, "GET /apis/operator.tigera.io/v1/tigerastatuses", 403, "forbidden")
    cluster = make_cluster(EAST, {"/apis/operator.tigera.io/v1/tigerastatuses": refused})
    facts = observe_components(make_mesh(cluster), EMPTY)
    assert not facts.components
    assert any("403" in gap.error or "forbidden" in gap.error for gap in facts.gaps)


def test_datapath_from_tunnel_interface():
    links = [
        NetworkDevice(EAST, "n", "eth0", "", 1500, up=True),
        NetworkDevice(EAST, "n", "vxlan.calico", "vxlan", 1450, up=True, vni=4096, port=4789),
        NetworkDevice(EAST, "n", "flannel.1", "vxlan", 1450, up=True, vni=1, port=8472),
    ]
    facts = read_datapath(EAST, "n", links, [])
    assert (facts.routing, facts.encapsulation, facts.port, facts.vni) == ("tunnel", "vxlan", 4789, 4096)
    assert facts.foreign_devices == ("flannel.1",)
    assert read_datapath(EAST, "n", links[:1], None).routing == "native"


def test_attributes_backends_to_clusters(make_cluster, make_mesh):
    def pod(address):
        return {"metadata": {"namespace": "app", "name": address}, "status": {"phase": "Running", "podIP": address}}

    selector = {"federation.tigera.io/serviceSelector": "run == 'front'"}
    labels = {"kubernetes.io/service-name": "front"}
    endpoints = [{"addresses": [address]} for address in ("10.10.0.7", "10.11.0.7", "10.11.0.99")]
    endpoints.append({"addresses": ["10.11.0.8"], "conditions": {"ready": False}})
    services = [
        {"metadata": {"namespace": "kube-system", "name": "front", "annotations": selector}},
        {"metadata": {"namespace": "kube-system", "name": "other"}},
    ]
    east = make_cluster(
        EAST,
        {
            "/api/v1/services": services,
            "/api/v1/pods": [pod("10.10.0.7")],
            "/apis/discovery.k8s.io/v1/endpointslices": [
                {"metadata": {"namespace": "kube-system", "name": "front-1", "labels": labels}, "endpoints": endpoints}
            ],
        },
    )
    ohio = make_cluster(OHIO, {"/api/v1/services": [], "/api/v1/pods": [pod("10.11.0.7"), pod("10.11.0.8")]})
    (service,), gaps = observe_services(make_mesh(east, ohio))
    assert not gaps
    assert (service.region, service.namespace, service.name) == (EAST, "kube-system", "front")
    assert service.backends == (("", 1), (EAST, 1), (OHIO, 1))


def test_federated_test_service(make_cluster):
    metadata = {"name": "global", "namespace": "meshproof", "labels": {OWNED: "true"}, "annotations": {}}
    federated, local = FEDERATED.objects({"metadata": metadata, "spec": {"selector": {"a": "b"}, "ports": []}})
    assert federated["metadata"]["annotations"] == {SELECTOR: f"{BACKING_LABEL} == 'global'"}
    assert (federated["spec"], local["spec"]["selector"]) == ({"ports": []}, {"a": "b"})
    assert (BACKING_LABEL in federated["metadata"]["labels"], local["metadata"]["labels"][BACKING_LABEL]) == (
        False,
        "global",
    )

    slice_metadata = {"namespace": "meshproof", "labels": {"kubernetes.io/service-name": "global"}}
    endpoints = [{"addresses": ["10.10.0.7"]}, {"addresses": ["10.11.0.7"], "conditions": {"ready": False}}]
    slices = [
        {"metadata": {**slice_metadata, "namespace": namespace}, "endpoints": endpoints}
        for namespace in ("meshproof", "app")
    ]
    cluster = make_cluster(EAST, {ENDPOINT_SLICES: slices[:1]})
    pod = ProbePod(EAST, "e1", "meshproof", "probe", on_host=False)
    assert FEDERATED.backends(cluster, pod, federated) == {IPv4Address("10.10.0.7")}
    cluster.collections[ENDPOINT_SLICES] = slices[1:]
    assert not FEDERATED.backends(cluster, pod, federated), "same name in another namespace"


def test_all_typhas_must_report_sync(make_mesh, federated):
    east, _ = federated
    pods = east.collections["/api/v1/pods"]
    pods.append({**pods[0], "metadata": {**pods[0]["metadata"], "name": "silent"}})
    east.text = lambda path, **_query: "" if "/silent/" in path else SYNCED
    facts = observe_federation(make_mesh(*federated), EMPTY)
    assert not facts.remotes
    assert any(NAME in gap.subject for gap in facts.gaps)
    assert [setting.credentials for setting in facts.settings] == [None]


def test_unreadable_remote_cluster_is_gap(make_mesh, federated):
    federated[1].collections["/api/v1/nodes"] = ApiError(OHIO, "GET /api/v1/nodes", 0, "timed out")
    facts = observe_federation(make_mesh(*federated), EMPTY)
    assert [gap.region for gap in facts.gaps if "settings" in gap.parts] == [EAST]
