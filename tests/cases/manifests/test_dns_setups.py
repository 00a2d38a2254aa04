"""Common DNS setups, each healthy and broken, as merge patches to base.yaml. Responses are stated, not observed."""

from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshproof.model.facts import ProbeEndpoint
from meshproof.probes.observers.dns.resolution import (
    build_queries,
    join_list,
    list_dns,
    merge_objects,
    read_dns_response,
)
from meshproof.provision.addons.credentials import node_certificate
from meshproof.provision.addons.dns import alias_zone
from meshproof.provision.errors import ProvisionError
from meshproof.provision.pki import node_certificate_sans
from tests.cases.harness import judge, read_case
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_manifest_cases import BASE, dns, dns_answers, fake_mesh
from tests.checks import checks_on

CONFIGURATION = (1, 2, 4, 5, 11, 14, 16)


def with_regions(**keys):
    """One namespace name everywhere, and these keys in every region; {} is its name."""
    regions = [
        region | {key: text.format(region["name"]) for key, text in keys.items()}
        for region in BASE["environment"]["regions"]
    ]
    database = {"namespaces": {region["name"]: "sql" for region in regions}}
    return merged(BASE, {"environment": {"regions": regions, "database": database}})


def with_data(case, name, **data):
    return merged(case, {"objects": {f"ConfigMap kube-system/{name}": {"data": data}}})


def with_server(case, name, args, mounts, **fields):
    container = {
        "name": "dns",
        "args": args.split(),
        "volumeMounts": [{"name": path, "mountPath": path} for path in mounts],
        **fields,
    }
    pod = {
        "containers": [{"name": "sidecar"}, container],
        "volumes": [{"name": path, "configMap": config_map} for path, config_map in mounts.items()],
    }
    return merged(
        case, {"objects": {f"Deployment kube-system/{name}": {"spec": {"replicas": 2, "template": {"spec": pod}}}}}
    )


def with_cache(case, zones="cluster.local"):
    mounts = {
        "/etc/coredns": {"name": "cache", "items": [{"key": "Corefile", "path": "Corefile.base"}]},
        "/etc/kube-dns": {"name": "kube-dns", "optional": True},
    }
    text = (
        zones
        + " {\n cache 30\n forward . __PILLAR__CLUSTER__DNS__\n}\n. {\n forward . __PILLAR__UPSTREAM__SERVERS__\n}"
    )
    return with_data(
        with_server(case, "cache", "-localip 169.254.20.10 -conf /etc/Corefile", mounts), "cache", Corefile=text
    )


def with_domains(rule, stubs):
    text = f". {{\n {rule}\n kubernetes cluster.local\n forward . /etc/resolv.conf\n}}\n{stubs}"
    return with_data(with_regions(cluster_domain="{}.mesh"), "coredns", Corefile=text)


def with_port(target, zones, flags=""):
    """CoreDNS on port 1053. `zones` is the suffix of every zone in the Corefile."""
    ports = [{"name": f"high-{kind}", "containerPort": 1053, "protocol": kind} for kind in ("UDP", "TCP")]
    case = with_server(BASE, "coredns", f"-conf /dns/Corefile {flags}", {"/dns": {"name": "coredns"}}, ports=ports)
    targets = {kind: target if target == 1053 else f"{target}-{kind}" for kind in ("UDP", "TCP")}
    service = {"spec": {"ports": [{"port": 53, "targetPort": targets[kind], "protocol": kind} for kind in targets]}}
    case = merged(case, {"objects": {"Service kube-system/kube-dns": service}})
    return with_data(case, "coredns", Corefile=COREFILE.replace(":53", zones))


def with_plugin(text):
    return with_data(BASE, "coredns", Corefile=COREFILE.replace("forward . 172.2<next#>.0.10", text))


COREFILE = BASE["objects"]["ConfigMap kube-system/coredns"]["data"]["Corefile"]
REWRITE = "rewrite continue {\n name regex (.*)[.]<region>[.]mesh {1}.cluster.local\n answer auto\n }"
ZONES = "".join(
    f"<{r}>.mesh sql.svc.<{r}>.mesh sql.pod.<{r}>.mesh {{\n forward . 172.2<{r}#>.0.10\n}}\n" for r in ("next", "last")
)
DOMAINS = with_domains(REWRITE, ZONES)
STUBS = '{"<next>.svc.cluster.local": ["172.2<next#>.0.10"], "<last>.svc.cluster.local": ["172.2<last#>.0.10"]}'
KUBE_DNS = with_server(
    BASE, "coredns", "--domain=cluster.local. --config-dir=/config", {"/config": {"name": "kube-dns", "optional": True}}
)
GKE = with_data(KUBE_DNS, "kube-dns", stubDomains=STUBS)
IMPORTING = with_server(
    with_domains(REWRITE, "import ../zones/*.conf"),
    "coredns",
    "-conf /dns/Corefile",
    {"/dns": {"name": "coredns"}, "/zones": {"name": "zones"}},
)
CLUSTERSET = with_regions(clusterset_id="{}")
CLOUD_DNS = with_regions(cluster_domain="{}.mesh", node_local_dns="169.254.169.254")
UNREADABLE = with_server(BASE, "coredns", "-conf /Corefile", {})
DELETED = merged(BASE, {"objects": {"ConfigMap kube-system/coredns": None}})

SETUPS = {
    "domains": (DOMAINS, "met", CONFIGURATION),
    "domains-are-shared-whole": (DOMAINS, "met", [1]),
    "domain-not-served": (with_domains("", ZONES), "violated", [2]),
    "domain-misspelled": (with_domains(REWRITE, ZONES.replace("mesh", "msh")), "violated", [1]),
    "domain-to-wrong-cluster": (with_domains(REWRITE, ZONES.replace("<last#>", "<next#>")), "violated", [5]),
    "domain-undeclared": (
        with_data(with_regions(), "coredns", Corefile=". {\n kubernetes cluster.local\n}"),
        "inconclusive",
        [1],
    ),
    "rewrite-unsupported": (with_domains("rewrite name suffix {$DOMAIN} cluster.local", ZONES), "inconclusive", [2]),
    "rewrite-extends-ttl": (
        with_domains(f"cache\n rewrite continue ttl regex .* 600\n{REWRITE}", ZONES),
        "violated",
        [11],
    ),
    "import": (with_data(IMPORTING, "zones", **{"a.conf": ZONES}), "met", CONFIGURATION),
    "import-matches-nothing": (with_data(IMPORTING, "zones", **{"a.server": ZONES}), "violated", [1]),
    "target-port": (with_port(1053, ":1053"), "met", CONFIGURATION),
    "named-target-port": (with_port("high", ":1053"), "met", CONFIGURATION),
    "default-port-flag": (with_port(1053, "", "-dns.port=1053"), "met", CONFIGURATION),
    "zones-on-an-unused-port": (
        with_data(with_port(1053, ""), "coredns", Corefile=COREFILE.replace(".:53", ".:1053")),
        "violated",
        [1],
    ),
    "all-blocks-on-an-unused-port": (with_port(1053, ":53", "-dns.port=1053"), "violated", [4]),
    "all-blocks-without-the-port": (with_port(1053, ""), "violated", [4]),
    "a-wrong-target-hides-no-block": (with_port(1053, ""), "met", [1, 2]),
    "grpc": (with_plugin("grpc . 192.0.2.1"), "inconclusive", [1]),
    "grpc-for-another-zone": (with_plugin("grpc example.org 192.0.2.1"), "violated", [1]),
    "remote-api-server": (with_plugin("kubernetes {\n kubeconfig /remote\n }"), "inconclusive", [1]),
    "local-api-server": (with_plugin("kubernetes"), "violated", [1]),
    "kube-dns": (GKE, "met", CONFIGURATION),
    "kube-dns-without-stubs": (KUBE_DNS, "violated", [1]),
    "kube-dns-invalid-json": (with_data(GKE, "kube-dns", stubDomains=STUBS[:-1]), "violated", [4]),
    "kube-dns-stale-upstream": (with_data(GKE, "kube-dns", stubDomains=STUBS.replace(".10", ".11")), "violated", [5]),
    "kube-dns-too-broad": (with_data(GKE, "kube-dns", stubDomains=STUBS.replace("<last>.", "")), "violated", [1]),
    "cache": (with_cache(BASE), "met", CONFIGURATION),
    "cache-with-stub-domains": (with_cache(GKE), "met", CONFIGURATION),
    "cache-with-domains": (with_cache(DOMAINS, "cluster.local mesh"), "met", CONFIGURATION),
    "cache-bypasses-cluster-dns": (with_cache(DOMAINS), "violated", [1, 2]),
    "clusterset": (CLUSTERSET, "met", [2, 4, 10, 13, 14]),
    "clusterset-forwards-nothing": (CLUSTERSET, "not applicable", [1, 5, 11, 16]),
    "unreadable-configuration": (UNREADABLE, "inconclusive", CONFIGURATION),
    "deleted-config-map": (DELETED, "violated", [4]),
    "deleted-config-map-shows-no-forwarding": (DELETED, "inconclusive", [1, 2, 5, 11, 14, 16]),
    "unreadable-but-resolving": (UNREADABLE, "met", [9, 10, 13]),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SETUPS)
def test_setup(name):
    case, expected, numbers = SETUPS[name]
    for number in numbers:
        outcome, reason = dns(case, f"NET-DNS-{number:03}")
        assert outcome.replace("-", " ").replace("_", " ") == expected, f"{number}: {reason}"


@pytest.mark.parametrize(
    ("upstream", "code", "records", "outcome"),
    [
        ("169.254.169.253", "NXDOMAIN", ["192.168.64.9"], "inconclusive"),
        ("169.254.169.253", "NXDOMAIN", [], "violated"),
        ("169.254.169.253", "REFUSED", ["192.168.64.9"], "violated"),
        ("172.2<last#>.0.10", "NXDOMAIN", ["192.168.64.9"], "violated"),
    ],
)
def test_upstream_outside_the_clusters(upstream, code, records, outcome):
    plan, _, clusters = fake_mesh(with_plugin(f"forward . {upstream}"))
    listed = {cluster.region: list_dns(cluster, plan) for cluster in clusters}
    responses = tuple(
        replace(
            read_dns_response(
                SimpleNamespace(endpoint=ProbeEndpoint(region, "node-0", "probe", IPv4Address("192.168.0.200"))),
                query,
                {"outcome": "open", "code": code if query.direct else "NOERROR", "seconds": 0.01, "detail": ""},
            ),
            addresses=() if query.direct else tuple(map(IPv4Address, records)),
        )
        for region in listed
        for query in build_queries(plan, region, listed, databases=True)
    )
    facts = SimpleNamespace(dns=replace(merge_objects(listed), responses=responses))
    assert judge("NET-DNS-005", plan, facts)[0] == outcome
    if upstream.startswith("169"):
        assert judge("NET-DNS-014", plan, facts)[0] == outcome


@pytest.mark.parametrize(("missing", "outcome"), [("", "met"), ("west", "violated")])
@pytest.mark.parametrize(
    ("case", "pod_name", "service_name"),
    [
        (DOMAINS, "{0.pod}.cockroachdb.sql.svc.{0.region}.mesh", "cockroachdb.sql.svc.{0.region}.mesh"),
        (CLOUD_DNS, "{0.pod}.cockroachdb.sql.svc.{0.region}.mesh", "cockroachdb.sql.svc.{0.region}.mesh"),
        (CLUSTERSET, "{0.pod}.{0.region}.cockroachdb.sql.svc.clusterset.local", "cockroachdb.sql.svc.clusterset.local"),
    ],
)
def test_records_of_pods_with_random_names(case, pod_name, service_name, missing, outcome):
    plan, _, clusters = fake_mesh(case)
    listed = {}
    for index, cluster in enumerate(clusters):
        objects = list_dns(cluster, plan)
        pods = (
            replace(member, pod=f"db-x{n}q", address=member.address + 256 * index)
            for n, member in enumerate(objects.members)
        )
        listed[cluster.region] = replace(objects, members=tuple(pods))
    facts = merge_objects(listed)
    assert join_list(plan, facts.members) == [pod_name.format(member) for member in facts.members]
    records = [
        [name.format(member), "A", 5, str(member.address)]
        for member in facts.members
        for name in (pod_name, service_name)
        if member.region != missing
    ]
    responses = tuple(
        read_dns_response(
            SimpleNamespace(endpoint=ProbeEndpoint(region, "node-0", "probe", IPv4Address("192.168.0.200"))),
            query,
            {
                "outcome": "open",
                "code": "NOERROR",
                "seconds": 0,
                "detail": "",
                "answers": [record for record in records if record[0] == query.name],
            },
        )
        for region in listed
        for query in build_queries(plan, region, listed, databases=True)
        if query.purpose.value in ("database-pod", "database-members")
    )
    assert judge("NET-DNS-006", plan, SimpleNamespace(dns=replace(facts, responses=responses)))[0] == outcome


def test_queries_go_to_the_node_local_cache():
    plan, *_ = fake_mesh(with_regions(node_local_dns="169.254.20.10"))
    assert {str(query.server) for query in build_queries(plan, "east", {}, databases=True)} == {"169.254.20.10"}


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("dns_address", "169.254.20.10", "node_local_dns"),
        ("cluster_domain", "a..b", "DNS domain"),
        ("clusterset_id", "a", "not unique"),
    ],
)
def test_invalid_region_key(key, value, message):
    with pytest.raises(ProvisionError, match=message):
        fake_mesh(with_regions(**{key: value}))


def test_addons_follow_the_cluster_domain():
    plan, *_ = fake_mesh(DOMAINS)
    assert len({node_certificate(plan.database, region.name) for region in plan.regions}) == 3
    assert "*.cockroachdb.sql.svc.west.mesh" in node_certificate_sans(plan.database, "west")
    assert "kubernetes west.mesh" in alias_zone(". {\n kubernetes cluster.local\n}", plan.region("west"))
    assert not alias_zone(". {\n kubernetes west.mesh\n}", plan.region("west"))


@pytest.mark.parametrize("resolves", [True, False])
def test_mirrored_services_pass_the_gate_only_if_names_resolve(resolves):
    plan, mesh, clusters = fake_mesh(merged(BASE, read_case(Path(__file__).with_name("dns-mirrored-services.yaml"))))
    by_region = dict(mesh.each_region(lambda cluster: list_dns(cluster, plan)))
    addresses = (IPv4Address("192.0.2.1"),) if resolves else ()
    responses = tuple(replace(answer, addresses=addresses) for answer in dns_answers(plan, clusters, by_region))
    facts = replace(merge_objects(by_region), responses=responses)
    ids = {f"NET-DNS-{number:03}" for number in CONFIGURATION}
    verdicts = (check.function(plan, facts) for check in checks_on("dns") if check.requirement in ids)
    unmet = (verdict for verdict in verdicts if verdict.outcome.value != "met")
    assert {bool(verdict.findings) and all(gap.controls for gap in verdict.findings) for verdict in unmet} == {resolves}
