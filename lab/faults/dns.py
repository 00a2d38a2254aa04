"""Cluster DNS faults (NET-DNS): Corefiles, upstream servers, lost responses and database pod records."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any

from analysis.core.layer import Layer
from analysis.facts import POSTGRESQL, SecurityRule
from lab.faults.model import Confirm, Control, Create, Fault, FaultError, NftFilter, Patch
from lab.faults.steps.cloud import edit_security_group, security_group_has, with_rule
from lab.faults.steps.node import command_succeeds, drop_in_region, in_node, node_location, table_is_loaded
from lab.faults.steps.objects import EditObject, SyncVolumes, field_equals, item_paths
from lab.kube.objects import is_ready
from lab.network.cloud import ANY_SOURCE, UDP
from lab.topology import DATABASE_REPLICAS, LabNode, LabRegion, LabTopology

COREFILE = "/api/v1/namespaces/kube-system/configmaps/coredns"
DEPLOYMENT = "/apis/apps/v1/namespaces/kube-system/deployments/coredns"
DOMAIN = "svc.cluster.local"
_SERVERS = "/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app=kube-dns"
_SYSTEM_SERVICES = "/api/v1/namespaces/kube-system/services"
_STALE_PORT = 32123
_OPENED_PORT = 30053
_UNREACHABLE_RESOLVER = "198.51.100.99"

_ZONE_UNRESOLVED = frozenset({"NET-DNS-006", "NET-DNS-007", "NET-DNS-008", "NET-DNS-014"})
"""Affected when queries for a remote zone fail immediately."""

_ZONE_TIMES_OUT = _ZONE_UNRESOLVED | {"NET-DNS-005", "NET-DNS-010", "NET-DNS-013"}
"""Affected when queries for a remote zone time out."""

CorefileEdit = Callable[[str], str]


@dataclass(frozen=True)
class EditCorefile:
    """Edit a cluster's Corefile. Its servers reload it."""

    region: LabRegion
    change: CorefileEdit

    def apply(self, control: Control) -> dict[str, Any]:
        """Write the Corefile and return the previous ConfigMap."""
        edit = EditObject(self.region.name, COREFILE, self._patch)
        before: dict[str, Any] = SyncVolumes(self.region.name, _SERVERS, edit).apply(control)
        return before

    def heal(self, control: Control, saved: dict[str, Any]) -> None:
        """Restore the ConfigMap and replace the servers, whose caches hold the results of the fault."""
        control.replace(self.region.name, COREFILE, saved)
        for path in item_paths(control, self.region.name, _SERVERS):
            control.delete(self.region.name, path)

    def _patch(self, config_map: dict[str, Any]) -> dict[str, Any]:
        text = self.change(config_map["data"]["Corefile"])
        if text == config_map["data"]["Corefile"]:
            raise FaultError(f"{self.region.name}: the edit does not change the Corefile")
        return {"data": {"Corefile": text}}


def _zone(region: LabRegion) -> str:
    return f"{region.name}.{DOMAIN}"


def _pod_fqdn(region: LabRegion, number: int = 0) -> str:
    return f"cockroachdb-{number}.cockroachdb.{_zone(region)}"


def _server_block(text: str, region: LabRegion) -> str:
    start = text.index(f"{_zone(region)}:53 {{")
    return text[start : text.index("\n}\n", start) + len("\n}\n")]


def _add_block(name: str, targets: Iterable[str]) -> CorefileEdit:
    block = f"{name}:53 {{\n    errors\n    cache 2\n    forward . {' '.join(targets)}\n}}\n"
    return lambda text: text + block


def _upstream_addresses(lab: LabTopology, region: LabRegion) -> list[str]:
    """Return a region's DNS ClusterIP if service CIDRs are routed, otherwise its NodePort on every node."""
    if lab.plan.services_routed:
        return [str(region.plan.dns_address)]
    return [f"{node.address}:{region.dns_port}" for node in region.nodes]


def _set_upstreams(region: LabRegion, targets: Iterable[str]) -> CorefileEdit:

    def change(text: str) -> str:
        block = _server_block(text, region)
        lines = [f"    forward . {' '.join(targets)}" if "forward ." in line else line for line in block.splitlines()]
        return text.replace(block, "\n".join(lines) + "\n")

    return change


_QUERY_SCRIPT = """
import socket, struct, sys
server, port, name, tcp = sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4] == "tcp"
labels = b"".join(bytes([len(word)]) + word.encode() for word in name.split("."))
query = struct.pack("!6H", 7, 0x100, 1, 0, 0, 0) + labels + b"\\0\\0\\1\\0\\1"
sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM)
sock.settimeout(2)
try:
    sock.connect((server, port))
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


def _query_returns(
    source: LabRegion,
    name: str,
    predicate: Callable[[str], bool],
    *,
    server_at: tuple[str, int] | None = None,
    tcp: bool = False,
) -> Confirm:
    """Confirm the result of an A query from a pod in `source`, sent to its cluster DNS by default."""
    address, port = server_at or (str(source.plan.dns_address), 53)
    argv = ["python3", "-I", "-S", "-c", _QUERY_SCRIPT, address, str(port), name, "tcp" if tcp else "udp"]
    return lambda control: predicate(control.run(f"{source.name}/cockroachdb-0", argv).out.strip())


def _unresolved(source: LabRegion, name: str) -> Confirm:
    return _query_returns(source, name, lambda response: not response.startswith("0 ") or response == "0 0")


def _resolves(source: LabRegion, name: str) -> Confirm:
    return _query_returns(source, name, lambda response: response.startswith("0 ") and response != "0 0")


def _reload_failed(lab: LabTopology, node: LabNode) -> Confirm:
    grep = "grep -Eq 'reload failed|parse failed' /var/log/pods/kube-system_coredns-*/coredns/*.log"
    return command_succeeds(node_location(node), in_node(node, "sh", "-c", grep))


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the DNS faults for a lab."""
    first, second, third = lab.regions[:3]
    return (
        *_corefile_faults(lab, first, second, third),
        *_upstream_faults(lab, first, second, third),
        *_transport_faults(lab, first, second, third),
        *_pod_record_faults(second),
        _restart_fails(lab, first, second),
        _single_replica_restart_fails(lab, third, second),
    )


def _corefile_faults(lab: LabTopology, first: LabRegion, second: LabRegion, third: LabRegion) -> tuple[Fault, ...]:
    typo = _misspell(third.name)
    k3s_faults = () if lab.plan.services_routed else (_belongs_to_k3s(second),)
    return (
        *k3s_faults,
        Fault(
            name="remote-zone-missing",
            summary=f"{second.name} has no server block for the zone of {third.name}",
            layer=Layer.DNS,
            requirement="NET-DNS-001",
            steps=(EditCorefile(second, lambda text: text.replace(_server_block(text, third), "")),),
            confirm=_unresolved(second, _pod_fqdn(third)),
            follows=_ZONE_UNRESOLVED,
        ),
        Fault(
            name="own-zone-forwarded",
            summary=f"{second.name} forwards its own zone to {first.name}, which forwards it back",
            layer=Layer.DNS,
            requirement="NET-DNS-002",
            steps=(EditCorefile(second, _add_block(_zone(second), _upstream_addresses(lab, first))),),
            confirm=_unresolved(second, _pod_fqdn(second)),
            follows=_ZONE_TIMES_OUT | {"NET-DNS-011", "NET-DNS-016"},
        ),
        Fault(
            name="forwarding-loop",
            summary=f"{first.name} and {second.name} forward the zone of {third.name} to each other",
            layer=Layer.DNS,
            requirement="NET-DNS-002",
            steps=(
                EditCorefile(first, _set_upstreams(third, _upstream_addresses(lab, second))),
                EditCorefile(second, _set_upstreams(third, _upstream_addresses(lab, first))),
            ),
            confirm=_unresolved(second, _pod_fqdn(third)),
            follows=_ZONE_TIMES_OUT | {"NET-DNS-016"},
        ),
        Fault(
            name="zone-typo",
            summary=f"{second.name} misspells the zone of {third.name} as {typo!r}",
            layer=Layer.DNS,
            requirement="NET-DNS-003",
            steps=(EditCorefile(second, lambda text: text.replace(_zone(third), f"{typo}.{DOMAIN}")),),
            confirm=_unresolved(second, _pod_fqdn(third)),
            follows=_ZONE_UNRESOLVED | {"NET-DNS-001"},
        ),
        Fault(
            name="extra-brace",
            summary=f"the Corefile of {second.name} has an extra closing brace; the servers keep the previous one",
            layer=Layer.DNS,
            requirement="NET-DNS-004",
            steps=(
                EditCorefile(
                    second, lambda text: text.replace(_server_block(text, first), _server_block(text, first) + "}\n")
                ),
            ),
            confirm=_reload_failed(lab, second.nodes[0]),
        ),
        Fault(
            name="private-names-shared",
            summary=f"{second.name} forwards the zone of kube-system to {third.name}",
            layer=Layer.DNS,
            requirement="NET-DNS-018",
            steps=(EditCorefile(second, _add_block(f"kube-system.{DOMAIN}", _upstream_addresses(lab, third))),),
            # The name of kube-dns is forwarded too, so it no longer identifies the responding cluster.
            confirm=_query_returns(
                second, f"kube-dns.kube-system.{DOMAIN}", lambda response: response.startswith("0 1")
            ),
            follows=frozenset({"NET-DNS-001", "NET-DNS-003", "NET-POD-008"}),
        ),
        Fault(
            name="dns-ttl-too-long",
            summary=f"records of {first.name} have a TTL of one hour, and {third.name} caches them that long",
            layer=Layer.DNS,
            requirement="NET-DNS-011",
            steps=(
                # On real nodes, the root zone's cache also limits the TTL.
                EditCorefile(first, lambda text: re.sub(r"(ttl|cache(?= 2\n +loop)) 2\n", r"\1 3600\n", text)),
                EditCorefile(
                    third,
                    lambda text: text.replace(
                        _server_block(text, first), _server_block(text, first).replace("cache 2", "cache 3600")
                    ),
                ),
            ),
            confirm=_resolves(third, _pod_fqdn(first)),
        ),
    )


def _belongs_to_k3s(region: LabRegion) -> Fault:
    annotation, addon = "objectset.rio.cattle.io/owner-gvk", "k3s.cattle.io/v1, Kind=Addon"
    return Fault(
        name="corefile-belongs-to-k3s",
        summary=f"remote zones in {region.name} are in a ConfigMap that k3s overwrites at every start",
        layer=Layer.DNS,
        requirement="NET-DNS-016",
        steps=(Patch(region.name, COREFILE, {"metadata": {"annotations": {annotation: addon}}}),),
        confirm=field_equals(region.name, COREFILE, ("metadata", "annotations", annotation), addon),
    )


def _upstream_faults(lab: LabTopology, first: LabRegion, second: LabRegion, third: LabRegion) -> tuple[Fault, ...]:
    routed = lab.plan.services_routed
    stale = [str(third.plan.service_cidr[99])] if routed else [f"{n.address}:{_STALE_PORT}" for n in third.nodes]
    port = 53 if routed else third.dns_port
    address = str(third.plan.dns_address) if routed else "{ " + ", ".join(str(n.address) for n in third.nodes) + " }"
    queries = f"ip daddr {address} meta l4proto {{ tcp, udp }} th dport {port}"
    service_checks = frozenset({"NET-POD-008"}) if routed else frozenset()
    faults = (
        Fault(
            name="stale-forward-address",
            summary=f"{second.name} forwards the zone of {third.name} to a stale address",
            layer=Layer.DNS,
            requirement="NET-DNS-005",
            steps=(EditCorefile(second, _set_upstreams(third, stale)),),
            confirm=_unresolved(second, _pod_fqdn(third)),
            follows=_ZONE_TIMES_OUT,
        ),
        Fault(
            name="all-forwarders-dead",
            summary=f"pods in {second.name} cannot reach any DNS server of {third.name}",
            layer=Layer.DNS,
            requirement="NET-DNS-005",
            steps=drop_in_region(second, queries),
            confirm=_unresolved(second, f"nonexistent.{_zone(third)}"),
            follows=_ZONE_TIMES_OUT | service_checks,
        ),
        Fault(
            name="external-names-broken",
            summary=f"{second.name} forwards external names to a resolver that does not exist",
            layer=Layer.DNS,
            requirement="NET-DNS-012",
            steps=(EditCorefile(second, lambda text: text.replace("/etc/resolv.conf", _UNREACHABLE_RESOLVER)),),
            confirm=_unresolved(second, str(lab.plan.external_name)),
            follows=frozenset({"NET-DNS-015"}),
        ),
        Fault(
            name="external-names-by-another-cluster",
            summary=f"{second.name} forwards external names to {third.name}",
            layer=Layer.DNS,
            requirement="NET-DNS-015",
            steps=(
                EditCorefile(
                    second, lambda text: text.replace("/etc/resolv.conf", " ".join(_upstream_addresses(lab, third)))
                ),
            ),
            confirm=_resolves(second, str(lab.plan.external_name)),
        ),
        Fault(
            name="single-dns-server",
            summary=f"{third.name} has a single DNS replica",
            layer=Layer.DNS,
            requirement="NET-DNS-014",
            steps=(Patch(third.name, DEPLOYMENT, {"spec": {"replicas": 1}}),),
            confirm=field_equals(third.name, DEPLOYMENT, ("status", "replicas"), 1),
        ),
    )
    if routed:
        return faults
    node = third.nodes[-1]
    return (
        *faults,
        Fault(
            name="one-forwarder-dead",
            summary=f"{node.name}, one upstream for the zone of {third.name}, does not respond",
            layer=Layer.DNS,
            requirement="NET-DNS-005",
            steps=(
                NftFilter(
                    node_location(node),
                    "  chain prerouting { type filter hook prerouting priority raw; "
                    f"ip daddr {node.address} udp dport {third.dns_port} counter drop; }}",
                ),
            ),
            confirm=table_is_loaded(node_location(node)),
            follows=frozenset({"NET-DNS-006", "NET-DNS-008", "NET-DNS-010", "NET-DNS-014", "NET-DNS-016"}),
        ),
        Fault(
            name="one-upstream-only",
            summary=f"{second.name} forwards the zone of {third.name} to a single node",
            layer=Layer.DNS,
            requirement="NET-DNS-014",
            steps=(EditCorefile(second, _set_upstreams(third, _upstream_addresses(lab, third)[:1])),),
            confirm=_resolves(second, _pod_fqdn(third)),
        ),
    )


def _transport_faults(lab: LabTopology, first: LabRegion, second: LabRegion, third: LabRegion) -> tuple[Fault, ...]:
    routed = lab.plan.services_routed
    port = 53 if routed else third.dns_port
    address = str(third.plan.dns_address) if routed else "{ " + ", ".join(str(n.address) for n in third.nodes) + " }"
    nxdomain = f"ip saddr {address} udp sport {port} @th,92,4 3"
    node_port = third.dns_port if not routed else _OPENED_PORT
    rule = SecurityRule("DnsForAll", True, UDP, (ANY_SOURCE,), ports=(node_port, node_port), priority=340)
    service = f"{_SYSTEM_SERVICES}/{'kube-dns' if routed else 'kube-dns-lb'}"
    ports = [
        {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53, "nodePort": _OPENED_PORT},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53},
    ]
    tcp_lost = (
        drop_in_region(second, f"ip daddr {address} tcp dport 53")
        if routed
        else (Patch(third.name, service, {"spec": {"ports": [_udp_port(third)]}}),)
    )
    return (
        Fault(
            name="nxdomain-dropped",
            summary=f"NXDOMAIN responses from {third.name} to {second.name} are dropped",
            layer=Layer.DNS,
            requirement="NET-DNS-010",
            steps=drop_in_region(second, nxdomain),
            confirm=_query_returns(
                second, f"nonexistent.{_zone(third)}", lambda response: not response.startswith("3 ")
            ),
            # The lab's DNS servers forward TCP queries over UDP.
            follows=frozenset({"NET-DNS-005", "NET-DNS-013", "NET-DNS-014"}),
        ),
        Fault(
            name="udp-only",
            summary=f"DNS of {third.name} is unreachable over TCP from {second.name}",
            layer=Layer.DNS,
            requirement="NET-DNS-013",
            steps=tcp_lost,
            confirm=_query_returns(
                second,
                f"nothing.{_zone(third)}",
                lambda response: not response.startswith("3 "),
                server_at=(str(third.plan.dns_address if routed else third.nodes[0].address), port),
                tcp=True,
            ),
            follows=frozenset({"NET-POD-008"}),
        ),
        Fault(
            name="dns-open-to-the-internet",
            summary=f"the security group of {third.name} allows DNS from any source",
            layer=Layer.DNS,
            requirement="NET-DNS-017",
            steps=(
                *((Patch(third.name, service, {"spec": {"type": "NodePort", "ports": ports}}),) if routed else ()),
                edit_security_group(lab, third, with_rule(rule)),
            ),
            confirm=security_group_has(lab, third, r"DnsForAll"),
            follows=frozenset({"NET-UNDR-013", "NET-UNDR-014", "NET-UNDR-015"}),
        ),
    )


def _pod_record_faults(region: LabRegion) -> tuple[Fault, ...]:
    services = f"/api/v1/namespaces/{region.name}/services"
    slices = f"/apis/discovery.k8s.io/v1/namespaces/{region.name}/endpointslices"
    stateful_set = f"/apis/apps/v1/namespaces/{region.name}/statefulsets/cockroachdb"
    stale_address = str(region.nodes[-1].block[-2])
    replicas = DATABASE_REPLICAS[POSTGRESQL]
    last_only = {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": replicas - 1}}}
    last_pod = f"/api/v1/namespaces/{region.name}/pods/cockroachdb-{replicas - 1}"
    return (
        Fault(
            name="duplicate-pod-record",
            summary=f"a stale EndpointSlice gives cockroachdb-0 in {region.name} a second A record",
            layer=Layer.DNS,
            requirement="NET-DNS-006",
            steps=(Create(region.name, slices, _endpoint_slice("stray-member", stale_address, "cockroachdb-0")),),
            confirm=_query_returns(region, _pod_fqdn(region), lambda response: response == "0 2"),
            follows=frozenset({"NET-DNS-007", "NET-DNS-008"}),
        ),
        Fault(
            name="search-list-broken",
            summary=f"a database pod of {region.name} uses its node's resolver, without the cluster's search list",
            layer=Layer.DNS,
            requirement="NET-DNS-007",
            steps=(
                Patch(
                    region.name, stateful_set, {"spec": {**last_only, "template": {"spec": {"dnsPolicy": "Default"}}}}
                ),
            ),
            confirm=_pod_recreated(region, last_pod, ("spec", "dnsPolicy"), "Default"),
        ),
        Fault(
            name="stale-headless-endpoint",
            summary=f"the headless Service of {region.name} lists an address that no database pod has",
            layer=Layer.DNS,
            requirement="NET-DNS-008",
            steps=(Create(region.name, slices, _endpoint_slice("stray-address", stale_address, None)),),
            confirm=_query_returns(
                region, f"cockroachdb.{_zone(region)}", lambda response: response == f"0 {replicas + 1}"
            ),
        ),
        Fault(
            name="unready-pods-unpublished",
            summary=f"the headless Service of {region.name} omits pods that are not Ready",
            layer=Layer.DNS,
            requirement="NET-DNS-009",
            steps=(Patch(region.name, f"{services}/cockroachdb", {"spec": {"publishNotReadyAddresses": None}}),),
            confirm=field_equals(region.name, f"{services}/cockroachdb", ("spec", "publishNotReadyAddresses"), None),
        ),
        Fault(
            name="wrong-subdomain",
            summary=f"the subdomain of a database pod in {region.name} is not the headless Service",
            layer=Layer.DNS,
            requirement="NET-DNS-019",
            steps=(
                Patch(
                    region.name,
                    stateful_set,
                    {
                        "spec": {
                            **last_only,
                            "serviceName": "cockroachdb-public",
                            "template": {"metadata": {"annotations": {"meshproof/fault": "wrong-subdomain"}}},
                        }
                    },
                ),
            ),
            confirm=_pod_recreated(region, last_pod, ("spec", "subdomain"), "cockroachdb-public"),
            follows=frozenset({"NET-DNS-006", "NET-DNS-007", "NET-DNS-008"}),
        ),
    )


def _single_replica_restart_fails(lab: LabTopology, region: LabRegion, other: LabRegion) -> Fault:
    base = _restart_fails(lab, region, other)
    return replace(
        base,
        name="single-dns-server-fails-on-restart",
        summary=f"{region.name} has a single DNS replica, which cannot restart with its Corefile",
        requirement="NET-DNS-014",
        steps=(Patch(region.name, DEPLOYMENT, {"spec": {"replicas": 1}}), *base.steps),
        confirm=lambda control: any(_reload_failed(lab, node)(control) for node in region.nodes),
    )


def _restart_fails(lab: LabTopology, region: LabRegion, other: LabRegion) -> Fault:
    return Fault(
        name="dns-servers-fail-on-restart",
        summary=f"the DNS servers of {region.name} failed to reload their Corefile and cannot restart with it",
        layer=Layer.DNS,
        requirement="NET-DNS-016",
        steps=(
            EditCorefile(
                region,
                lambda text: text.replace(
                    _server_block(text, other), _server_block(text, other).replace("errors", "erorrs")
                ),
            ),
        ),
        confirm=_reload_failed(lab, region.nodes[0]),
        follows=frozenset({"NET-DNS-004"}),
    )


def _misspell(name: str) -> str:
    """Transpose two letters, as in "northeurpoe"."""
    return name.replace("west", "wset") if "west" in name else f"{name[:-3]}{name[-2]}{name[-3]}{name[-1]}"


def _udp_port(region: LabRegion) -> dict[str, Any]:
    return {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53, "nodePort": region.dns_port}


def _endpoint_slice(name: str, address: str, hostname: str | None) -> dict[str, Any]:
    endpoint = {"addresses": [address], "conditions": {"ready": True}}
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": "cockroachdb"}},
        "addressType": "IPv4",
        "endpoints": [{**endpoint, "hostname": hostname} if hostname else endpoint],
        "ports": [{"name": "grpc", "port": 26257, "protocol": "TCP"}],
    }


def _pod_recreated(region: LabRegion, pod: str, keys: tuple[str, ...], value: object) -> Confirm:
    """Confirm that a pod was recreated with the field value and is Ready."""
    has_value = field_equals(region.name, pod, keys, value)

    def confirm(control: Control) -> bool:
        return has_value(control) and is_ready(control.get(region.name, pod) or {})

    return confirm
