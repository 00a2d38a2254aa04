"""Cluster DNS faults (NET-DNS): Corefiles, upstream servers, lost responses and database pod records."""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import LabAdmin, in_node, node_location
from meshproof.lab.network.cloud import ANY_SOURCE, UDP
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.facts import SecurityRule
from meshproof.model.formatting import qualify_name
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import DATABASE_POD_DOWN, REMOTE_DNS
from tests.trials.faults.model import Confirm, Create, Delete, Fault, NftFilter, Patch, Step
from tests.trials.faults.steps.cloud import add_rule
from tests.trials.faults.steps.database import stateful_set_path
from tests.trials.faults.steps.database_client import pod_path
from tests.trials.faults.steps.node import chain, command_succeeds, drop_in_region, drop_on_node, python
from tests.trials.faults.steps.objects import (
    EditObject,
    SyncVolumes,
    all_of,
    field_equals,
    item_paths,
    set_container_fields,
)

COREFILE = "/api/v1/namespaces/kube-system/configmaps/coredns"
DEPLOYMENT = "/apis/apps/v1/namespaces/kube-system/deployments/coredns"
DOMAIN = "svc.cluster.local"
_SERVERS = "/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app=kube-dns"
_SERVICE = "/api/v1/namespaces/kube-system/services/kube-dns"
_STALE_PORT = 32123
_OPENED_PORT = 30053
_UNREACHABLE_RESOLVER = "198.51.100.99"

_ZONE_UNRESOLVED = frozenset({"NET-DNS-006", "NET-DNS-007", "NET-DNS-014"})
"""Affected when queries for a remote zone fail immediately."""

_ZONE_TIMES_OUT = _ZONE_UNRESOLVED | {"NET-DNS-005", "NET-DNS-010", "NET-DNS-013"}
"""Affected when queries for a remote zone time out."""

CorefileEdit = Callable[[str], str]


@dataclass(frozen=True)
class EditCorefile:
    """A fault step that edits a cluster's Corefile, which the CoreDNS pods then reload."""

    region: LabRegion
    change: CorefileEdit

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Write the Corefile and return the previous ConfigMap."""
        edit = EditObject(self.region.name, COREFILE, self._patch)
        before: dict[str, Any] = SyncVolumes(self.region.name, _SERVERS, edit).apply(admin)
        return before

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Restore the CoreDNS ConfigMap, and delete the CoreDNS pods to discard their cached responses."""
        admin.replace(self.region.name, COREFILE, saved)
        for path in item_paths(admin, self.region.name, _SERVERS):
            admin.delete(self.region.name, path)

    def _patch(self, config_map: dict[str, Any]) -> dict[str, Any]:
        return {"data": {"Corefile": self.change(config_map["data"]["Corefile"])}}


@dataclass(frozen=True)
class Recreate:
    """A fault step that deletes a Kubernetes object and recreates it, to change immutable fields of its `spec`."""

    region: str
    path: str
    spec: dict[str, Any]

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Recreate the object and return its previous content."""
        delete = Delete(self.region, self.path)
        before = delete.apply(admin)
        delete.heal(admin, before | {"spec": before["spec"] | self.spec})
        return before

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Recreate the object with its previous content."""
        admin.delete(self.region, self.path)
        Delete(self.region, self.path).heal(admin, saved)


@dataclass(frozen=True)
class DropAtServer:
    """A fault step that drops packets on the node of a region's first DNS pod.

    `match` is the nftables match for the packets. `{pod}` in it stands for the DNS pod's IP.
    """

    region: LabRegion
    match: str

    def apply(self, admin: LabAdmin) -> None:
        """Load an nftables rule that drops the matching packets on the node of the region's first DNS pod."""
        pod = (admin.get(self.region.name, _SERVERS) or {})["items"][0]
        node = next(node for node in self.region.nodes if node.name == pod["spec"]["nodeName"])
        drop_on_node(node, self.match.replace("{pod}", pod["status"]["podIP"])).apply(admin)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the injected nftables table from every node of the region."""
        for node in self.region.nodes:
            drop_on_node(node, "").heal(admin, None)


@dataclass(frozen=True)
class CutServerFromApi:
    """Drop the packets from the API server to a region's first DNS pod, which stays Ready."""

    region: LabRegion

    def apply(self, admin: LabAdmin) -> str:
        """Drop the API server's packets with nftables in the region's first DNS pod; return the pod's API path."""
        path = item_paths(admin, self.region.name, _SERVERS)[0]
        rule = f"ip saddr {self.region.plan.service_cidr[1]} counter drop"
        NftFilter(f"{self.region.name}/kube-system/{path.rpartition('/')[2]}", chain("input", rule)).apply(admin)
        return path

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Delete the DNS pod that was cut off, which would otherwise take up to a minute to reconnect."""
        admin.delete(self.region.name, saved)


def _zone(region: LabRegion) -> str:
    return f"{region.name}.{DOMAIN}"


def _pod_fqdn(region: LabRegion) -> str:
    return f"cockroachdb-0.cockroachdb.{_zone(region)}"


def _in_block(region: LabRegion, pattern: str, replacement: str) -> CorefileEdit:
    block = re.compile(rf"^{re.escape(_zone(region))}:53 {{.*?^}}\n", re.MULTILINE | re.DOTALL)
    return lambda text: block.sub(lambda match: re.sub(pattern, replacement, match[0]), text)


def _add_block(name: str, targets: Iterable[str]) -> CorefileEdit:
    block = f"{name}:53 {{\n    errors\n    cache 2\n    forward . {' '.join(targets)}\n}}\n"
    return lambda text: text + block


def _upstream_addresses(lab: LabTopology, region: LabRegion) -> list[str]:
    """Return a region's DNS addresses: the ClusterIP if service CIDRs are routed, else each node's IP and NodePort."""
    if lab.plan.services_routed:
        return [str(region.plan.dns_address)]
    return [f"{node.address}:{region.dns_port}" for node in region.nodes]


def _set_upstreams(region: LabRegion, targets: Iterable[str]) -> CorefileEdit:
    return _in_block(region, r"forward \. .*", f"forward . {' '.join(targets)}")


_QUERY_SCRIPT = """
import socket, struct, sys
server, name, tcp = sys.argv[1], sys.argv[2], sys.argv[3] == "tcp"
labels = b"".join(bytes([len(word)]) + word.encode() for word in name.split("."))
query = struct.pack("!6H", 7, 0x100, 1, 0, 0, 0) + labels + b"\\0\\0\\1\\0\\1"
sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM)
sock.settimeout(2)
try:
    sock.connect((server, 53))
    sock.send((struct.pack("!H", len(query)) if tcp else b"") + query)
    response = sock.recv(4096)[2 if tcp else 0:]
    if tcp and len(response) < 12:
        response += sock.recv(4096)
except OSError:
    print("no response")
else:
    print(response[3] & 15, struct.unpack_from("!H", response, 6)[0])
"""
"""Prints "RCODE ANCOUNT" for an A query, or "no response". Independent of the probe agent."""


def _query_returns(source: LabRegion, name: str, predicate: Callable[[str], bool], *, tcp: bool = False) -> Confirm:
    """`predicate` is given "RCODE ANCOUNT" of an A query from a pod in `source`, or "no response"."""
    argv = python(_QUERY_SCRIPT, str(source.plan.dns_address), name, "tcp" if tcp else "udp")
    return lambda admin: predicate(admin.run(f"{source.name}/cockroachdb-0", argv).out.strip())


def _unresolved(source: LabRegion, name: str) -> Confirm:
    return _query_returns(source, name, lambda response: not response.startswith("0 ") or response == "0 0")


def _resolves(source: LabRegion, name: str) -> Confirm:
    return _query_returns(source, name, lambda response: response.startswith("0 ") and response != "0 0")


def _reload_failed(region: LabRegion) -> Confirm:
    grep = "grep -Eq 'reload failed|parse failed' /var/log/pods/kube-system_coredns-*/coredns/*.log"
    logged = [command_succeeds(node_location(node), in_node(node, "sh", "-c", grep)) for node in region.nodes]
    return lambda admin: any(confirm(admin) for confirm in logged)


def _server_ports(lab: LabTopology) -> Iterator[Fault]:
    region, port = lab.regions[2], 8053

    def retarget(service: dict[str, Any]) -> dict[str, Any]:
        ports = service["spec"]["ports"]
        return {"spec": {"ports": [each | {"targetPort": port} if each["port"] == 53 else each for each in ports]}}

    name = region.plan.api_service_name
    query = python(_QUERY_SCRIPT, str(region.plan.dns_address), name, "udp")
    yield Fault(
        name="policy-dns-target-port-blocked",
        summary=f"CoreDNS of {region.name} listens on {port} behind its Service, and the policy allows only 53",
        layer=Layer.POLICY,
        requirement="NET-POL-009",
        steps=(
            EditCorefile(region, lambda text: text.replace(":53 {", f":{port} {{")),
            EditObject(region.name, _SERVICE, retarget),
        ),
        confirm=all_of(
            lambda admin: admin.run(f"{region.name}/demo-1-1", query).out.strip() == "0 1", _unresolved(region, name)
        ),
        follows=frozenset({"NET-DNS-007"}),
    )


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults of cluster DNS."""
    for kind in (_corefiles, _upstreams, _transport, _nodes_and_replicas, _real_clients, _pod_records, _server_ports):
        yield from kind(lab)


def _fault(
    name: str,
    summary: str,
    requirement: str,
    *steps: Step,
    confirm: Confirm = lambda _admin: True,
    follows: Iterable[str] = (),
    layer: Layer = Layer.DNS,
) -> Fault:
    return Fault(
        name=name,
        summary=summary,
        layer=layer,
        requirement=requirement,
        steps=steps,
        confirm=confirm,
        follows=frozenset(follows),
    )


def _corefiles(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    yield _fault(
        "remote-zone-missing",
        f"{second.name} has no server block for the zone of {third.name}",
        "NET-DNS-001",
        EditCorefile(second, _in_block(third, r"(?s).+", "")),
        confirm=_unresolved(second, _pod_fqdn(third)),
        follows=_ZONE_UNRESOLVED,
    )
    yield _fault(
        "own-zone-forwarded",
        f"{second.name} forwards its own zone to {first.name}, which forwards it back",
        "NET-DNS-002",
        EditCorefile(second, _add_block(_zone(second), _upstream_addresses(lab, first))),
        confirm=_unresolved(second, _pod_fqdn(second)),
        follows=_ZONE_TIMES_OUT | {"NET-DNS-011", "NET-DNS-016"},
    )
    yield _fault(
        "extra-brace",
        f"the Corefile of {second.name} has an extra closing brace; the servers keep the previous one",
        "NET-DNS-004",
        EditCorefile(second, _in_block(first, r"}\n\Z", "}\n}\n")),
        confirm=_reload_failed(second),
    )
    yield _fault(
        "dns-ttl-too-long",
        f"records of {first.name} have a TTL of one hour, and {third.name} caches them that long",
        "NET-DNS-011",
        # The root zone's cache also limits the TTL.
        EditCorefile(first, lambda text: re.sub(r"(ttl|cache(?= 2\n +loop)) 2\n", r"\1 3600\n", text)),
        EditCorefile(third, _in_block(first, "cache 2", "cache 3600")),
        confirm=_resolves(third, _pod_fqdn(first)),
    )
    yield _fault(
        "single-dns-server-fails-on-restart",
        f"{third.name} has a single DNS replica, which cannot restart with its Corefile",
        "NET-DNS-014",
        Patch(third.name, DEPLOYMENT, {"spec": {"replicas": 1}}),
        EditCorefile(third, _in_block(second, "errors", "erorrs")),
        confirm=all_of(field_equals(third.name, DEPLOYMENT, ("status", "replicas"), 1), _reload_failed(third)),
        follows={"NET-DNS-004"},
    )
    yield Fault(
        name="dns-servers-fail-on-restart",
        summary=f"the DNS servers of {first.name} failed to reload their Corefile and cannot restart with it",
        layer=Layer.DNS,
        requirement="NET-DNS-016",
        steps=(EditCorefile(first, _in_block(second, "errors", "erorrs")),),
        confirm=_reload_failed(first),
        follows=frozenset({"NET-DNS-004"}),
        waived=("NET-DNS-004",),
    )
    owner = {"objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon"}
    yield _fault(
        "corefile-belongs-to-k3s",
        f"remote zones in {second.name} are in a ConfigMap that is marked to be overwritten at every start",
        "NET-DNS-016",
        Patch(second.name, COREFILE, {"metadata": {"annotations": owner}}),
    )
    yield _fault(
        "private-names-shared",
        f"{second.name} forwards the zone of kube-system to {third.name}",
        "NET-DNS-001",
        EditCorefile(second, _add_block(f"kube-system.{DOMAIN}", _upstream_addresses(lab, third))),
        # The name of kube-dns is forwarded too, so it no longer identifies the responding cluster.
        confirm=_query_returns(second, f"kube-dns.kube-system.{DOMAIN}", lambda response: response.startswith("0 1")),
        follows={"NET-POD-008"},
    )


def _upstreams(lab: LabTopology) -> Iterator[Fault]:
    _, second, third = lab.regions
    routed, upstreams = lab.plan.services_routed, _upstream_addresses(lab, third)
    stale = [str(third.plan.service_cidr[99])] if routed else [f"{n.address}:{_STALE_PORT}" for n in third.nodes]
    yield _fault(
        "stale-forward-address",
        f"{second.name} forwards the zone of {third.name} to a stale address",
        "NET-DNS-005",
        EditCorefile(second, _set_upstreams(third, stale)),
        confirm=_unresolved(second, _pod_fqdn(third)),
        follows=_ZONE_TIMES_OUT,
    )
    yield _fault(
        "external-names-broken",
        f"{second.name} forwards external names to a resolver that does not exist",
        "NET-DNS-012",
        EditCorefile(second, lambda text: text.replace("/etc/resolv.conf", _UNREACHABLE_RESOLVER)),
        confirm=_unresolved(second, str(lab.plan.dns.external_name)),
        follows={"NET-DNS-015"},
    )
    yield _fault(
        "single-dns-server",
        f"{third.name} has a single DNS replica",
        "NET-DNS-014",
        Patch(third.name, DEPLOYMENT, {"spec": {"replicas": 1}}),
        confirm=field_equals(third.name, DEPLOYMENT, ("status", "replicas"), 1),
    )
    yield _fault(
        "external-names-by-another-cluster",
        f"{second.name} forwards external names to {third.name}",
        "NET-DNS-015",
        EditCorefile(second, lambda text: text.replace("/etc/resolv.conf", " ".join(upstreams))),
        confirm=_resolves(second, str(lab.plan.dns.external_name)),
    )
    if routed:
        return
    node = third.nodes[-1]
    yield _fault(
        "one-forwarder-dead",
        f"{node.name}, one upstream for the zone of {third.name}, does not respond",
        "NET-DNS-005",
        drop_on_node(node, f"ip daddr {node.address} udp dport {third.dns_port}", "prerouting"),
        follows={"NET-DNS-006", "NET-DNS-010", "NET-DNS-014", "NET-DNS-016"},
    )
    yield _fault(
        "one-upstream-only",
        f"{second.name} forwards the zone of {third.name} to a single node",
        "NET-DNS-014",
        EditCorefile(second, _set_upstreams(third, upstreams[:1])),
    )


def _transport(lab: LabTopology) -> Iterator[Fault]:
    _, second, third = lab.regions
    routed = lab.plan.services_routed
    addresses = [str(third.plan.dns_address)] if routed else [str(node.address) for node in third.nodes]
    servers, port = f"{{ {', '.join(addresses)} }}", 53 if routed else third.dns_port
    missing = f"nonexistent.{_zone(third)}"

    def is_not_nxdomain(response: str) -> bool:
        return not response.startswith("3 ")

    yield _fault(
        "all-forwarders-dead",
        f"pods in {second.name} cannot reach any DNS server of {third.name}",
        "NET-DNS-005",
        *drop_in_region(second, f"ip daddr {servers} meta l4proto {{ tcp, udp }} th dport {port}"),
        confirm=_query_returns(second, missing, is_not_nxdomain),
        follows=_ZONE_TIMES_OUT | ({"NET-POD-008"} if routed else set()),
    )
    yield _fault(
        "nxdomain-dropped",
        f"NXDOMAIN responses from {third.name} to {second.name} are dropped",
        "NET-DNS-010",
        *drop_in_region(second, f"ip saddr {servers} udp sport {port} @th,92,4 3"),
        confirm=_query_returns(second, missing, is_not_nxdomain),
        follows={"NET-DNS-005", "NET-DNS-013", "NET-DNS-014"},
    )
    yield _fault(
        "udp-only",
        f"DNS of {third.name} is unreachable over TCP from {second.name}",
        "NET-DNS-013",
        *drop_in_region(second, f"ip daddr {servers} tcp dport {port}"),
        confirm=_query_returns(second, missing, is_not_nxdomain, tcp=True),
        follows={"NET-POD-008"},
    )
    node_port = _OPENED_PORT if routed else third.dns_port
    ports = [
        {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53, "nodePort": node_port},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53},
    ]
    yield _fault(
        "dns-open-to-the-internet",
        f"the security group of {third.name} allows DNS from any source",
        "NET-DNS-017",
        *([Patch(third.name, _SERVICE, {"spec": {"type": "NodePort", "ports": ports}})] if routed else []),
        add_rule(lab, third, SecurityRule("DnsForAll", True, UDP, (ANY_SOURCE,), (node_port, node_port), priority=340)),
        follows={"NET-UNDR-013", "NET-UNDR-014", "NET-UNDR-015"},
    )


def _nodes_and_replicas(lab: LabTopology) -> Iterator[Fault]:
    _, second, third = lab.regions
    node, service = second.nodes[-1], f"ip daddr {second.plan.dns_address} meta l4proto {{ tcp, udp }} th dport 53"
    single_queries = REMOTE_DNS | {"NET-POD-008", "NET-DNS-012", "NET-DNS-015"}
    for name, summary, match in (
        ("dns-service-dropped-on-one-node", "all queries", service),
        ("dns-loss-on-one-node", "one query in five", f"{service} numgen random mod 5 == 0"),
        ("dns-light-loss-on-one-node", "one query in 16", f"{service} numgen inc mod 16 == 0"),
        ("dns-backend-dead-on-one-node", "one flow in three", f"{service} jhash th sport mod 3 == 0"),
    ):
        step = drop_on_node(node, match, "prerouting")
        fault = _fault(name, f"{node.name} drops {summary} to the DNS Service", "NET-DNS-012", step)
        yield replace(fault, follows=single_queries | DATABASE_POD_DOWN, place=qualify_name((second.name, node.name)))
    addresses = (upstream.partition(":")[0] for upstream in _upstream_addresses(lab, third))
    upstream = f"ip saddr {{pod}} ip daddr {{ {', '.join(addresses)} }}"
    for name, summary, requirement, match in (
        ("dns-pod-without-upstream", f"cannot reach the DNS of {third.name}", "NET-DNS-010", upstream),
        (
            "dns-pod-loses-queries",
            "loses one query in five",
            "NET-DNS-012",
            "ip daddr {pod} udp dport 53 numgen random mod 5 == 0",
        ),
    ):
        at_server = DropAtServer(second, match)
        yield _fault(name, f"one DNS pod of {second.name} {summary}", requirement, at_server, follows=single_queries)
    yield Fault(
        name="dns-pod-stale",
        summary=f"one DNS pod of {second.name} gets no packets from the API server, and serves what it knew",
        layer=Layer.DNS,
        requirement="NET-DNS-012",
        steps=(CutServerFromApi(second),),
        follows=frozenset({"NET-DNS-011"}),
        place=f"{second.name}/coredns-*",
    )
    yield _fault(
        "crash-looping-dns-pod",
        f"the new DNS pods of {third.name} exit at once, and one old pod still serves",
        "NET-DNS-004",
        set_container_fields(third.name, DEPLOYMENT, command=["false"]),
        confirm=_server_keeps_restarting(third),
        follows={"NET-DNS-014", "NET-DNS-016"},
        layer=Layer.AVAILABILITY,
    )


def _real_clients(lab: LabTopology) -> Iterator[Fault]:
    _, second, third = lab.regions
    node, queries = second.nodes[-1], f"ip daddr {second.plan.dns_address} udp dport 53"
    # The record type follows the headers of UDP and DNS, and the name, which is two bytes longer on the wire.
    type_offset = 8 * (8 + 12 + len(_pod_fqdn(third)) + 2)
    yield _fault(
        "aaaa-queries-dropped",
        f"{second.name} drops the AAAA queries for the database pods of {third.name}",
        "NET-DNS-006",
        *drop_in_region(second, f"{queries} @th,{type_offset},16 28", "prerouting"),
        follows=DATABASE_POD_DOWN,
    )
    yield Fault(
        name="edns-queries-dropped-on-one-node",
        summary=f"{node.name} drops the queries with EDNS, which Go sends and libc does not",
        layer=Layer.DNS,
        requirement="NET-DNS-012",
        steps=(drop_on_node(node, f"{queries} @th,144,16 1", "prerouting"),),  # ARCOUNT
        follows=REMOTE_DNS | DATABASE_POD_DOWN,
        place=qualify_name((second.name, node.name)),
    )


def _server_keeps_restarting(region: LabRegion) -> Confirm:
    def confirm(admin: LabAdmin) -> bool:
        pods = (admin.get(region.name, _SERVERS) or {})["items"]
        containers = (container for pod in pods for container in pod["status"].get("containerStatuses", ()))
        return any(container["restartCount"] > 1 and not container["ready"] for container in containers)

    return confirm


def _pod_records(lab: LabTopology) -> Iterator[Fault]:
    region, plan = lab.regions[1], database_of(lab.plan)
    stateful_set, pod = stateful_set_path(plan, region), pod_path(plan, region.name)
    service = f"/api/v1/namespaces/{region.name}/services/{plan.service}"
    running = field_equals(region.name, pod, ("status", "phase"), "Running")
    yield _fault(
        "duplicate-pod-record",
        f"a stale EndpointSlice gives cockroachdb-0 in {region.name} a second A record",
        "NET-DNS-006",
        _add_stale_endpoint(region),
        confirm=_query_returns(region, _pod_fqdn(region), lambda response: response == "0 2"),
        follows={"NET-DNS-007"},
    )
    yield _fault(
        "search-list-broken",
        f"a database pod of {region.name} uses its node's resolver, without the cluster's search list",
        "NET-DNS-007",
        Patch(region.name, stateful_set, {"spec": {"template": {"spec": {"dnsPolicy": "Default"}}}}),
        confirm=all_of(field_equals(region.name, pod, ("spec", "dnsPolicy"), "Default"), running),
    )
    yield _fault(
        "unready-pods-unpublished",
        f"the headless Service of {region.name} omits pods that are not Ready",
        "NET-DNS-009",
        Patch(region.name, service, {"spec": {"publishNotReadyAddresses": None}}),
    )
    yield _fault(
        "wrong-subdomain",
        f"the subdomain of a database pod in {region.name} is not the headless Service",
        "NET-DNS-007",
        Recreate(region.name, stateful_set, {"serviceName": plan.public_service}),
        confirm=all_of(field_equals(region.name, pod, ("spec", "subdomain"), plan.public_service), running),
        follows={"NET-DNS-006"},
    )


def _add_stale_endpoint(region: LabRegion) -> Create:
    endpoint = {"addresses": [str(region.nodes[-1].block[-2])], "hostname": "cockroachdb-0"}
    manifest = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "stray", "labels": {"kubernetes.io/service-name": "cockroachdb"}},
        "addressType": "IPv4",
        "endpoints": [endpoint | {"conditions": {"ready": True}}],
        "ports": [{"name": "grpc", "port": 26257, "protocol": "TCP"}],
    }
    return Create(region.name, f"/apis/discovery.k8s.io/v1/namespaces/{region.name}/endpointslices", manifest)
