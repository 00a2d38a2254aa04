"""`meshproof init` on constructed clusters: managed networks, CNI variants, databases and errors."""

import copy
import json
from functools import partial
from pathlib import Path

import pytest
import yaml

from meshproof.cli.draft.document import comment, observed, render
from meshproof.cli.main import main
from meshproof.kube.errors import ApiError
from meshproof.kube.objects import ObjectList
from meshproof.model.plan import PolicyPlan
from meshproof.provision.addons import policy as addon
from tests.topologies import vary
from tests.unit.analysis.policy.conformance import policy_world

NO_POLICY = "found no network policy that selects the database pods"
OUTPUT = Path("meshproof.yaml")
ARN = "arn:aws:eks:us-east-1:123456789012:cluster/East"
START = "exec /cockroach/cockroach start --locality=cloud=x,region=db-{} --port=26258 --sql-addr=:26257"


class FakeCluster:
    """Serves objects by resource, and has no method that writes. It starts as an EKS cluster."""

    def __init__(self, context, number):
        self.region, self.description, self.number = context, context, number
        self.objects, self.errors, self.groups = {}, {}, []
        self.add("namespaces", "kube-system", meta={"uid": context})
        for zone in (0, 64):
            status = {"addresses": [{"type": "InternalIP", "address": f"10.{number}.{zone}.5"}]}
            self.add("nodes", f"node-{zone}", spec={"providerID": "aws:///i-1"}, status=status)
        self.add("nodes", "windows", {"kubernetes.io/os": "windows"})
        self.add("services", "default/kubernetes", spec={"clusterIP": "172.20.0.1"})
        dns = {"k8s-app": "kube-dns"}
        self.add("services", "kube-dns", spec={"clusterIP": "172.20.0.10", "selector": dns, "ports": [{"port": 53}]})
        self.dns_pod = self.pod("coredns", dns)
        self.dns_pod["status"]["podIP"] = f"10.{number}.9.9"
        self.dns = self.add("configmaps", "coredns", data={"Corefile": ". {\n kubernetes cluster.local\n}\n"})["data"]

    def add(self, resource, name, labels=None, meta=None, **fields):
        namespace, _, name = name.rpartition("/")
        metadata = {"name": name, "namespace": namespace or "kube-system", "labels": labels or {}, **(meta or {})}
        self.objects.setdefault(resource, []).append({"metadata": metadata, "spec": {}, **fields})
        return self.objects[resource][-1]

    def pod(self, name, labels=None, owner=None, spec=None, **container):
        meta = {"ownerReferences": [{"kind": owner[0], "name": owner[1], "controller": True}] if owner else []}
        spec = {"containers": [{"name": "main", "image": "image", **container}], **(spec or {})}
        return self.add("pods", name, labels, meta, spec=spec, status={"phase": "Running"})

    def items(self, path, labelSelector=""):  # noqa: N803
        *_, scope, namespace, resource = path.split("/")
        if resource in self.errors:
            raise ApiError(self.region, f"GET {path}", self.errors[resource], "no")
        labels = dict(term.split("=") for term in labelSelector.split(",") if term)
        return [
            item
            for item in self.objects.get(resource, ())
            if labels.items() <= item["metadata"]["labels"].items()
            and (scope != "namespaces" or item["metadata"]["namespace"] == namespace)
        ]

    def list_pages(self, path, transform, **query):
        return ObjectList([transform(copy.deepcopy(item)) for item in self.items(path, **query)], "1")

    def get(self, path):
        if path == "/apis":
            return {"groups": [{"name": name} for name in self.groups]}
        collection, _, name = path.rpartition("/")
        for item in self.items(collection):
            if item["metadata"]["name"] == name:
                return item
        raise ApiError(self.region, f"GET {path}", 404, "not found")

    def close(self):
        pass


@pytest.fixture
def clusters(tmp_path, monkeypatch):
    fakes = {context: FakeCluster(context, number) for number, context in enumerate((ARN, "west"), 1)}
    monkeypatch.chdir(tmp_path)
    Path("config").write_text(yaml.safe_dump({"contexts": [{"name": name} for name in fakes]}))
    monkeypatch.setenv("KUBECONFIG", "config")
    for module in ("meshproof.cli.commands.init", "meshproof.provision.connection"):
        monkeypatch.setattr(f"{module}.Cluster", lambda handle, **_: fakes[handle.context])
    return list(fakes.values())


def init(*options, code=0):
    assert main(["init", "--context", ARN, "--context", "west", *options]) == code
    return yaml.safe_load(OUTPUT.read_text()) if OUTPUT.exists() else None


def eks(cluster):
    pass


def eks_custom_networking(cluster):
    cluster.dns_pod["status"]["podIP"] = f"100.64.{128 * (cluster.number - 1)}.9"
    cluster.add("servicecidrs", "kubernetes", spec={"cidrs": ["172.20.0.0/20"]})


def gke(cluster):
    pods = f"10.{4 * cluster.number}"
    for index, node in enumerate(cluster.objects["nodes"]):
        node["spec"] = {"providerID": "gce://project/zone/node", "podCIDRs": [f"{pods}.{index}.0/24"]}
    cluster.dns_pod["status"]["podIP"] = f"{pods}.0.9"
    cluster.pod("kube-proxy-a", command=["sh", "-c", f"exec kube-proxy --cluster-cidr={pods}.0.0/14 --v=2"])


def gke_node_pools(cluster):
    gke(cluster)
    cluster.objects["nodes"][1]["spec"]["podCIDRs"] = [f"10.{4 * cluster.number}.1.0/26"]


def aks_with_cilium(cluster):
    for node in cluster.objects["nodes"]:
        node["spec"] = {"providerID": "azure:///subscriptions/1"}
    cilium(cluster, ipam="delegated-plugin")


def cilium(cluster, **config):
    cluster.pod("net/cilium", {"k8s-app": "cilium"}, spec={"hostNetwork": True})
    cluster.add("configmaps", "net/cilium-config", data={"routing-mode": "native", **config})


def cilium_eni(cluster):
    identity = {"cluster-id": str(cluster.number), "cluster-name": f"c{cluster.number}"}
    cilium(cluster, ipam="eni", **identity, **{"enable-wireguard": "true" if cluster.number == 2 else "false"})
    cluster.pod("net/mesh", {"k8s-app": "clustermesh-apiserver"})
    cluster.add("ciliumnodes", "node-0", spec={"ipam": {"pool": {f"10.{cluster.number}.9.9": {}}}})


def calico(cluster, backend="bird"):
    source = {"configMapKeyRef": {"name": "calico-config", "key": "calico_backend"}}
    cluster.pod("calico", {"k8s-app": "calico-node"}, env=[{"name": "CALICO_NETWORKING_BACKEND", "valueFrom": source}])
    cluster.add("configmaps", "calico-config", data={"calico_backend": backend})
    cluster.add("ippools", "local", spec={"cidr": f"192.168.{cluster.number}.0/24", "vxlanMode": "CrossSubnet"})
    cluster.add("ippools", "remote", spec={"cidr": f"192.168.{3 - cluster.number}.0/24", "disabled": True})


def calico_vxlan_port(cluster):
    calico(cluster)
    cluster.add("felixconfigurations", "default", spec={"vxlanPort": 8472})


def cilium_tunnel(cluster, port):
    cilium_eni(cluster)
    cluster.objects["configmaps"][-1]["data"] |= {"routing-mode": "tunnel", "tunnel-port": port, "ipam": "kubernetes"}
    cluster.objects["ciliumnodes"][0]["spec"]["ipam"] = {"podCIDRs": [f"192.168.{cluster.number}.0/24"]}


def dual_stack(cluster):
    calico(cluster)
    cluster.add("ippools", "v6", spec={"cidr": f"fd00:{cluster.number}::/48"})
    cluster.dns_pod["status"]["podIPs"] = [{"ip": f"fd00:{cluster.number}::9"}]


def openshift_dns(cluster):
    cluster.objects["services"][1]["metadata"]["name"] = "dns-default"


def domain_alias_and_cache(cluster):
    own, other = f"r{cluster.number}.mesh", f"r{3 - cluster.number}.mesh"
    cluster.dns["Corefile"] += (
        f"{own} {{\n rewrite name suffix {own} cluster.local\n kubernetes cluster.local\n}}\n"
        f"{other} {{\n forward . 192.0.2.1\n}}\n"
    )
    cluster.pod("cache", args=["-localip", "169.254.20.10", "-conf", "/etc/Corefile"])


def database(cluster, namespace="db", owner="StatefulSet"):
    labels = {"app.kubernetes.io/name": "cockroachdb"}
    for name, address in (("crdb", "None"), ("crdb-public", "172.20.7.7")):
        spec = {"clusterIP": address, "selector": labels, "ports": [{"port": 26257}]}
        cluster.add("services", f"{namespace}/{name}", spec=spec)
    for index in range(2 + cluster.number):
        name = f"{namespace}/crdb-{index if owner == 'StatefulSet' else f'x{index}k'}"
        command = ["bash", "-ecx", START.format(cluster.number)]
        cluster.pod(name, labels, (owner, "crdb"), {"subdomain": "crdb"}, command=command)


def computed_locality(cluster, value, mappings="[]"):
    database(cluster)
    cluster.objects["nodes"][0]["metadata"]["labels"]["site"] = f"site-{cluster.number}"
    for pod in cluster.items("/api/v1/namespaces/db/pods"):
        pod["spec"] |= {"nodeName": "node-0", "initContainers": [{"args": ["-locality-mappings", mappings]}]}
        pod["spec"]["containers"][0] |= {
            "command": ["sh", "-c", f"cockroach start --locality=region={value}"],
            "env": [{"name": "REGION", "value": f"r{cluster.number}"}],
        }


def governing_service_with_cluster_ip(cluster):
    database(cluster)
    cluster.get("/api/v1/namespaces/db/services/crdb")["spec"]["clusterIP"] = "172.20.7.8"


def enabled_remote_pool(cluster):
    calico(cluster)
    cluster.objects["ippools"].reverse()
    cluster.objects["ippools"][0]["spec"]["disabled"] = False
    cluster.dns_pod["status"]["podIP"] = f"192.168.{cluster.number}.9"


def one_reflector_id(cluster):
    calico(cluster)
    cluster.add("bgpconfigurations", "default", spec={"asNumber": 65000 + cluster.number})
    cluster.objects["nodes"][0]["metadata"]["annotations"] = {"projectcalico.org/RouteReflectorClusterID": "1.0.0.1"}


def shared_vpc_subnets(cluster):
    equal_vpc_cidrs(cluster)
    cluster.objects["nodes"][0]["metadata"]["labels"]["topology.kubernetes.io/region"] = "north"


def operator(cluster):
    database(cluster, owner="CrdbNode")
    cluster.pod("ops/operator", owner=("ReplicaSet", "cockroach-operator-5d6c4"))
    cluster.add("services", "db/client", spec={"clusterIP": "None", "selector": {"app": "client"}})
    cluster.pod("db/client-0", {"app": "client"}, args=["start", "--url=cockroachdb-public"])


@pytest.mark.parametrize(
    ("shape", "expected"),
    [
        (eks, "kind: native, cloud: aws, node_count: 2, node_cidr: 10.1.0.0/16, pod_cidr: 10.1.0.0/16, block_size: 32"),
        (eks, f"name: east, context: '{ARN}', service_cidr: 172.20.0.0/16, open_ports: []"),
        (eks_custom_networking, "pod_cidr: 100.64.0.0/17, service_cidr: 172.20.0.0/20, block_size: 32"),
        (gke, "kind: native, cloud: gcp, path_mtu: 1460, pod_cidr: 10.4.0.0/14, block_size: 24"),
        (gke_node_pools, "block_size: 24, other_block_sizes: [26]"),
        (aks_with_cilium, "kind: native, cloud: azure, block_size: 32"),
        (cilium_eni, "kind: cilium-clustermesh, namespace: net, encryption: wireguard, block_size: 32, cluster_id: 1"),
        (calico, "bgp: full-mesh, typha: false, cross_subnet: true, as_number: 64512, pod_cidr: 192.168.1.0/24"),
        (lambda cluster: calico(cluster, "vxlan"), "kind: calico-bgp, bgp: none, as_number: null"),
        (lambda cluster: calico(cluster, "none"), "kind: native"),
        (enabled_remote_pool, "pod_cidr: 192.168.1.0/24, encapsulation: vxlan"),
        (one_reflector_id, "cluster_id: 1.0.0.1"),
        (shared_vpc_subnets, "node_cidr: 192.168.0.0/16, pod_cidr: 192.168.0.0/16"),
        (governing_service_with_cluster_ip, "service: crdb, public_service: crdb-public"),
        (calico_vxlan_port, "tunnel_port: 8472"),
        (lambda cluster: cilium_tunnel(cluster, "4789"), "encapsulation: vxlan, tunnel_port: 4789"),
        (lambda cluster: cilium_tunnel(cluster, "0"), "encapsulation: vxlan, tunnel_port: null"),
        (dual_stack, "ipv6_pod_cidr: 'fd00:1::/48'"),
        (openshift_dns, "dns_address: 172.20.0.10"),
        (domain_alias_and_cache, "cluster_domain: r1.mesh, node_local_dns: 169.254.20.10"),
        (database, "name: db-1, service: crdb, replicas: 3, replicas_by_region: {db-2: 4}, operator: null"),
        (partial(computed_locality, value="${REGION}"), "name: r1"),
        (
            partial(computed_locality, value="$X", mappings='[{"nodeLabel": "site", "localityLabel": "region"}]'),
            "name: site-1",
        ),
        (partial(computed_locality, value="$X", mappings="[1]"), "name: east"),
        (operator, "operator: ops/cockroach-operator, ports: {sql: 26257, rpc: 26258, http: 8080}"),
    ],
)
def test_drafts_a_valid_file(clusters, shape, expected):
    for cluster in clusters:
        shape(cluster)
    draft, expected = init(), yaml.safe_load(f"{{{expected}}}")
    values = draft["cni"] | draft["regions"][0] | draft["underlay"] | draft.get("database", {})
    assert {key: values.get(key) for key in expected} == expected


def test_marks_origins_and_leaves_nothing_out(clusters, capsys):
    for cluster in clusters:
        database(cluster)
    draft, text = init(), " ".join(OUTPUT.read_text().split())
    for phrase in ("node_count: 2 # observed", "10.1.0.0/16 # estimated", "DIFFERS in west: 4", "tier: probes"):
        assert phrase in text
    assert not {"scope", "waivers"} & draft.keys()
    assert {flow["to"] for flow in draft["policy"]["allow"]} == {"database"}
    notes = capsys.readouterr().err
    assert notes.count(NO_POLICY) == len(clusters)
    assert "A run will exit with 11, because it needs SQL access" in notes


@pytest.mark.parametrize("rule", [{}, {"from": [{"podSelector": {"matchLabels": {"app": "debug-client"}}}]}])
def test_policy_rules_never_become_intent(clusters, rule):
    for cluster in clusters:
        database(cluster)
    spec = {"podSelector": {"matchLabels": {"app.kubernetes.io/name": "cockroachdb"}}, "ingress": [rule]}
    clusters[1].add("networkpolicies", "db/open", spec=spec)
    policy = init()["policy"]
    assert policy["roles"] == {"database": "app.kubernetes.io/name=cockroachdb", "client": "app=cockroachdb-client"}
    assert policy["allow"] == [
        {"from": "database", "to": "database", "ports": [26257, 8080, 26258]},
        {"from": "client", "to": "database", "ports": [26257, 8080]},
    ]


@pytest.mark.parametrize("resource", ["globalnetworkpolicies", "networkpolicies"])
@pytest.mark.parametrize(
    "groups", [["crd.projectcalico.org"], ["projectcalico.org"], ["crd.projectcalico.org", "projectcalico.org"]]
)
def test_finds_calico_policy_in_either_group(clusters, groups, resource, capsys):
    """With native v3 CRDs, crd.projectcalico.org does not exist (https://github.com/projectcalico/calico/pull/12062)."""
    for cluster in clusters:
        calico(cluster)
        database(cluster)
        cluster.add(resource, "db/database", spec={"selector": 'app.kubernetes.io/name == "cockroachdb"'})
        cluster.groups = groups
        cluster.items = partial(policies_only_in, groups[0], cluster.items)
    init()
    assert capsys.readouterr().err.count(NO_POLICY) < len(clusters)


@pytest.mark.parametrize(
    ("spec", "ingress_only"), [({}, True), ({"policyTypes": ["Egress"]}, None), ({"egress": [{}]}, None)]
)
def test_egress_is_required_if_any_cluster_restricts_it(clusters, spec, ingress_only):
    for cluster in clusters:
        database(cluster)
        cluster.add(
            "networkpolicies", "db/database", spec={"podSelector": {}} | (spec if cluster is clusters[0] else {})
        )
    assert init()["policy"].get("ingress_only") is ingress_only


@pytest.mark.slow
@pytest.mark.parametrize(
    ("resource", "spec", "selects"),
    [
        ("networkpolicies", {"podSelector": {"matchLabels": {"geography": "db-1"}}}, True),
        ("networkpolicies", {"podSelector": {"matchExpressions": [{"key": "x", "operator": "DoesNotExist"}]}}, True),
        ("networkpolicies", {"podSelector": {"matchLabels": {"geography": "db-1", "job": "init"}}}, False),
        ("globalnetworkpolicies", {"selector": "geography == 'db-1'"}, True),
        ("globalnetworkpolicies", {"selector": "app.kubernetes.io/name != 'cockroachdb'"}, False),
        ("globalnetworkpolicies", {"namespaceSelector": "team == 'sql'"}, True),
        ("globalnetworkpolicies", {"selector": "all()", "namespaceSelector": "team == 'web'"}, False),
        ("globalnetworkpolicies", {"serviceAccountSelector": "has(stateful)"}, True),
        (
            "ciliumnetworkpolicies",
            {"endpointSelector": {"matchLabels": {"k8s:geography": "db-1"}}, "ingress": [{}]},
            True,
        ),
        ("ciliumclusterwidenetworkpolicies", {"nodeSelector": {}, "ingress": [{}]}, False),
        ("adminnetworkpolicies", {"priority": 1, "subject": {"namespaces": {}}, "ingress": [{"action": "Deny"}]}, True),
    ],
)
def test_warns_unless_a_policy_selects_a_real_pod(clusters, resource, spec, selects, capsys):
    for cluster in clusters:
        database(cluster)
        for pod in cluster.items("/api/v1/namespaces/db/pods"):
            pod["metadata"]["labels"] = pod["metadata"]["labels"] | {"geography": f"db-{cluster.number}"}
        cluster.add("namespaces", "db", {"team": "sql"})
        cluster.add("serviceaccounts", "db/default", {"stateful": "true"})
        cluster.add(resource, "db/database", spec=spec)
        if resource != "networkpolicies":
            cluster.groups = ["crd.projectcalico.org", "cilium.io", "policy.networking.k8s.io"]
    assert "policy" in init()
    assert (capsys.readouterr().err.count(NO_POLICY) < len(clusters)) is selects


def test_finds_a_policy_on_a_label_that_the_service_does_not_use(clusters):
    for cluster in clusters:
        database(cluster)
        for pod in cluster.items("/api/v1/namespaces/db/pods"):
            pod["metadata"]["labels"] = pod["metadata"]["labels"] | {"tier": "sql"}
        cluster.add("networkpolicies", "db/database", spec={"podSelector": {"matchLabels": {"tier": "sql"}}})
    assert init()["policy"]["roles"]["database"] == "tier=sql"


@pytest.mark.parametrize("stored_by_calico", [False, True])
def test_recovers_the_section_from_which_the_add_on_made_its_policy(clusters, stored_by_calico):
    roles = {"database": "app.kubernetes.io/name=cockroachdb", "client": {"label": "app=shop", "namespace": "shop"}}
    allow = [{"from": role, "to": "database", "ports": [26257, 8080, 26258]} for role in roles]
    intent = PolicyPlan.parse({"roles": roles, "allow": allow})
    plan = vary(policy_world.PLAN, policy=intent)
    (policy,) = addon.policies(plan, plan.regions[0])
    annotations = policy["metadata"]["annotations"]
    if stored_by_calico:
        annotations = {"projectcalico.org/metadata": json.dumps({"annotations": annotations})}
    for cluster in clusters:
        database(cluster)
        cluster.add("networkpolicies", "db/database", meta={"annotations": annotations})
    assert PolicyPlan.parse(init()["policy"]) == intent


def policies_only_in(group, items, path, **query):
    return [] if path.endswith("policies") and path.split("/")[2] != group else items(path, **query)


@pytest.mark.parametrize(
    "resource", ["nodes", "pods", "services", "configmaps", "ippools", "bgpconfigurations", "networkpolicies"]
)
def test_forbidden_read_gives_a_partial_file(clusters, resource, capsys):
    for cluster in clusters:
        calico(cluster)
        database(cluster)
    clusters[1].errors[resource] = 403
    assert init(code=11)["regions"][0]["pod_cidr"] == "192.168.1.0/24"
    assert "# TODO: west: cannot read" in OUTPUT.read_text()
    message = capsys.readouterr().err
    assert f"/{resource}); grant that RBAC permission" in message


def test_reports_unsupported_network_and_overlap(clusters, capsys):
    for cluster in clusters:
        cluster.objects["nodes"][0]["metadata"]["labels"]["kubernetes.azure.com/podnetwork-type"] = "overlay"
        cluster.dns_pod["status"]["podIP"] = "10.244.0.9"
    init(code=11)
    message = capsys.readouterr().err
    assert "Azure CNI Overlay is not supported" in message
    assert "overlaps pod_cidr 10.244.0.0/16" in message
    assert "give the clusters distinct CIDRs" in message


def unreadable_cilium_nodes(cluster):
    cilium_eni(cluster)
    cluster.errors["ciliumnodes"] = 403


def equal_vpc_cidrs(cluster):
    for zone, node in enumerate(cluster.objects["nodes"][:2]):
        node["status"]["addresses"][0]["address"] = f"192.168.{32 * zone + 7 * cluster.number}.5"
    cluster.dns_pod["status"]["podIP"] = f"192.168.{7 * cluster.number}.9"


def swapped_localities(cluster):
    database(cluster)
    cluster.objects["nodes"][0]["metadata"]["labels"]["topology.kubernetes.io/region"] = f"db-{3 - cluster.number}"


def ipv6_only(cluster):
    for index, service in enumerate(cluster.objects["services"], 1):
        service["spec"]["clusterIP"] = f"fd00::{index}"
    cluster.dns_pod["status"]["podIP"] = f"fd00:{cluster.number}::9"


@pytest.mark.parametrize(
    ("shape", "message"),
    [
        (unreadable_cilium_nodes, "cannot read the CNI's configuration: the Kubernetes API of west returned 403"),
        (equal_vpc_cidrs, "pod_cidr may overlap that of"),
        (swapped_localities, "the database's --locality has region=db-2, but the Nodes are in db-1"),
        (ipv6_only, "no Service has an IPv4 ClusterIP; IPv6-only clusters are not supported"),
    ],
)
def test_reports_a_problem(clusters, shape, message, capsys):
    for cluster in clusters:
        shape(cluster)
    init(code=11)
    assert f"west: {message}" in capsys.readouterr().err
    assert f"# TODO: west: {message}" in OUTPUT.read_text()


@pytest.mark.parametrize("separator", ["\n", "\r", "\x85", "\u2028", "\x1b[31m", "\0", "' #", "\n---\n"])
def test_cluster_text_cannot_add_keys(separator):
    text = f"a{separator}waivers: []"
    (line,) = render({"key": observed([text, 1], text)})
    assert yaml.safe_load("\n".join([*comment(text), line, f"# {line}"])) == {"key": [text, 1]}


def test_several_databases_need_a_choice(clusters, capsys):
    for cluster in clusters:
        database(cluster)
        database(cluster, "staging")
    assert init(code=4) is None
    assert "db/crdb, staging/crdb" in capsys.readouterr().err
    assert init("--database=staging")["database"]["namespaces"] == {"db-1": "staging", "db-2": "staging"}


def test_replaces_a_file_only_with_force(clusters, capsys):
    OUTPUT.write_text("mine")
    assert init(code=4) == init("--output=-") == "mine"
    assert init("--force") == yaml.safe_load(capsys.readouterr().out)


@pytest.mark.parametrize(
    ("change", "option", "message"),
    [
        (eks, "--context=wset", "has no context 'wset'"),
        (eks, "--context=west", "once for each"),
        (eks, "--kubeconfig=missing", "does not exist"),
        (eks, "--output=missing/a.yaml", "cannot write"),
        (eks, "--database=db", "no database matches"),
        (calico, "--force", "different CNIs"),
        (lambda cluster: cluster.errors.update(namespaces=0), "--force", "unreachable"),
        (lambda cluster: cluster.objects["namespaces"][0]["metadata"].update(uid=ARN), "--force", "the same cluster"),
    ],
)
def test_error_writes_nothing(clusters, change, option, message, capsys):
    change(clusters[1])
    assert init(option, code=4) is None
    assert message in capsys.readouterr().err


def test_certs_dir_enables_the_sql_checks(clusters, capsys):
    for cluster in clusters:
        database(cluster)
    Path("certs").mkdir()
    Path("certs/client.audit.key").touch()
    assert init("--certs-dir=certs", code=4) is None
    assert "certs has no ca.crt, client.audit.crt" in capsys.readouterr().err
    for name in ("ca.crt", "client.audit.crt"):
        Path("certs", name).touch()
    draft = init("--certs-dir=certs", "--tier=secrets")
    files = {"ca_file": "certs/ca.crt", "certificate": "certs/client.audit.crt", "key": "certs/client.audit.key"}
    assert (draft["tier"], draft["database"]["access"]) == ("secrets", {"user": "audit", **files})
    assert "scope" not in draft


def test_certs_dir_in_the_home_directory_works_for_another_user(clusters, monkeypatch):
    for cluster in clusters:
        database(cluster)
    monkeypatch.setenv("HOME", str(home := Path("home").absolute()))
    (certs := home / ".meshproof/certs").mkdir(parents=True)
    for name in ("ca.crt", "client.root.crt", "client.root.key"):
        (certs / name).touch()
    assert init(f"--certs-dir={certs}")["database"]["access"]["key"] == "~/.meshproof/certs/client.root.key"


def third_by_bgp(cluster):
    calico(cluster)
    for number in {1, 2, 3} - {cluster.number}:
        peer = {"peerIP": f"10.{number}.0.5", "asNumber": 65000 + number, "keepOriginalNextHop": True}
        cluster.add("bgppeers", f"peer-{number}", spec=peer)


def third_by_federation(cluster):
    calico(cluster)
    for number in {1, 2, 3} - {cluster.number}:
        cluster.add("remoteclusterconfigurations", f"cluster-{number}")


def third_by_cluster_mesh(cluster):
    cilium_eni(cluster)
    aliases = [{"ip": f"10.{n}.0.5", "hostnames": [f"c{n}.mesh.cilium.io"]} for n in {1, 2, 3} - {cluster.number}]
    cluster.items("/api/v1/pods", "k8s-app=cilium")[0]["spec"]["hostAliases"] = aliases


@pytest.mark.parametrize(
    ("mesh", "third"),
    [(third_by_bgp, "AS 65003"), (third_by_federation, "cluster-3"), (third_by_cluster_mesh, "c3.mesh.cilium.io")],
)
def test_reports_meshed_cluster_without_context(clusters, capsys, mesh, third):
    for cluster in clusters:
        mesh(cluster)
    init(code=11)
    assert f"{third}), but this file has 2 in all; pass --context" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("configs", "expected", "note"),
    [
        (({"cluster-id": "0", "cluster-name": "default"},) * 2, [(1, "east"), (2, "west")], "0, which means unset"),
        (({"cluster-id": "2"}, {}), [(2, "c1"), (1, "c2")], f"cluster_id is 2, as in {ARN}; the file assumes 1"),
        (({}, {"cluster-name": "c1"}), [(1, "c1"), (2, "west")], f"cluster_name is c1, as in {ARN}"),
    ],
)
def test_assumes_free_cilium_identities(clusters, capsys, configs, expected, note):
    for cluster, config in zip(clusters, configs, strict=True):
        cilium_eni(cluster)
        cluster.objects["configmaps"][-1]["data"] |= config
    assert [(region["cluster_id"], region["cluster_name"]) for region in init()["regions"]] == expected
    assert "# assumed: a free value" in OUTPUT.read_text()
    assert note in capsys.readouterr().err


def test_assumes_the_name_by_which_the_others_know_a_cluster(clusters):
    for cluster in clusters:
        cilium_eni(cluster)
    clusters[0].objects["configmaps"][-1]["data"]["cluster-name"] = "c2"
    for cluster, other in zip(clusters, (2, 1), strict=True):
        aliases = [{"ip": f"10.{other}.0.5", "hostnames": [f"c{other}.mesh.cilium.io"]}]
        cluster.objects["pods"][-1]["spec"]["hostAliases"] = aliases
    assert [region["cluster_name"] for region in init()["regions"]] == ["c1", "c2"]


@pytest.mark.parametrize(("shape", "absent"), [(cilium_eni, 1), (partial(cilium_tunnel, port="0"), 2)])
def test_a_cluster_without_the_mesh_api_server_is_still_in_the_mesh(clusters, capsys, shape, absent):
    for cluster in clusters:
        shape(cluster)
    for cluster in clusters[:absent]:
        cluster.objects["pods"].pop()
    assert init()["cni"]["kind"] == "cilium-clustermesh"
    assert capsys.readouterr().err.count("no pod of clustermesh-apiserver exists") == absent


def test_a_pool_with_the_nodes_of_another_cluster_is_not_the_design(clusters, capsys):
    for cluster in clusters:
        calico(cluster)
        cluster.dns_pod["status"]["podIP"] = f"192.168.{cluster.number}.9"
    clusters[1].add("ippools", "stray", spec={"cidr": "10.1.0.0/24"})
    assert init()["regions"][1]["pod_cidr"] == "192.168.2.0/24"
    assert f"west: the pool 10.1.0.0/24 has addresses of {ARN}" in capsys.readouterr().err


def test_one_pod_cidr_in_two_clusters_names_the_step(clusters, capsys):
    for cluster in clusters:
        calico(cluster)
        cluster.objects["ippools"][0]["spec"]["cidr"] = f"10.244.0.0/{15 + cluster.number}"
        cluster.dns_pod["status"]["podIP"] = "10.244.0.9"
    init(code=11)
    message = capsys.readouterr().err
    assert all(phrase in message for phrase in ("10.244.0.0/16", "10.244.0.0/17", "give the clusters distinct CIDRs"))


def test_each_region_has_its_own_release_name(clusters):
    for cluster in clusters:
        name = f"db{cluster.number}"
        labels = {"instance": name, "name": "cockroachdb"}
        for service, address in ((name, "None"), (f"{name}-public", "172.20.7.7")):
            spec = {"clusterIP": address, "selector": labels, "ports": [{"port": 26257}]}
            cluster.add("services", f"db/{service}", spec=spec)
        command = ["bash", "-ecx", START.format(cluster.number)]
        cluster.pod(f"db/{name}-0", labels, ("StatefulSet", name), {"serviceAccountName": name}, command=command)
        cluster.add("networkpolicies", "db/deny", spec={"podSelector": {}})
    draft = init()
    assert {key: value for key, value in draft["database"].items() if key.endswith("_by_region")} == {
        "service_by_region": {"db-2": "db2"},
        "public_service_by_region": {"db-2": "db2-public"},
        "service_account_by_region": {"db-2": "db2"},
    }
    assert draft["policy"]["roles"]["database"] == "name=cockroachdb"
