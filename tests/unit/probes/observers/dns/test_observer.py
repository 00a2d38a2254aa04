"""Test how the DNS observer reads API objects, logs and command output, and builds queries."""

import socket
from dataclasses import replace
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ApiError
from meshproof.lab import database
from meshproof.lab.cluster.dns import corefile, node_port_service
from meshproof.lab.cluster.manifests import config_map
from meshproof.model.facts import (
    COCKROACHDB,
    CloudNetworks,
    DatabasePodDns,
    DnsResponse,
    Gap,
    ProbeOutcome,
    ProbeProtocol,
    QueryPurpose,
)
from meshproof.model.facts.gap import Confirmation
from meshproof.probes.observers.dns import resolution
from meshproof.probes.observers.dns.discovery import find_node_cache
from meshproof.probes.observers.dns.resolution import (
    build_queries,
    join_list,
    list_dns,
    outside_targets,
    parse_log_errors,
    query_with_retry,
    read_member,
    read_service,
)
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.topologies import aws_calico, azure_cilium

RELOADED = ["[INFO] Reloading", "[INFO] plugin/reload: Running configuration SHA512 = 1", "[INFO] Reloading complete"]
REFUSED = ["[INFO] Reloading", "[ERROR] Restart failed: Corefile:12 - Error during parsing: Unknown directive"]


@pytest.mark.parametrize(
    ("lines", "error_count"),
    [([], 0), (RELOADED, 0), (REFUSED, 1), (REFUSED * 2, 1), ([*REFUSED, *RELOADED], 0), ([*RELOADED, *REFUSED], 1)],
)
def test_successful_reload_clears_log_errors(lines, error_count):
    assert len(parse_log_errors(lines)) == error_count


def test_loop_is_log_error():
    assert parse_log_errors(["[FATAL] plugin/loop: Loop (127.0.0.1:53 -> :53) detected for zone ."])


MEMBER = DatabasePodDns("eastus", "cockroachdb-0", "eastus", IPv4Address("10.10.0.7"), ready=True)
SCRIPT_OUTPUT = """\
cockroachdb-0.cockroachdb.eastus.svc.cluster.local
search eastus.svc.cluster.local svc.cluster.local cluster.local
nameserver 10.43.0.10
options ndots:5 timeout:2
= cockroachdb-0.cockroachdb.westus 10.11.0.5 STREAM cockroachdb-0.cockroachdb.westus.svc.cluster.local
10.11.0.5 DGRAM
= cockroachdb-1.cockroachdb.westus
"""


def test_parses_lookup_output():
    member = read_member(MEMBER, SCRIPT_OUTPUT.splitlines())
    assert member.full_name == "cockroachdb-0.cockroachdb.eastus.svc.cluster.local"
    assert member.short_names == (
        ("cockroachdb-0.cockroachdb.westus", IPv4Address("10.11.0.5")),
        ("cockroachdb-1.cockroachdb.westus", None),
    )
    assert member.search == ("eastus.svc.cluster.local", "svc.cluster.local", "cluster.local")
    assert member.ndots == 5


def test_empty_lookup_output():
    member = read_member(MEMBER, [])
    assert (member.full_name, member.short_names) == ("", ())


@pytest.fixture
def cilium():
    return azure_cilium("demo", engine=COCKROACHDB)


def dns_objects(lab, region):
    """Yield the nodes, the Services and pods of DNS and of the database, and the Corefile."""

    def pod(namespace, name, labels, **spec):
        metadata = {"name": name, "namespace": namespace, "labels": labels}
        return {"kind": "Pod", "metadata": metadata, "spec": {"nodeName": region.nodes[0].name, **spec}, "status": {}}

    for node in region.nodes:
        addresses = [{"type": "InternalIP", "address": str(node.address)}]
        yield {"kind": "Node", "metadata": {"name": node.name}, "status": {"addresses": addresses}}
    yield config_map("kube-system", "coredns", {"Corefile": corefile(lab, region)})
    service = node_port_service(region)
    if not lab.plan.services_routed:
        yield service
    ports = [{key: value for key, value in port.items() if key != "nodePort"} for port in service["spec"]["ports"]]
    spec = service["spec"] | {"type": "ClusterIP", "clusterIP": str(region.plan.dns_address), "ports": ports}
    yield service | {"metadata": service["metadata"] | {"name": "kube-dns"}, "spec": spec}
    for number in range(2):
        yield pod("kube-system", f"coredns-{number}", {"k8s-app": "kube-dns"}, containers=[{"name": "coredns"}])
    yield from database.objects(lab, region, lab.plan.database)
    for name in (f"cockroachdb-{number}" for number in range(3)):
        spec = {"hostname": name, "subdomain": "cockroachdb", "containers": [{"name": "cockroachdb"}]}
        yield pod(region.name, name, {"app": "cockroachdb"}, **spec)


class FakeDnsCluster:
    """A fake cluster that serves `dns_objects`."""

    log = recent_log = ""

    def __init__(self, lab, region):
        self.region = region.name
        self._objects = list(dns_objects(lab, region))

    def items(self, path, **query):
        kinds = {"pods": "Pod", "services": "Service", "nodes": "Node", "events": "Event"}
        return [item for item in self._objects if item["kind"] == kinds[path.rpartition("/")[2]]]

    def get(self, path, **query):
        name = path.rpartition("/")[2]
        for item in self._objects:
            if "/configmaps/" in path and item["kind"] == "ConfigMap" and item["metadata"]["name"] == name:
                return item
        raise ApiError(self.region, f"GET {path}", 404, "not found")

    def text(self, path, **query):
        return self.log if "tailLines" in query else self.recent_log


@pytest.mark.parametrize("topology", [aws_calico, azure_cilium])
def test_lists_dns_objects(topology):
    lab = topology("demo", engine=COCKROACHDB)
    region = lab.regions[0]
    listed = list_dns(FakeDnsCluster(lab, region), lab.plan)
    assert listed.configuration.files[0][0] == "coredns/Corefile"
    assert len(listed.servers) == 2
    assert [member.pod for member in listed.members] == ["cockroachdb-0", "cockroachdb-1", "cockroachdb-2"]
    assert {service.name: service.headless for service in listed.services} == {
        "cockroachdb": True,
        "cockroachdb-public": False,
    }
    cluster_ips = {(frontend.address, frontend.port) for frontend in listed.frontends if frontend.internal}
    assert (region.plan.dns_address, 53) in cluster_ips


@pytest.mark.parametrize("ready", [False, True])
def test_servers_that_are_down_are_asked_once_and_not_sampled(make_mesh, monkeypatch, ready):
    lab = aws_calico("demo", engine=COCKROACHDB)
    api, region = FakeDnsCluster(lab, lab.regions[0]), lab.regions[0]
    api.has_namespace = bool
    for pod in api.items("/api/v1/pods"):
        pod["status"]["conditions"] = [{"type": "Ready", "status": str(ready)}]
    dropped = {"outcome": "dropped", "seconds": 6, "detail": ""}
    send = Mock(
        side_effect=lambda _, pod, queries: [resolution.read_dns_response(pod, query, dropped) for query in queries]
    )
    monkeypatch.setattr(resolution, "send_queries", send)
    monkeypatch.setattr(resolution, "sample_services", lambda _mesh, _pods, paths: (tuple(paths), []))
    monkeypatch.setattr(resolution, "follow_in_regions", lambda *_: ([], []))
    resolv_conf = "# nameserver 192.0.2.1\nsearch cluster.local\nnameserver 169.254.20.10\nnameserver 172.20.0.10\n"
    monkeypatch.setattr(resolution, "run_without_control", lambda *_: {"names": [], "configuration": resolv_conf})
    probe = ProbePod(region.name, region.nodes[0].name, "meshproof", "probe", False, IPv4Address("10.10.0.9"))
    dns = resolution.observe_dns(make_mesh(api), ProbeSet("run", "meshproof", "", (probe,)))
    assert dns.nameservers == ((region.name, probe.node, "169.254.20.10"),)
    assert {bool(response.repetition) for response in dns.responses if not response.direct} == {ready}
    assert (bool(dns.samples), bool(dns.gaps_naming("samples"))) == (ready, not ready)


def test_a_cache_pod_that_has_failed_or_is_terminating_is_not_the_cache():
    spec = {"containers": [{"args": ["-localip", "169.254.20.10", "-conf", "/etc/Corefile"]}]}
    running = {"metadata": {}, "spec": spec, "status": {"phase": "Running"}}
    failed = running | {"status": {"phase": "Failed"}}
    terminating = running | {"metadata": {"deletionTimestamp": "2027-01-05T00:00:00Z"}}

    assert find_node_cache([failed, terminating, running]) is running


def test_parse_failure_counts_only_while_recent(cilium):
    api = FakeDnsCluster(cilium, cilium.regions[0])
    api.log = api.recent_log = "[WARNING] plugin/reload: Corefile parse failed: Corefile:9 - Unexpected EOF\n"
    assert all(server.errors for server in list_dns(api, cilium.plan).servers)
    api.recent_log = "[INFO] 10.0.0.1:5 - 7 NOERROR\n"
    assert not any(server.errors for server in list_dns(api, cilium.plan).servers)


def test_detects_k3s_ownership(cilium):
    api = FakeDnsCluster(cilium, cilium.regions[0])
    assert list_dns(api, cilium.plan).configuration.reconciler == ""
    config_map = api.get("/api/v1/namespaces/kube-system/configmaps/coredns")
    config_map["metadata"]["annotations"] = {"objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon"}
    assert list_dns(api, cilium.plan).configuration.reconciler == "k3s"


def test_node_port_frontends(cilium):
    region = cilium.regions[0]
    frontends = [
        frontend
        for frontend in list_dns(FakeDnsCluster(cilium, region), cilium.plan).frontends
        if not frontend.internal
    ]
    assert {frontend.address for frontend in frontends} == {node.address for node in region.nodes}
    assert {frontend.port for frontend in frontends} == {region.dns_port}
    assert {frontend.protocol for frontend in frontends} == {ProbeProtocol.UDP, ProbeProtocol.TCP}


def test_ignores_unrelated_services(cilium):
    frontends = list_dns(FakeDnsCluster(cilium, cilium.regions[0]), cilium.plan).frontends
    assert {frontend.service for frontend in frontends} == {"kube-dns", "kube-dns-lb"}


def list_with_load_balancer(lab, **ingress):
    """List a cluster whose DNS is exposed through a load balancer."""
    api = FakeDnsCluster(lab, lab.regions[0])
    (service,) = [service for service in api.items("/api/v1/services") if service["metadata"]["name"] == "kube-dns-lb"]
    service["status"] = {"loadBalancer": {"ingress": [ingress]}}
    return list_dns(api, lab.plan)


@pytest.mark.parametrize("ingress", [{"ip": "127.0.0.1"}, {"hostname": "localhost"}])
def test_load_balancer_frontends(cilium, ingress):
    listed = list_with_load_balancer(cilium, **ingress)
    (frontends,) = {(str(frontend.address), frontend.port) for frontend in listed.frontends if frontend.balancer}
    assert frontends == ("127.0.0.1", 53)
    assert not listed.gaps


def test_unresolved_load_balancer_is_gap(cilium, monkeypatch):
    def refuse(*_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", refuse)
    listed = list_with_load_balancer(cilium, hostname="dns.elb.example")
    (gap,) = listed.gaps
    assert (gap.region, gap.parts) == (cilium.regions[0].name, ("frontends",))
    assert "dns.elb.example" in gap.error


def test_the_headless_service_publishes_unready_pods(cilium):
    region = cilium.regions[0]
    objects = database.objects(cilium, region, cilium.plan.database)
    (service,) = [
        read_service(region.name, o)
        for o in objects
        if o["metadata"]["name"] == "cockroachdb" and o["kind"] == "Service"
    ]
    assert service.headless
    assert service.publish_not_ready
    assert service.ports == (("grpc", 26257), ("http", 8080))


def test_queries_cover_all_names_and_upstreams(cilium):
    listed = {region.name: list_dns(FakeDnsCluster(cilium, region), cilium.plan) for region in cilium.regions}
    queries = list(build_queries(cilium.plan, "eastus", listed, databases=True))
    for protocol in ProbeProtocol.UDP, ProbeProtocol.TCP:
        names = [query.name for query in queries if query.protocol is protocol and "database" in query.purpose.value]
        assert len(names) == len(set(names)) == 3 * (3 + 3)
        assert "cockroachdb-public.westus.svc.cluster.local" in names
    targets = {(query.server, query.port) for query in queries if query.direct}
    assert targets == {(node.address, r.dns_port) for r in cilium.regions[1:] for node in r.nodes}
    absent = [query.name for query in queries if query.purpose is QueryPurpose.ABSENT and not query.direct]
    assert len(absent) == len(set(absent)) == 4
    without = list(build_queries(cilium.plan, "eastus", listed, databases=False))
    assert not any(query.purpose.value.startswith("database") for query in without)


@pytest.mark.parametrize(
    ("first_result", "retried"),
    [(("NXDOMAIN", 0.1), False), (("NXDOMAIN", 1.2), True), (("SERVFAIL", 0.1), True), (("", 3.0), True)],
    ids=["in-time", "late", "failed", "timeout"],
)
def test_retries_late_or_failed_query_with_new_name(cilium, first_result, retried):
    listed = {region.name: list_dns(FakeDnsCluster(cilium, region), cilium.plan) for region in cilium.regions}
    names = []

    def send(queries):
        code, seconds = ("NXDOMAIN", 0.1) if names else first_result
        names.extend(query.name for query in queries if query.purpose is QueryPurpose.ABSENT)
        outcome = ProbeOutcome.OPEN if code else ProbeOutcome.DROPPED
        return [DnsResponse(*[None] * 9, outcome, code, seconds=seconds) for _ in queries]

    responses = query_with_retry(send, lambda: list(build_queries(cilium.plan, "eastus", listed, databases=False)), 1.0)
    assert (responses[-1].code, responses[-1].seconds) == (("NXDOMAIN", 0.1) if retried else first_result)
    first = f"{first_result[0] or 'no response'} after {first_result[1]} s"
    assert responses[-1].repetition == (Confirmation(first) if retried else None)
    assert len(set(names)) == (12 if retried else 6)


def test_public_addresses_fall_back_to_node_objects(cilium):
    east, west, north = (list_dns(FakeDnsCluster(cilium, region), cilium.plan) for region in cilium.regions)
    networks = CloudNetworks((), gaps=tuple(Gap(region.name, "network", "attach") for region in cilium.regions))
    public = IPv4Address("198.51.100.7")
    first, *others = east.nodes
    east = replace(east, nodes=(replace(first, external_ip=public), *others))
    targets, gaps = outside_targets(networks, {"eastus": east, "westus": west, "northeurope": north})
    assert targets == [("eastus", public, 53), ("eastus", public, cilium.regions[0].dns_port)]
    assert [(gap.region, gap.parts) for gap in gaps] == [("westus", ("outside",)), ("northeurope", ("outside",))]


def test_the_join_list_names_all_pods_of_all_regions(cilium):
    names = join_list(cilium.plan)
    assert len(names) == 9
    assert "cockroachdb-2.cockroachdb.northeurope" in names


@pytest.mark.parametrize(("address", "queried"), [("192.88.99.1", True), ("10.1.1.200", False)])
def test_public_load_balancer_is_an_internet_target(cilium, address, queried):
    targets, _ = outside_targets(CloudNetworks(()), {"eastus": list_with_load_balancer(cilium, ip=address)})
    assert (("eastus", IPv4Address(address), 53) in targets) is queried


@pytest.mark.parametrize(
    ("rounds", "seconds", "disturbed"),
    [
        ([(2, 2)] * 6 + [(0.1, 0.2)], 0.2, False),
        ([(0.1, 2)] * 3 + [(0.1, 0.2)], 0.2, False),
        ([(0.1, 2)] * 4, 2, False),
        ([(2, 2)] * 11, 2, True),
    ],
    ids=["busy-servers", "late-at-first", "always-late", "always-busy"],
)
def test_late_response_is_taken_again_until_it_is_undisturbed(rounds, seconds, disturbed):
    latencies = iter(rounds)

    def send(queries):
        latency = next(latencies)
        return [DnsResponse(*[None] * 9, ProbeOutcome.OPEN, "NXDOMAIN", seconds=latency[query]) for query in queries]

    response = query_with_retry(send, lambda: [0, 1], 1.0)[1]
    assert (response.seconds, bool(response.repetition.control_failure)) == (seconds, disturbed)
    assert next(latencies, None) is None


def test_queries_include_those_of_a_real_lookup(cilium):
    listed = {region.name: list_dns(FakeDnsCluster(cilium, region), cilium.plan) for region in cilium.regions}
    questions = {(query.name, query.kind) for query in build_queries(cilium.plan, "eastus", listed, databases=True)}
    assert questions >= {
        ("cockroachdb-2.cockroachdb.westus.svc.cluster.local", "AAAA"),
        ("cockroachdb-public.westus.svc.cluster.local", "AAAA"),
        ("cockroachdb-0.cockroachdb.westus.eastus.svc.cluster.local", "A"),
    }


@pytest.mark.parametrize(("namespace", "owners"), [("eastus", [("init", "Succeeded")]), ("other-team", [])])
def test_completed_pod_owns_its_address(cilium, namespace, owners):
    api = FakeDnsCluster(cilium, cilium.regions[0])
    status = {"phase": "Succeeded", "podIP": "10.10.0.99"}
    api._objects.append(
        {"kind": "Pod", "metadata": {"name": "init", "namespace": namespace}, "spec": {}, "status": status}
    )
    assert [(owner.pod, owner.state) for owner in list_dns(api, cilium.plan).owners] == owners
