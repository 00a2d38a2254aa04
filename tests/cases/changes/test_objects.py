"""What a run stores of the clusters, and which edits it then reports."""

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Network

import pytest

from meshproof.analysis.drift.objects import recent_changes
from meshproof.model.cni import Cni
from meshproof.model.fleet import Capability
from meshproof.model.tier import Tier
from meshproof.storage.serialization import to_json
from tests.cases.changes.mesh_api import CALICOCTL, COREDNS, COREFILE, DNS, POLICY, SERVER_BLOCK, Mesh, fleet_of

pytestmark = pytest.mark.slow

PORT_60 = {"spec": {"ports": [{"port": 53, "targetPort": 60}]}}
RESTART = {"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}}}}}
COMMON = {"coredns", "kube-dns", "kube-proxy", "cockroachdb", "budget", "members", "one"}
OWN = {
    Cni.CALICO_BGP: {"calico-node", "default", "local", "reflectors", "isolation"},
    Cni.CILIUM_CLUSTERMESH: {"cilium", "cilium-config", "isolation"},
    Cni.NATIVE: set(),
}


@pytest.fixture
def mesh():
    return Mesh()


@pytest.mark.parametrize("tier", [Tier.READ_ONLY, Tier.PROBES])
@pytest.mark.parametrize("cni", Cni)
def test_the_role_reads_all_objects(cni, tier):
    mesh = Mesh(cni, tier)
    api = mesh.passes()
    stored = {item.key.name for item in mesh.baseline.objects if item.key.kind != "Namespace"}
    assert (stored, mesh.baseline.unread, api.denied) == (COMMON | OWN[cni], (), [])
    assert (mesh.texts(), mesh.notes()) == ([], [])
    api.patch(DNS, PORT_60)
    assert mesh.texts() == [f"{DNS}, spec.ports[0].targetPort: 53 -> 60"]


@pytest.mark.parametrize("tier", [Tier.READ_ONLY, Tier.PROBES])
@pytest.mark.parametrize("cni", Cni)
def test_the_role_of_a_file_without_database_and_policy_suffices(cni, tier):
    fleet = fleet_of(cni, tier)
    capabilities = fleet.capabilities - {Capability.POLICY, Capability.DATABASE, Capability.DATABASE_PODS}
    mesh = Mesh(fleet=replace(fleet, capabilities=capabilities))
    for api in mesh.apis.values():
        api.groups |= {"cilium.io", "crd.projectcalico.org"}
    assert mesh.read().unread == ()


def test_the_role_of_0_3_0_compares_the_rest(mesh):
    for api in mesh.apis.values():
        assert all(rule.optional and rule.verb == "get" and rule.name for rule in api.roles.pop("observe-objects"))
    mesh.passes().patch(DNS, PORT_60)
    assert len(mesh.texts()) == 1
    assert any(note.startswith("ConfigMap kube-system/kube-proxy in us-east-1, ") for note in mesh.notes())
    assert all(": no permission; `meshproof rbac" in note for note in mesh.notes())


@pytest.mark.parametrize("status", [0, 403, 503])
@pytest.mark.parametrize(
    ("cni", "path"),
    [
        *((Cni.CALICO_BGP, path) for path in ("/services", "/ippools", "/coredns", "/globalnetworkpolicies", "/pods")),
        (Cni.CALICO_BGP, "/poddisruptionbudgets"),
        (Cni.CILIUM_CLUSTERMESH, "/v2/.*ciliumnetworkpolicies"),
    ],
)
def test_a_failed_request_is_not_compared_and_never_deleted(cni, path, status):
    mesh = Mesh(cni)
    mesh.passes().failures[path] = status
    assert (mesh.texts(), bool(mesh.notes())) == ([], True)
    mesh.passes().failures.clear()
    assert (mesh.texts(), bool(mesh.notes())) == ([], True)


@pytest.mark.parametrize("path", ["/pods", "/poddisruptionbudgets"])
def test_a_failed_list_hides_no_edit_of_another_kind(mesh, path):
    mesh.passes().patch(DNS, PORT_60)
    mesh.api.failures[path] = 503
    (text,) = mesh.texts()
    assert text.startswith(DNS)


@pytest.mark.parametrize(
    ("title", "patch", "field"),
    [
        (POLICY, {"selector": "app == 'crdb'"}, "selector: app == 'cockroachdb' -> app == 'crdb'"),
        ("NetworkPolicy us-east-1/members", {"podSelector": {"matchLabels": {"app": "x"}}}, "podSelector.matchLabels."),
        ("Service us-east-1/cockroachdb", {"selector": {"app": "x"}}, "selector.app: cockroachdb -> x"),
        (DNS, {"ports": [{"port": 35, "targetPort": 53}]}, "ports[0].port: 53 -> 35"),
        (DNS, {"ports": [{"port": 53, "targetPort": "53"}]}, 'ports[0].targetPort: 53 -> "53"'),
    ],
)
def test_an_object_is_followed_by_name(mesh, title, patch, field):
    mesh.passes().patch(title, {"spec": patch})
    (text,) = mesh.texts()
    assert text.startswith(f"{title}, spec.{field}")


def test_created_and_deleted_objects(mesh):
    api = mesh.passes()
    api.create("IPPool new", {"spec": {"cidr": "10.9.0.0/16"}})
    for title in (POLICY, COREFILE, "BGPPeer reflectors"):
        del api.objects[title]
    deleted = {f"{title} was deleted" for title in (POLICY, COREFILE, "BGPPeer reflectors")}
    assert set(mesh.texts()) == {"IPPool new was created", *deleted}


def test_both_of_calico_s_api_groups_serve_the_same_objects(mesh):
    mesh.passes().serve_calico_api()
    assert {item.api_version for item in mesh.read().objects} >= {"projectcalico.org/v3"}
    assert (mesh.texts(), mesh.notes()) == ([], [])
    mesh.passes().failures["/apis/projectcalico.org/"] = 503
    assert (mesh.texts(), mesh.notes()) == ([], [])


@pytest.mark.parametrize("manager", ["kubectl-edit", CALICOCTL])
def test_the_manager_is_known_in_either_api_group(mesh, manager):
    mesh.api.serve_calico_api()
    mesh.passes().patch("IPPool local", {"spec": {"nodeSelector": "has(rack)"}}, manager)
    assert [(change.edit.manager, change.is_manager_certain) for change in mesh.changes()] == [(manager, True)]


def test_another_cluster_is_not_compared(mesh):
    api = mesh.passes()
    api.create("Namespace kube-system", {})
    api.patch(DNS, PORT_60)
    assert (mesh.texts(), mesh.notes()) == ([], ["the objects of us-east-1: the baseline is of another cluster"])


def test_no_secret_is_stored(mesh):
    names = ("DB_PASSWORD", "AWS_CREDENTIALS", "api-token", "LICENSE")
    env = [{"name": name, "value": "hunter2"} for name in names]
    env += [{"name": "HASHED_PASSWORD", "value": "$2a$hunter2"}, {"name": "URL", "value": "pg://root:hunter2@db/x"}]
    container = {"name": "coredns", "env": env, "args": ["--password", "hunter2", "--api-key=hunter2"]}
    annotations = {"checksum/secret": "hunter2", "config-hash": "hunter2", "example.com/token": "hunter2"}
    template = {"metadata": {"annotations": annotations}, "spec": {"containers": [container]}}
    applied = {"kubectl.kubernetes.io/last-applied-configuration": json.dumps({"x": "hunter2"})}
    mesh.api.patch(COREDNS, {"metadata": {"annotations": applied}, "spec": {"template": template}})
    data = {
        "PGPASSWORD": "hunter2",
        "db-password": "hunter2",
        "Corefile": ".:53 {\n    route53 a.:Z1 {\n        aws_access_key AKIA hunter2\n    }\n}\n",
        "pod.yaml": "env:\n- name: API_TOKEN\n  value: hunter2\n",
        "quoted.yaml": 'env: [{name: API_TOKEN, value: hunter2}, {name: "x"}]',
        "a.json": json.dumps({"secret": "hunter2"}),
        "a.pem": "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n",
        "unclosed": "{'token': 'a",
        "closed": "b'}",
    }
    mesh.api.patch(COREFILE, {"data": data, "binaryData": {"keystore": "hunter2"}})
    stored = mesh.read()
    assert [line for line in to_json(stored).splitlines() if "hunter2" in line] == []
    (config,) = (item for item in stored.objects if str(item.key) == f"us-east-1: {COREFILE}")
    assert config.content["data"].keys() == data.keys()


def test_normal_operation_is_no_change(mesh):
    mesh.api.patch(COREFILE, {"data": {"ca": "-----BEGIN CERTIFICATE-----\na"}})
    api = mesh.passes()
    for number in range(20):
        api.run(f"Deployment shop/web-{number}", {"app": "web"})
        api.create(f"Service shop/web-{number}", {"spec": {"selector": {"app": "web"}, "ports": [{"port": 53}]}})
        api.create(f"NetworkPolicy shop/web-{number}", {"spec": {"podSelector": {}}})
    api.create("GlobalNetworkPolicy shop", {"spec": {"selector": "app == 'web'"}})
    api.create("Namespace blog", {})
    api.patch("Namespace kube-system", {"metadata": {"labels": {"cost-centre": "7"}}})
    api.patch(COREDNS, RESTART | {"metadata": {"annotations": {"deployment.kubernetes.io/revision": "2"}}})
    api.patch(COREDNS, {"spec": {"replicas": 5}}, "cluster-proportional-autoscaler", "scale")
    api.patch(COREDNS, {"status": {"readyReplicas": 0}}, "kube-controller-manager", "status")
    api.patch(COREFILE, {"data": {"ca": "-----BEGIN CERTIFICATE-----\nb"}})
    api.patch("Node one", {"metadata": {"labels": {"rack": "b"}, "annotations": {"csi": "x"}}, "spec": {"taints": []}})
    api.create("Node two", {})
    del mesh.apis["us-east-2"].objects["Node one"]
    assert (mesh.texts(), len(mesh.read().objects)) == ([], len(mesh.baseline.objects))


def test_a_label_that_a_peer_selects_by_is_a_change(mesh):
    mesh.passes().patch("Node one", {"metadata": {"labels": {"route-reflector": None}}})
    assert mesh.texts() == ["Node one, metadata.labels.route-reflector: true -> absent"]


def test_kubectl_scale_is_a_change_each_time(mesh):
    for replicas in (2, 3):
        api = mesh.passes()
        api.patch(COREDNS, {"spec": {"replicas": replicas}}, "kubectl", "scale")
        api.patch(COREDNS, RESTART, "kubectl-rollout")
        (change,) = mesh.changes()
        assert str(change.edit) == f"us-east-1: {COREDNS}, spec.replicas: {replicas - 1} -> {replicas}; by kubectl"


def allow(api, *cidrs, port=26257):
    rule = {"from": [{"ipBlock": {"cidr": cidr}} for cidr in cidrs] or None, "ports": [{"port": port}]}
    api.patch("NetworkPolicy us-east-1/members", {"spec": {"ingress": [{k: v for k, v in rule.items() if v}]}})


@pytest.mark.parametrize(
    ("cidrs", "port", "count"),
    [
        (("192.168.99.2/32", "192.168.99.3/32"), 26257, 0),
        (("192.168.99.2/32",), 22, 1),
        ((), 26257, 1),  # allows every source
        (("192.168.99.0/24",), 26257, 1),
        (("192.168.99.2/32", "203.0.113.1/32"), 26257, 1),
    ],
)
def test_synced_pod_addresses_are_no_change(mesh, cidrs, port, count):
    allow(mesh.api, "192.168.99.1/32")
    allow(mesh.passes(), *cidrs, port=port)
    assert sum(len(change.edit.fields) for change in mesh.changes()) == count


@pytest.mark.parametrize(("pod", "count"), [("us-east-1/cockroachdb-0", 0), ("kube-system/coredns-0", 1)])
def test_only_the_address_of_a_pod_with_a_role_is_synced(mesh, pod, count):
    allow(mesh.api, "192.168.99.1/32")
    allow(mesh.passes(), f"{mesh.api.objects[f'Pod {pod}']['status']['podIP']}/32")
    assert len(mesh.changes()) == count


def test_an_inserted_entry_is_one_field(mesh):
    rules = mesh.passes().objects[POLICY]["spec"]["ingress"]
    mesh.api.patch(POLICY, {"spec": {"ingress": [{"action": "Deny"}, *rules]}})
    assert mesh.texts() == [f'{POLICY}, spec.ingress[0]: absent -> {{"action": "Deny"}}']


def test_a_variable_is_named(mesh):
    def with_mtu(value):
        container = {"name": "calico-node", "env": [{"name": "FELIX_IPINIPMTU", "value": value}]}
        return "DaemonSet calico-system/calico-node", {"spec": {"template": {"spec": {"containers": [container]}}}}

    mesh.api.patch(*with_mtu("1480"))
    mesh.passes().patch(*with_mtu("8981"))
    (text,) = mesh.texts()
    assert "containers[0].env[0].value (FELIX_IPINIPMTU): 1480 -> 8981" in text


def test_a_corefile_is_compared_by_lines(mesh):
    text = SERVER_BLOCK.replace("    errors\n", "").replace("/etc/resolv.conf", "10.9.9.9")
    mesh.passes().patch(COREFILE, {"data": {"Corefile": text}})
    (change,) = mesh.changes()
    assert list(map(str, change.edit.fields)) == [
        "data.Corefile, line 2: errors -> absent",
        "data.Corefile, line 3: forward . /etc/resolv.conf -> forward . 10.9.9.9",
    ]


NETS = [f"{address}/32" for address, _ in zip(IPv4Network("100.64.0.0/16"), range(10_000), strict=False)]


@pytest.mark.parametrize(
    ("nets", "count"),
    [([*NETS[:9], "10.0.0.0/8", *NETS[9:-9], *NETS[-8:]], 2), (NETS[::-1], 1), (NETS[::2], 1)],
    ids=["two entries", "reversed", "halved"],
)
def test_a_long_list_is_aligned_only_if_that_is_cheap(mesh, nets, count):
    def rules(addresses):
        return {"spec": {"ingress": [{"action": "Allow", "source": {"nets": addresses}}]}}

    mesh.api.patch(POLICY, rules(NETS))
    mesh.passes().patch(POLICY, rules(nets))
    (change,) = mesh.changes()
    assert (len(change.edit.fields), len(change.edit.text) < 1400) == (count, True)
    assert all(field.before != field.after for field in change.edit.fields)


def test_the_manager_is_the_owner_of_the_field_and_not_the_last_editor(mesh):
    api = mesh.passes()
    api.now = when = datetime(2027, 1, 7, 16, 31, tzinfo=UTC)
    api.patch(DNS, PORT_60, "kubectl-edit")
    api.now += timedelta(hours=1)
    api.patch(DNS, {"metadata": {"labels": {"team": "dns"}}}, "labeller")
    (change,) = mesh.changes()
    assert (change.edit.author, change.edit.time) == ("by kubectl-edit on 7 January at 16:31 UTC", when)
    assert change.edit.text.endswith("53 -> 60 (and 1 more field)")


@pytest.mark.parametrize(
    ("other", "author"), [({}, ""), (RESTART, ""), ({"spec": {"replicas": 1}}, "last edited by b")]
)
def test_nobody_owns_a_removed_field(mesh, other, author):
    api = mesh.passes()
    api.patch(COREDNS, {"spec": {"template": {"spec": {"volumes": None}}}}, "a")
    api.patch(COREDNS, other, "b")
    (change,) = mesh.changes()
    assert change.edit.author.partition(" on ")[0] == author


def test_what_the_baseline_could_not_read_is_known_by_its_managers(mesh):
    mesh.api.failures["/services$"] = 503
    mesh.passes().failures.clear()
    mesh.api.patch(DNS, {"spec": {"selector": {"k8s-app": "x"}}})
    assert mesh.texts() == [f"{DNS}, spec.selector.k8s-app is x"]


def test_without_a_baseline_recent_edits_are_listed(mesh):
    assert recent_changes(mesh.read()) == []
    mesh.api.now = datetime.now(UTC) - timedelta(days=8)
    mesh.api.patch(DNS, PORT_60)
    mesh.api.now = None
    mesh.api.patch(COREDNS, {"spec": {"replicas": 0}})
    mesh.api.patch(COREDNS, RESTART, "kubectl-rollout")
    (change,) = recent_changes(mesh.read())
    assert str(change.edit).startswith(f"us-east-1: {COREDNS}, spec.replicas is 0; by kubectl-patch on ")
