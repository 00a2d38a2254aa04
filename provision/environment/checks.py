"""Cross-field validation of the environment file, and checks of the kubeconfigs and key files that it references."""

from collections.abc import Iterable, Iterator
from functools import cache
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations
from pathlib import Path
from stat import S_IRWXG, S_IRWXO, S_ISREG
from typing import assert_never
from urllib.parse import urlsplit

from meshproof.kube.config import Kubeconfig, read_kubeconfig
from meshproof.kube.errors import KubeconfigError
from meshproof.model.cidr import ADDRESS_BITS, covers, overlaps, parse_ipv4
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.formatting import format_list
from meshproof.model.plan import CLOUDS, CLUSTERSET_DOMAIN, DNS_HOST, REGIONAL_KEYS, BgpTopology, RegionPlan
from meshproof.model.setup import SetupStep
from meshproof.model.tier import Tier
from meshproof.model.values import serialize_port_range
from meshproof.provision.environment.errors import Location, Problem, one_of
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.policy_checks import check_policy
from meshproof.provision.environment.provider_checks import check_provider
from meshproof.provision.environment.section_checks import check_cni, check_database, check_gate
from meshproof.provision.environment.sections.provider import AwsSettings, SshSettings

RESERVED_ASNS = {0: "RFC 7607", 23456: "AS_TRANS, RFC 6793", 65535: "RFC 7300"}
CILIUM_CLUSTER_IDS = range(1, 512)
"""The valid Cilium cluster ids. Ids above 255 require `max-connected-clusters=511`."""
MAX_PEERING_MTU = {"aws": 8500}
"""Largest MTU, in bytes, of inter-region VPC peering."""
MAX_BULK_TRANSFER_S = 600
"""The longest bulk transfer in seconds. With its timeout, it must end well before the probe pods expire."""

PROFILE_CNIS = {"aws-calico": Cni.CALICO_BGP, "azure-cilium": Cni.CILIUM_CLUSTERMESH}
"""The CNI that each built-in profile implies."""


def check_plan(environment: Environment) -> Iterator[Problem]:
    """Yield the inconsistencies between fields, without opening the files that they reference."""
    yield from _check_profile(environment)
    yield from check_cni(environment)
    yield from _check_cloud(environment)
    yield from _check_administrators(environment)
    yield from _check_open_ports(environment)
    for index, region in enumerate(environment.regions):
        at: Location = ("regions", index)
        yield from _check_region_cidrs(region, at)
        yield from _check_blocks(environment, region, at)
        yield from _check_mesh_identity(environment, region, at)
        yield from _check_reflectors(environment, region, at)
    yield from _check_duplicates(environment)
    yield from _check_clusterset(environment)
    yield from _check_overlaps(environment)
    yield from _check_ipv6(environment)
    yield from _check_region_references(environment)
    yield from _check_external_hosts(environment)
    yield from check_database(environment)
    yield from check_policy(environment)
    yield from check_gate(environment)
    yield from _check_host_network(environment)
    yield from _check_bulk_transfer(environment)
    yield from _check_lab(environment)
    yield from check_provider(environment)


def _check_bulk_transfer(environment: Environment) -> Iterator[Problem]:
    if environment.bulk_bytes > (limit := MAX_BULK_TRANSFER_S * environment.budgets.throughput):
        problem = f"takes over {MAX_BULK_TRANSFER_S} s at {environment.budgets.throughput_mbps} Mbit/s"
        advice = f"at most {limit}, or a higher budgets.throughput_mbps"
        yield Problem(("bulk_bytes",), problem, advice, str(environment.bulk_bytes))


def check_key_files(environment: Environment) -> Iterator[Problem]:
    """Verify that the referenced files exist and that only their owner can access keys and passwords."""
    ssh, access = environment.ssh, environment.database and environment.database.access
    if isinstance(facts := environment.underlay.cloud_facts, Path):
        yield from _check_file(("underlay", "cloud_facts"), facts, "the verifier")
    if ssh:
        yield from _check_file(("ssh", "identity_file"), ssh.identity_file, "ssh", secret=True)
        yield from _check_file(("ssh", "known_hosts"), ssh.known_hosts, "ssh")
    if access:
        at: Location = ("database", "access")
        for key in ("ca_file", "console_ca_file", "certificate", "key", "password_file"):
            secret = key in ("key", "password_file")
            yield from _check_file((*at, key), getattr(access, key), "the SQL client", secret=secret)


def _check_file(at: Location, path: Path | None, reader: str, *, secret: bool = False) -> Iterator[Problem]:
    if path is None:
        return
    advice = f"a local file that {reader} can read"
    try:
        mode = path.stat().st_mode
    except OSError as error:
        yield Problem(at, f"cannot be used: {error.strerror}", advice, str(path))
        return
    if not S_ISREG(mode):
        yield Problem(at, "is not a file", advice, str(path))
    elif secret and mode & (S_IRWXG | S_IRWXO):
        yield Problem(at, f"is accessible to group or others, so {reader} rejects it", f"chmod 600 {path}", str(path))


_NO_UNUSED_CONTEXT = (
    "a context for this region; other regions use all that it has. If the region was removed, remove its entry"
)


def check_kubeconfigs(environment: Environment) -> Iterator[Problem]:
    """Verify that each region's context exists, verifies TLS and points to a distinct cluster."""
    if environment.provider.kind != "attach" and environment.kubeconfig is None:
        return
    servers: dict[str, RegionPlan] = {}
    unreadable: set[Path] = set()
    read = cache(read_kubeconfig)
    for index, region in enumerate(environment.regions):
        path, context = environment.kubeconfig_of(region), environment.context_of(region)
        if path in unreadable:
            continue
        try:
            kubeconfig = read(path)
        except KubeconfigError as error:
            unreadable.add(path)
            yield Problem(
                ("regions", index, "kubeconfig") if region.kubeconfig else ("kubeconfig",),
                str(error),
                "a readable kubeconfig; a relative path is resolved against the environment file's directory",
                str(path),
            )
            continue
        at: Location = ("regions", index, "context")
        if context in kubeconfig.contexts:
            yield from _check_context(kubeconfig, context, at, region, servers)
            continue
        used = {
            environment.context_of(region)
            for region in environment.regions
            if environment.kubeconfig_of(region) == path
        }
        unused = [name for name in kubeconfig.contexts if name not in used]
        advice = one_of(context, unused) if unused else _NO_UNUSED_CONTEXT
        yield Problem(at, f"is not a context of {kubeconfig.path}", advice, context)


def _check_context(
    kubeconfig: Kubeconfig, context: str, at: Location, region: RegionPlan, servers: dict[str, RegionPlan]
) -> Iterator[Problem]:
    try:
        cluster = kubeconfig.cluster(context)
    except KubeconfigError as error:
        yield Problem(at, f"cannot be used: {kubeconfig.path} {error}", "a context whose cluster has a server", context)
        return
    server = cluster.server
    # A gateway can serve many clusters at one URL and select one by user or by SNI.
    route = (
        f"{_normalize_server(server)} {cluster.proxy_url} {cluster.tls_server_name} {kubeconfig.context(context).user}"
    )
    if not server:
        yield Problem(at, f"has no cluster in {kubeconfig.path}", "a context whose cluster has a server", context)
    elif cluster.insecure_skip_tls_verify:
        yield Problem(
            at,
            f"does not verify its server's certificate: insecure-skip-tls-verify in {kubeconfig.path}",
            "certificate-authority-data instead; results from an unauthenticated server cannot be trusted",
            context,
        )
    elif other := servers.get(route):
        yield Problem(
            at, f"points to the same cluster as region {other.name}", "a separate cluster", f"{context} ({server})"
        )
    else:
        servers[route] = region


def _normalize_server(url: str) -> str:
    try:
        parts = urlsplit(url if "//" in url else f"https://{url}")
        return f"{(parts.hostname or '').rstrip('.')}:{parts.port or 443}{parts.path.rstrip('/')}"
    except ValueError:  # the Kubernetes client reports the malformed URL
        return url


def _check_profile(environment: Environment) -> Iterator[Problem]:
    kind = PROFILE_CNIS.get(environment.profile, environment.cni)
    if kind is not environment.cni:
        yield Problem(
            ("profile",),
            f"conflicts with cni.kind {environment.cni.value}",
            f"{kind.value} as cni.kind, or a different profile",
            environment.profile,
        )


def _check_cloud(environment: Environment) -> Iterator[Problem]:
    cloud = environment.underlay.cloud
    implied = CLOUDS.get(environment.profile, cloud)
    if implied != cloud:
        yield Problem(
            ("underlay", "cloud"),
            f"conflicts with profile {environment.profile}",
            f"{implied}, or a different profile",
            environment.underlay.cloud,
        )
    elif cloud == "azure" and environment.encapsulation is Encapsulation.IPIP:
        yield Problem(
            ("cni", "encapsulation"),
            "is not supported on Azure, which drops IP-in-IP",
            Encapsulation.VXLAN.value,
            environment.encapsulation.value,
        )
    if not environment.underlay.admits_probes and environment.cni is not Cni.NATIVE:
        yield Problem(("underlay", "probe_traffic"), "can be false with cni.kind native only", "true", "false")
    source = environment.underlay.cloud_facts
    in_cloud_regions = isinstance(source, str) or environment.provider.kind == cloud
    if environment.underlay.global_vpc and cloud in ("aws", "azure") and in_cloud_regions:
        yield Problem(("underlay", "global_vpc"), f"is impossible on {cloud}, whose VPCs are regional", "false", "true")
    if cloud != "other" and isinstance(source, str) and source != cloud:
        yield Problem(("underlay", "cloud_facts"), f"conflicts with the regions' cloud, {cloud}", cloud, source)
    if environment.underlay.path_mtu > (largest := MAX_PEERING_MTU.get(cloud, environment.underlay.path_mtu)):
        yield Problem(
            ("underlay", "path_mtu"),
            f"exceeds the inter-region MTU of {cloud}",
            f"at most {largest}",
            str(environment.underlay.path_mtu),
        )


def _check_administrators(environment: Environment) -> Iterator[Problem]:
    administrators = environment.underlay.administrators
    for index, source in enumerate(administrators):
        at: Location = ("underlay", "administrators", index)
        for other in administrators[:index]:
            if source.overlaps(other):
                yield Problem(at, f"overlaps {other}", "each address once", str(source))
        for location, region, cidr in _planned_cidrs(environment):
            if location[-1] in ("pod_cidr", "service_cidr") and source.overlaps(cidr):
                yield Problem(
                    at,
                    f"overlaps {location[-1]} {cidr} of {region.name}",
                    "source CIDRs outside the pod and service CIDRs",
                    str(source),
                )


def _check_open_ports(environment: Environment) -> Iterator[Problem]:
    ranges = environment.underlay.open_ports
    for index, (first, last) in enumerate(ranges):
        for low, high in ranges[:index]:
            if first <= high and low <= last:
                yield Problem(
                    ("underlay", "open_ports", index),
                    f"overlaps {serialize_port_range((low, high))}",
                    "each port once",
                    str(serialize_port_range((first, last))),
                )


def _check_region_cidrs(region: RegionPlan, at: Location) -> Iterator[Problem]:
    for cidr in region.node_cidrs:
        if region.networks and not covers(region.networks, cidr):
            yield Problem(
                (*at, "node_cidr"), "is not inside network", f"a subnet of {format_list(region.networks)}", str(cidr)
            )
    if (maximum := region.max_node_count) and maximum < region.node_count:
        yield Problem((*at, "max_node_count"), "is below node_count", f"at least {region.node_count}", str(maximum))
    usable = sum(max(cidr.num_addresses - 2, 1) for cidr in region.node_cidrs)
    if region.node_count > usable:
        yield Problem(
            (*at, "node_count"),
            f"exceeds the usable addresses of node_cidr {format_list(region.node_cidrs)}",
            f"at most {usable}, or a larger subnet",
            str(region.node_count),
        )
    services = region.service_cidr
    if services.num_addresses <= DNS_HOST + 1 and region.dns_address == services[-1]:
        yield Problem((*at, "service_cidr"), "has no tenth address", "a larger CIDR, or dns_address", str(services))
    elif region.dns_address.is_link_local:
        expected = "the ClusterIP of the DNS Service; NodeLocal DNSCache or Cloud DNS belongs in node_local_dns"
        yield Problem((*at, "dns_address"), "is link-local", expected, str(region.dns_address))
    elif region.dns_address not in services:
        yield Problem(
            (*at, "dns_address"),
            f"is not in service_cidr {services}",
            f"an address in that CIDR, like {services[min(DNS_HOST, services.num_addresses - 1)]}",
            str(region.dns_address),
        )


def _check_clusterset(environment: Environment) -> Iterator[Problem]:
    ids = [region.clusterset_id for region in environment.regions]
    for index, region in enumerate(environment.regions):
        if region.cluster_domain == CLUSTERSET_DOMAIN:
            expected = "the cluster's own domain, and clusterset_id"
            yield Problem(
                ("regions", index, "cluster_domain"), "is shared by all clusters", expected, CLUSTERSET_DOMAIN
            )
        if any(ids) and ids[index] in (None, *ids[:index]):
            problem = "is not unique" if ids[index] else "is missing"
            yield Problem(("regions", index, "clusterset_id"), problem, "a different ID in every region, or none")


def _check_ipv6(environment: Environment) -> Iterator[Problem]:
    """Verify that all regions or none have an IPv6 pod CIDR, and that the CIDRs are disjoint."""
    regions = environment.regions
    declared = [region.name for region in regions if region.ipv6_pod_cidr]
    for index, region in enumerate(regions if declared else ()):
        at, cidr = ("regions", index, "ipv6_pod_cidr"), region.ipv6_pod_cidr
        if cidr is None:
            yield Problem(at, f"is missing, but {declared[0]} has one", "an IPv6 pod CIDR in every region or in none")
            continue
        if environment.provider.kind != "attach":
            yield Problem(at, "needs existing clusters: provisioning is IPv4 only", "provider.kind attach", str(cidr))
        for other in regions[:index]:
            if other.ipv6_pod_cidr and cidr.overlaps(other.ipv6_pod_cidr):
                yield Problem(at, f"overlaps {other.ipv6_pod_cidr} of {other.name}", "a distinct CIDR", str(cidr))


def _check_blocks(environment: Environment, region: RegionPlan, at: Location) -> Iterator[Problem]:
    size, pods = region.block_size, max(region.pod_cidrs, key=lambda cidr: cidr.prefixlen)
    chosen = size not in (environment.cni.traits.block_size, ADDRESS_BITS)
    location = (*at, "block_size" if chosen else "pod_cidr")
    value = str(size) if chosen else f"{pods} with blocks of /{size}"
    if size < pods.prefixlen:
        yield Problem(
            location, f"makes blocks larger than pod_cidr {pods}", f"a block_size from {pods.prefixlen} to 32", value
        )
    elif (blocks := sum(2 ** (size - cidr.prefixlen) for cidr in region.pod_cidrs)) < region.node_count:
        yield Problem(
            location,
            f"leaves {blocks} blocks for {region.node_count} nodes",
            "at least one block for each node: smaller blocks or a larger pod_cidr",
            value,
        )


def _check_mesh_identity(environment: Environment, region: RegionPlan, at: Location) -> Iterator[Problem]:
    kind = environment.cni
    match kind:
        case Cni.CALICO_BGP:
            yield from _check_bgp_identity(environment, region, at)
        case Cni.CILIUM_CLUSTERMESH:
            yield from _without_effect(kind, region, at, "as_number")
            yield from _check_cilium_identity(region, at)
        case Cni.NATIVE:
            yield from _without_effect(kind, region, at, "as_number", "cluster_id", "cluster_name")
        case _:
            assert_never(kind)


def _without_effect(kind: Cni, region: RegionPlan, at: Location, *keys: str) -> Iterator[Problem]:
    for key in keys:
        if (value := getattr(region, key)) not in (None, ""):
            yield Problem((*at, key), f"has no effect with {kind.value}", f"no {key}", str(value))


def _check_cilium_identity(region: RegionPlan, at: Location) -> Iterator[Problem]:
    if region.cluster_id is None:
        yield Problem((*at, "cluster_id"), "is missing", "the Cluster Mesh id, like cluster_id: 1")
    elif not region.cluster_id.isdecimal() or int(region.cluster_id) not in CILIUM_CLUSTER_IDS:
        yield Problem((*at, "cluster_id"), "is not a Cilium cluster id", "a number from 1 to 511", region.cluster_id)


def _check_bgp_identity(environment: Environment, region: RegionPlan, at: Location) -> Iterator[Problem]:
    if region.as_number is None and environment.bgp is not BgpTopology.NONE:
        yield Problem((*at, "as_number"), "is missing", "the cluster's ASN, like as_number: 64512")
    elif region.as_number in RESERVED_ASNS:
        yield Problem(
            (*at, "as_number"),
            f"is reserved ({RESERVED_ASNS[region.as_number]})",
            "a private ASN: 64512 to 65534, or 4200000000 to 4294967294",
            str(region.as_number),
        )
    if region.cluster_id is not None and parse_ipv4(region.cluster_id) is None:
        yield Problem(
            (*at, "cluster_id"),
            "is not a route reflector cluster id",
            "dotted-quad notation, like 244.0.0.1",
            region.cluster_id,
        )


def _check_reflectors(environment: Environment, region: RegionPlan, at: Location) -> Iterator[Problem]:
    reflectors, location = region.route_reflectors, (*at, "route_reflectors")
    if reflectors is None:
        return
    if environment.cni is not Cni.CALICO_BGP:
        yield Problem(location, f"has no effect with {environment.cni.value}", "no route_reflectors")
    elif (reflectors.label is None) == (not reflectors.nodes):
        yield Problem(
            location,
            "selects no node" if reflectors.label is None else "has both label and nodes",
            "either label: key=value or nodes: [name, ...]",
        )
    elif len(set(reflectors.nodes)) < len(reflectors.nodes):
        yield Problem((*location, "nodes"), "lists a node twice", "each node once", ", ".join(reflectors.nodes))
    elif len(reflectors.nodes) > region.node_count:
        yield Problem(
            (*location, "nodes"),
            "has more entries than node_count",
            f"at most {region.node_count} nodes",
            ", ".join(reflectors.nodes),
        )


def _check_duplicates(environment: Environment) -> Iterator[Problem]:
    regions = environment.regions
    yield from _check_unique("name", [region.name for region in regions], regions, "a unique name")
    contexts = [f"{environment.kubeconfig_of(region)} {environment.context_of(region)}" for region in regions]
    display_values = [environment.context_of(region) for region in regions]
    yield from _check_unique("context", contexts, regions, "a unique context", display_values)
    # A route reflector's cluster id does not leave its AS (RFC 4456, section 8).
    ids = [(region.as_number, region.cluster_id) if region.cluster_id else None for region in regions]
    yield from _check_unique("cluster_id", ids, regions, "a unique cluster id", [str(r.cluster_id) for r in regions])
    declared = {region.cluster_name for region in regions}
    names = [region.cluster_name or (region.name if region.name in declared else None) for region in regions]
    yield from _check_unique("cluster_name", names, regions, "a unique name")


def _check_unique(
    key: str,
    values: Iterable[object],
    regions: tuple[RegionPlan, ...],
    advice: str,
    display_values: list[str] | None = None,
) -> Iterator[Problem]:
    first: dict[object, int] = {}
    for index, value in enumerate(values):
        if value is None:
            continue
        other = first.setdefault(value, index)
        if other != index:
            yield Problem(
                ("regions", index, key),
                f"is also used by {regions[other].name}" if key != "name" else f"is also used by regions[{other}]",
                advice,
                display_values[index] if display_values else str(value),
            )


def _check_overlaps(environment: Environment) -> Iterator[Problem]:
    """Report overlapping CIDRs. Service CIDRs may overlap each other unless they are routed between clusters."""
    for (a_at, a_region, a), (b_at, b_region, b) in combinations(_planned_cidrs(environment), 2):
        if a_region is b_region and b_at[-1] == "pod_cidr" and _pods_share_vpc(environment, a_region):
            continue
        subnets = {"node_cidr", "pod_cidr"} if environment.may_share_pod_subnets(a_region, b_region) else {"node_cidr"}
        shared_subnet = a_region is not b_region and {a_at[-1], b_at[-1]} <= subnets
        if shared_subnet and not _selects_by_node_cidr(environment):
            continue
        both_services = a_at[-1] == b_at[-1] == "service_cidr"
        if a.overlaps(b) and not (both_services and not environment.services_routed):
            same_vpc = a == b and a_at[-1] == b_at[-1] == "network"
            hint = "; if clusters share a VPC, omit network, or set underlay.global_vpc if all do" if same_vpc else ""
            if a_region is not b_region and not same_vpc:
                hint = f"; if both are in use, give the clusters {SetupStep.CIDRS.value} before any other step"
            if shared_subnet:
                hint = f"; clusters cannot share a subnet with {_selects_by_node_cidr(environment)}"
            yield Problem(
                b_at,
                f"overlaps {a_at[-1]} {a} of {'the same region' if a_region is b_region else a_region.name}",
                f"a CIDR that overlaps no other, in this or any other region{hint}",
                str(b),
            )


def _selects_by_node_cidr(environment: Environment) -> str:
    """Return the name of a setting that needs a separate `node_cidr` in each region; "" if none is in use."""
    settings = {
        f"provider {environment.provider.kind}": environment.provider.kind != "attach",
        "underlay.cloud_facts": environment.underlay.cloud_facts,
        "outages.cloud": environment.outages.cloud,
        "outages.partition_image": environment.outages.partition_image,
    }
    return next((name for name, value in settings.items() if value), "")


def _pods_share_vpc(environment: Environment, region: RegionPlan) -> bool:
    """Return whether a region's pod CIDR is allowed to overlap its VPC.

    That requires no encapsulation. If the CIDR overlaps a node subnet, pod addresses must also be allocated as /32s.
    """
    return environment.encapsulation is Encapsulation.NONE and (
        region.block_size == ADDRESS_BITS or not overlaps(region.pod_cidrs, *region.node_cidrs)
    )


def _planned_cidrs(environment: Environment) -> Iterator[tuple[Location, RegionPlan, IPv4Network]]:
    for index, region in enumerate(environment.regions):
        at: Location = ("regions", index)
        # network contains node_cidr, so only one of the two is compared. A global VPC belongs to no one region.
        if region.networks and not environment.underlay.global_vpc:
            yield from (((*at, "network"), region, cidr) for cidr in region.networks)
        else:
            yield from (((*at, "node_cidr"), region, cidr) for cidr in region.node_cidrs)
        yield from (((*at, "pod_cidr"), region, cidr) for cidr in region.pod_cidrs)
        yield (*at, "service_cidr"), region, region.service_cidr


def _check_region_references(environment: Environment) -> Iterator[Problem]:
    known = [region.name for region in environment.regions]
    references: list[tuple[Location, str]] = []
    if environment.database:
        for key in ("namespaces", *(f"{key}_by_region" for key in REGIONAL_KEYS)):
            references += [(("database", key, name), name) for name, _ in getattr(environment.database, key)]
        addresses = environment.database.access.addresses if environment.database.access else {}
        references += [(("database", "access", "addresses", name), name) for name in addresses]
    if environment.policy:
        references += [
            (("policy", "allow", index, "regions", position), name)
            for index, flow in enumerate(environment.policy.all_flows)
            for position, name in enumerate(flow.regions)
        ]
    if isinstance(provider := environment.provider, AwsSettings):
        references += [
            (("provider", key, name), name) for key in ("zones", "images") for name in getattr(provider, key)
        ]
    if isinstance(provider, SshSettings):
        references += [
            (("provider", "hosts", index, "region"), host.region) for index, host in enumerate(provider.hosts)
        ]
    for location, name in references:
        if name not in known:
            yield Problem(location, "is not a region of this file", one_of(name, known), name)


def _check_external_hosts(environment: Environment) -> Iterator[Problem]:
    """Report external hosts that are inside a region, and an unauthorized host in an administrator CIDR."""
    hosts: list[tuple[Location, IPv4Address]] = []
    if environment.egress:
        hosts.append((("egress", "address"), environment.egress.address))
    if environment.outside and environment.outside.address:
        hosts.append((("outside", "address"), environment.outside.address))
    for location, address in hosts:
        for at, region, cidr in _planned_cidrs(environment):
            if address in cidr:
                yield Problem(
                    location, f"is inside {at[-1]} {cidr} of {region.name}", "a host outside every region", str(address)
                )
        for source in environment.underlay.administrators:
            if location[0] == "outside" and address in source:
                yield Problem(
                    location, f"is inside underlay.administrators {source}", "an unauthorized host", str(address)
                )


def _check_host_network(environment: Environment) -> Iterator[Problem]:
    probes = environment.probes
    for key in probes.node_access_keys:
        value = str(getattr(probes, key)).lower()
        if probes.host_network is False:
            expected = f"host_network: true as well, or no {key}"
            yield Problem(("probes", key), "requires hostNetwork probe pods", expected, value)
        elif environment.access_tier < Tier.NODE_ACCESS:
            expected = f"tier: {Tier.NODE_ACCESS} or higher, or no {key}"
            yield Problem(("probes", key), f"is above the tier {environment.access_tier}", expected, value)


def _check_lab(environment: Environment) -> Iterator[Problem]:
    if environment.provider.kind != "lab":
        return
    for key in ("outside", "ssh"):
        if getattr(environment, key) is not None:
            yield Problem((key,), "has no effect with provider lab", f"no {key}: the lab provides it")
    if environment.underlay.cloud_facts:
        yield Problem(
            ("underlay", "cloud_facts"), "has no effect with provider lab", "no cloud_facts: the lab provides them"
        )
    if environment.database and environment.database.access:
        yield Problem(
            ("database", "access"), "has no effect with provider lab", "no access: the lab logs in with its own keys"
        )
