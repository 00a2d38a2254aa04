"""Check IP pools for remote CIDRs, SNAT exemptions and allowed tunnel sources."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Network, collapse_addresses
from itertools import chain

import yaml

from meshproof import ClusterRef, NodeRef, ObjectRef, PathRef, RegionRef, requirement
from meshproof.analysis.routing.calico_objects import (
    Spec,
    create_calico_object,
    patch_calico_object,
    remote_pool_spec,
    tunnel_sources_advice,
)
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.routing.pools import acts_as, describe_tunnel, own_pools, planned_tunnel, tunnel_of
from meshproof.analysis.routing.settings import calico_setting, pool_without_tunnel
from meshproof.model.advice import Fix, FixKind, NextCheck
from meshproof.model.cidr import covers, overlaps
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    Addressing,
    AddressPool,
    Components,
    Datapath,
    FilterSet,
    Forwarding,
    Inventory,
    MeshConfiguration,
    MeshIdentity,
    ReachabilityMatrix,
)
from meshproof.model.facts.findings import gap_findings, missing_node_gaps
from meshproof.model.facts.routing import CALICO_BPF_HOSTS
from meshproof.model.facts.shared_rows import equivalent_nodes, node_tables
from meshproof.model.formatting import (
    NodeKey,
    format_alternatives,
    format_list,
    group_by_location,
    grouped,
    missing_region_gaps,
    qualify_name,
)
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups, format_values
from meshproof.model.plan import BgpTopology, Plan, RegionPlan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding, Findings, Unplanned, Verdict, conclude
from meshproof.suites import skips

TUNNEL_SOURCE_SETS = {
    Encapsulation.IPIP: frozenset({"cali40all-hosts-net"}),
    Encapsulation.VXLAN: frozenset({"cali40all-vxlan-net"}),
}
"""Felix's IP sets of allowed tunnel sources."""

_WITHOUT_POOL = "routes to the CIDR are filtered, and traffic is masqueraded and unencapsulated"

_NO_POOLS = skips.not_applicable_if(lambda plan: plan.cni is Cni.NATIVE, "cni.kind is native: there are no IP pools")
_NO_REMOTE_POOLS = skips.not_applicable_if(
    lambda plan: plan.bgp is BgpTopology.NONE,
    "cni.bgp is none: remote CIDRs need no local IPPool; NET-POD-004 verifies source addresses",
)


@requirement("NET-ROUTE-013")
def test_remote_cidrs_have_disabled_pools(plan: Plan, addressing: Addressing) -> Verdict:
    """Verify that each remote CIDR has a disabled IPPool with matching encapsulation and no SNAT (NET-ROUTE-013)."""
    found = Findings()
    pools = grouped((pool.region, pool) for pool in addressing.pools)
    for region in plan.regions:
        local = pools[region.name]
        if not local:
            continue
        disabled = _disabled_pools(local)
        remote_cidrs = _remote_cidrs(plan, region)
        unplanned = _unplanned_pools(region, disabled, list(remote_cidrs))
        for cidr, (kind, other) in remote_cidrs.items():
            found.examined += 1
            subject = RegionRef(region.name) + f": pool for {cidr}, the {kind} CIDR of " + RegionRef(other.name)
            matching = _matching_pools(cidr, local, disabled)
            if not _pools_cover(matching, cidr):
                if suspects := matching or _spare_pools(local, unplanned):
                    found.violations.append(_other_cidr(subject, plan, addressing, suspects, cidr=cidr, kind=kind))
                else:
                    missing = _missing_pool(subject, plan, local, name=f"{other.name}-{kind}s", cidr=cidr)
                    found.violations.append(_unless_file_is_doubted(missing, plan, addressing, region.name, other.name))
            for pool in matching:
                found.violations += _wrong_pool_settings(subject, plan, addressing, pool, cidr=cidr, owner=other)
        found.add(_check_extra_pools(plan, unplanned))
    return conclude(
        expected="each remote pod or routed service CIDR has a disabled IPPool with matching encapsulation and no SNAT",
        examined=found.examined,
        what="IPPools for remote CIDRs",
        measured=_describe_disabled_pools(addressing),
        violations=found.violations,
        gaps=gap_findings(addressing.gaps) + _pool_gaps(plan, addressing),
        remarks=found.remarks,
    )


def _remote_cidrs(plan: Plan, region: RegionPlan) -> dict[IPv4Network, tuple[str, RegionPlan]]:
    """Return {CIDR: ("pod" or "service", owning region)} of remote CIDRs that need a disabled IPPool in `region`."""
    cidrs = {}
    for other in plan.others(region.name):
        for cidr in other.pod_cidrs:
            cidrs[cidr] = "pod", other
        if plan.services_routed:
            cidrs[other.service_cidr] = "service", other
    return cidrs


def _disabled_pools(pools: Iterable[AddressPool]) -> list[AddressPool]:
    return [pool for pool in pools if pool.disabled and not pool.load_balancer]


def _matching_pools(
    cidr: IPv4Network, local: Iterable[AddressPool], disabled: Sequence[AddressPool]
) -> list[AddressPool]:
    """Return the pools that have exactly this CIDR, or are disabled and overlap it."""
    return [pool for pool in local if pool.cidr == cidr or (pool in disabled and pool.cidr.overlaps(cidr))]


def _pools_cover(pools: Iterable[AddressPool], cidr: IPv4Network) -> bool:
    return covers(collapse_addresses(pool.cidr for pool in pools), cidr)


def _wrong_pool_settings(
    subject: str, plan: Plan, addressing: Addressing, pool: AddressPool, *, cidr: IPv4Network, owner: RegionPlan
) -> list[Finding]:
    """Return a finding for each wrong setting of the IPPool for `owner`'s `cidr`, with a patch where that is safe."""
    deviations = _pool_deviations(subject + f" ({pool.name})", plan, addressing, pool, owner=owner)
    if not pool.cidr.subnet_of(cidr):  # a wider pool has other addresses, which a patch would affect
        return list(deviations)
    spec = remote_pool_spec(pool.cidr, *planned_tunnel(plan))
    patched = (_with_pool_patch(deviation, pool, spec) for deviation in deviations)
    return [_unless_file_is_doubted(finding, plan, addressing, pool.region, owner.name) for finding in patched]


def _unless_file_is_doubted(finding: Finding, plan: Plan, addressing: Addressing, *regions: str) -> Finding:
    """Return the finding, without its fix unless the own pools of the regions have the planned encapsulation.

    The fix would set that encapsulation, which is harmful if the file is outdated.
    """
    in_use = {pool.encapsulation for pool in own_pools(plan, addressing) if pool.region in regions}
    if in_use <= {plan.encapsulation.value} or not isinstance(finding.advice, Fix):
        return finding
    text = f"Compare `cni.encapsulation` in the environment file with the own IPPools of {format_list(regions)} first."
    return replace(finding, advice=NextCheck(text))


def _describe_disabled_pools(addressing: Addressing) -> str:
    return format_groups(((pool.region, pool.cidr) for pool in addressing.pools if pool.disabled), "disabled")


def _missing_pool(subject: str, plan: Plan, local: Sequence[AddressPool], *, name: str, cidr: IPv4Network) -> Finding:
    """Return the finding for a CIDR that none of a cluster's pools can be meant for."""
    spec = remote_pool_spec(cidr, *planned_tunnel(plan))
    create = create_calico_object(local[0], "IPPool", name, spec, taken={pool.name for pool in local})
    return Finding(
        subject,
        expected="a disabled pool",
        observed="IPPool not found",
        cause=_WITHOUT_POOL,
        advice=Fix(FixKind.REMOTE_POOL, f"Create a disabled IPPool for {cidr} in {local[0].region}.", (create,)),
        correction=Correction(SetupStep.IP_POOLS),
    )


def _spare_pools(local: Sequence[AddressPool], unplanned: Sequence[AddressPool]) -> list[AddressPool]:
    """Return the disabled pools that the file does not account for: unplanned ones, and those that overlap another."""
    return [
        pool
        for pool in _disabled_pools(local)
        if pool in unplanned or overlaps((other.cidr for other in local if other is not pool), pool.cidr)
    ]


def _other_cidr(
    subject: str, plan: Plan, addressing: Addressing, suspects: Sequence[AddressPool], *, cidr: IPv4Network, kind: str
) -> Finding:
    """Return the finding for a CIDR without a pool, if one of `suspects` may be that pool with a wrong `cidr`.

    It has no fix: a new pool would leave the wrong one, and Calico's API refuses to change a pool's CIDR.
    """
    alike = [pool for pool in suspects if pool.encapsulation == plan.encapsulation.value]
    suspects, region = alike or suspects, suspects[0].region
    listed = format_list(f"{pool.name} has {pool.cidr}" for pool in suspects)
    finding = Finding(
        subject,
        expected="a disabled pool",
        observed=f"the IPPool {listed}, and none has this CIDR",
        cause=_WITHOUT_POOL,
        correction=Correction(SetupStep.IP_POOLS),
    )
    if not (agreeing := sorted({pool.region for pool in addressing.pools if pool.cidr == cidr})):
        return _suspect_file(finding, f"{kind}_cidr")
    names = format_alternatives(pool.name for pool in suspects)
    advice = NextCheck(
        f"Check whether the IPPool {names} in {region} is meant for {cidr}, "
        f"which the environment file and the pools of {format_list(agreeing)} have."
    )
    if len(alike) != 1:
        return replace(finding, advice=advice)
    effect = f"is {alike[0].cidr}, but the environment file has {cidr}"
    setting = calico_setting(region, "IPPool", alike[0].name, path="spec.cidr", effect=effect)
    return replace(finding, advice=advice, setting=setting)


def _with_pool_patch(finding: Finding, pool: AddressPool, spec: Spec) -> Finding:
    """Return the finding with a fix that patches the IPPool to match `spec`.

    An enabled pool may be in use by pods, so its finding gets advice to check for such pods instead of a fix.
    """
    if not pool.disabled:
        advice = NextCheck(f"Check whether pods of {pool.region} have addresses of the IPPool {pool.name}.")
        return replace(finding, advice=advice, correction=Correction(SetupStep.IP_POOLS))
    fields = {"vxlanMode": "Never"} | {key: value for key, value in spec.items() if key not in ("cidr", "disabled")}
    values = format_list(f"`{line}`" for line in yaml.safe_dump(fields, sort_keys=False).splitlines())
    commands = patch_calico_object(pool, "IPPool", pool.name, fields, pool.resource_version)
    fix = Fix(FixKind.REMOTE_POOL_SETTINGS, f"Give the IPPool {pool.name} in {pool.region} {values}.", commands)
    return replace(finding, advice=fix, correction=Correction(SetupStep.IP_POOLS))


def _suspect_file(finding: Finding, key: str) -> Finding:
    """Return the finding with advice to compare `key` in the environment file with the cluster's actual CIDR."""
    text = f"Compare `regions[].{key}` in the environment file with the CIDR that the cluster has instead."
    return replace(finding, advice=NextCheck(text))


def _unplanned_pools(
    region: RegionPlan, disabled: Sequence[AddressPool], remote_cidrs: Sequence[IPv4Network]
) -> list[AddressPool]:
    planned = [*collapse_addresses(remote_cidrs), *region.pod_cidrs]
    return [pool for pool in disabled if not covers(planned, pool.cidr)]


def _check_extra_pools(plan: Plan, unplanned: Sequence[AddressPool]) -> Findings:
    found = Findings()
    for pool in unplanned:
        extra = ObjectRef(pool.region, f"pool {pool.name}, {pool.cidr}")
        if pool.encapsulation != Encapsulation.NONE.value and overlaps(plan.node_cidrs, pool.cidr):
            cause = "BGP can route the tunnel's own endpoints into the tunnel"
            found.violations.append(
                Finding(extra, "no node address in an encapsulated pool", "it overlaps a node subnet", cause=cause)
            )
        else:
            found.remarks.append(
                f"{extra} is not a planned CIDR of a remote cluster; traffic to it is exempt from SNAT"
            )
    return found


@requirement("NET-ROUTE-014", skip_if=[_NO_POOLS, _NO_REMOTE_POOLS], optional_facts=["probe-traffic"])
def test_only_local_pools_masquerade(plan: Plan, addressing: Addressing) -> Verdict:
    """Verify that only local IP pools have natOutgoing, and that remote pod CIDRs are exempt (NET-ROUTE-014)."""
    planned = {region.name for region in plan.regions}
    pools = [pool for pool in addressing.pools if pool.region in planned and not pool.load_balancer]
    return conclude(
        expected="only a cluster's own pool has natOutgoing, and remote pod CIDRs are exempt from it",
        examined=len(pools),
        what="IP pools",
        measured=format_values((pool.cidr for pool in pools if pool.nat_outgoing), "natOutgoing on"),
        violations=[*_masquerading_foreign_pools(plan, pools), *_masqueraded_pod_cidrs(plan, addressing)],
        gaps=gap_findings(addressing.gaps) + _pool_gaps(plan, addressing),
    )


def _masquerading_foreign_pools(plan: Plan, pools: Iterable[AddressPool]) -> Iterator[Finding]:
    """Report the pools outside their cluster's pod CIDR that have natOutgoing."""
    for pool in pools:
        if (
            pool.nat_outgoing
            and not covers(plan.region(pool.region).pod_cidrs, pool.cidr)
            and not _is_unused(plan, pool)
        ):
            yield Finding(
                ObjectRef(pool.region, f"pool {pool.name}, {pool.cidr}"),
                "natOutgoing: false outside the local pod CIDR",
                "natOutgoing: true",
                cause="traffic from the remote cluster can be masqueraded to a node IP",
                advisory=True,
            )


def _is_unused(plan: Plan, pool: AddressPool) -> bool:
    """Return whether the pool is disabled and holds no planned address, as after a migration to another pool."""
    planned = (*plan.pod_cidrs, *plan.node_cidrs, *(region.service_cidr for region in plan.regions))
    return pool.disabled and not overlaps(planned, pool.cidr)


def _masqueraded_pod_cidrs(plan: Plan, addressing: Addressing) -> list[Finding]:
    """Return findings for remote pod CIDRs that are subject to SNAT. Calico exempts only destinations in an IPPool."""
    if plan.cni is not Cni.CALICO_BGP:
        return []
    findings = []
    for region, other in plan.ordered_pairs():
        pools = [pool for pool in addressing.pools if pool.region == region.name]
        exempt = all(covers(collapse_addresses(pool.cidr for pool in pools), cidr) for cidr in other.pod_cidrs)
        if any(pool.nat_outgoing for pool in pools) and not exempt:
            subject = PathRef(
                RegionRef(region.name), f"{format_list(other.pod_cidrs)}, pods of " + RegionRef(other.name)
            )
            findings.append(
                Finding(subject, "no SNAT", "natOutgoing applies: no IPPool covers the destination", advisory=True)
            )
    return findings


@requirement("NET-ROUTE-014", needs=["cilium"], optional_facts=["reachability", "probe-traffic"])
def test_traffic_between_clusters_is_not_masqueraded(
    plan: Plan, components: Components, reachability: ReachabilityMatrix
) -> Verdict:
    """Verify that Cilium applies no SNAT to cross-cluster pod traffic (NET-ROUTE-014)."""
    nodes = {(datapath.region, datapath.node): datapath for datapath in components.datapaths}
    settings = _check_snat_exemptions(plan, nodes, reachability)
    return conclude(
        expected="no SNAT applies to cross-cluster pod traffic",
        examined=settings.examined,
        what="pairs of a node and a remote pod CIDR",
        measured=format_values((address for _, _, address in reachability.observed_sources), "listeners saw"),
        violations=[*settings.violations, *_translated_sources(reachability)],
        gaps=[
            *gap_findings([*components.gaps, *reachability.gaps]),
            *settings.gaps,
            *missing_region_gaps(plan, (region for region, _ in nodes), "its masquerading settings"),
        ],
    )


def _check_snat_exemptions(plan: Plan, nodes: Mapping[NodeKey, Datapath], reachability: ReachabilityMatrix) -> Findings:
    """Check that each node exempts remote pod CIDRs from SNAT.

    If a node's settings show neither an exemption nor SNAT, the result is inconclusive unless a probe's listener
    reported the source address that arrived.
    """
    probed = _probed_paths(reachability)
    planned = {region.name for region in plan.regions}
    deviations: list[tuple[NodeKey, tuple[str, str]]] = []
    found = Findings()
    for key, datapath in sorted(nodes.items()):
        if datapath.region not in planned:
            continue
        for other in plan.others(datapath.region):
            found.examined += 1
            if _is_exempt_from_snat(datapath, other):
                continue
            # Tunneled packets bypass masquerading, so they need no configured exemption.
            if datapath.masquerades and datapath.routing != "tunnel":
                exempt = format_list(datapath.not_masqueraded) or "none"
                target = f"{format_list(other.pod_cidrs)}, pods of {other.name}"
                deviations.append((key, (target, f"SNAT exemptions: {exempt}")))
            elif (key, other.name) not in probed:
                path = PathRef(qualify_name(key), RegionRef(other.name))
                found.gaps.append(Finding(path, "a source address", "no listener reported one"))
    found.violations += _missing_snat_exemptions(deviations)
    return found


def _probed_paths(reachability: ReachabilityMatrix) -> set[tuple[NodeKey, str]]:
    """Return the (sending node, target region) pairs for which a listener reported a probe's source address."""
    probed: set[tuple[NodeKey, str]] = set()
    for source, region, _ in reachability.observed_sources:
        sender = reachability.endpoints[source]
        probed.add(((sender.region, sender.node), region))
    return probed


def _is_exempt_from_snat(datapath: Datapath, remote: RegionPlan) -> bool:
    is_listed = all(covers(datapath.not_masqueraded, cidr) for cidr in remote.pod_cidrs)
    return is_listed or datapath.masquerades is False


def _missing_snat_exemptions(deviations: Iterable[tuple[NodeKey, tuple[str, str]]]) -> Iterator[Finding]:
    for affected, details in group_by_location(deviations):
        for target, observed in details:
            path = PathRef(format_list(sorted(map(qualify_name, affected))), target)
            yield Finding(path, "no SNAT", observed, cause="ipv4-native-routing-cidr is too narrow", advisory=True)


def _translated_sources(reachability: ReachabilityMatrix) -> Iterator[Finding]:
    snat: dict[tuple[NodeKey, tuple[str, str]], None] = {}
    for source, region, address in reachability.observed_sources:
        sender = reachability.endpoints[source]
        if address != sender.address:
            snat[(sender.region, sender.node), (region, str(address))] = None
    for affected, details in group_by_location(snat):
        for region, seen in details:
            yield Finding(
                PathRef(format_list(sorted(map(qualify_name, affected))), "pods of " + RegionRef(region)),
                "the pod IP as source address",
                f"SNAT to {seen}",
                cause="the node masquerades packets before they enter the tunnel",
                advisory=True,
            )


@requirement("NET-ROUTE-015", needs=["bgp"], skip_if=[skips.NO_ENCAPSULATION], optional_facts=["forwarding"])
def test_tunnels_are_accepted_from_remote_nodes_only(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, forwarding: Forwarding
) -> Verdict:
    """Verify that Felix accepts tunnel packets from exactly the planned node subnets (NET-ROUTE-015)."""
    requirement = "tunnel packets are accepted from all remote nodes and from no unplanned source"
    planned = {region.name for region in plan.regions}
    violations: list[Finding] = []
    observed_regions = set()
    for identity in configuration.identities:
        if identity.region not in planned:
            continue
        observed_regions.add(identity.region)
        violations += _cluster_setting_deviations(plan, inventory, identity)
    overridden = dict(_node_setting_deviations(plan, inventory, configuration))
    violations += chain(*overridden.values())
    names = TUNNEL_SOURCE_SETS.get(plan.encapsulation, frozenset())
    tables = _tunnel_source_sets(plan, inventory, forwarding, {*names, CALICO_BPF_HOSTS})
    observed_nodes = [node for node, sets in tables.items() if sets and node[0] in planned]
    unexplained = [node for node in observed_nodes if node not in overridden]
    violations += _packet_filter_deviations(plan, inventory, unexplained, tables)
    return conclude(
        expected=requirement,
        examined=len(observed_regions) + len(observed_nodes),
        what="tunnel source lists (Felix settings and node IP sets)",
        measured=_describe_tunnel_sources(configuration),
        violations=violations,
        gaps=[
            *gap_findings([*inventory.gaps, *configuration.gaps]),
            *missing_region_gaps(plan, observed_regions, "its accepted tunnel sources"),
            *missing_node_gaps(
                planned_nodes(plan, inventory), set(observed_nodes), f"the IP set {format_list(names)}", forwarding.gaps
            ),
        ],
    )


def _describe_tunnel_sources(configuration: MeshConfiguration) -> str:
    identities = configuration.identities
    return format_groups(
        (identity.region, cidr) for identity in identities for cidr in identity.accepted_tunnel_sources
    )


_SourceSets = dict[NodeKey, dict[str, list[IPv4Network]]]
"""The members of each node's IP sets, by the name of the set."""


def _tunnel_source_sets(plan: Plan, inventory: Inventory, forwarding: Forwarding, names: set[str]) -> _SourceSets:
    # The BPF route map lists every address of a node.
    public = {IPv4Network(node.external_ip) for node in inventory.registered_nodes if node.external_ip}
    remote: dict[str, list[IPv4Network]] = {}
    for region in plan.regions:
        remote[region.name] = [cidr for other in plan.others(region.name) for cidr in other.node_cidrs]

    def merge(rows: list[FilterSet]) -> dict[str, list[IPv4Network]]:
        sets: defaultdict[str, list[IPv4Network]] = defaultdict(list)
        for row in rows:
            if row.name == CALICO_BPF_HOSTS:
                sets[row.name] += (member for member in row.members if member not in public)
            elif row.name in names:
                sets[row.name] += row.members
        return sets

    def can_deviate(row: FilterSet) -> bool:
        """Return whether an IP set of allowed tunnel sources needs checking: it is empty or has non-local members.

        A set that lists only nodes of its own cluster differs between nodes, and is checked only if it overlaps the
        node CIDR of another region.
        """
        if row.name not in names or row.region not in remote:
            return False
        local = all(covers(plan.region(row.region).node_cidrs, member) for member in row.members)
        return not (row.members and local) or overlaps(remote[row.region], *row.members)

    return node_tables(forwarding.filter_sets, merge, can_deviate)


def _cluster_setting_deviations(plan: Plan, inventory: Inventory, identity: MeshIdentity) -> list[Finding]:
    """Return findings for missing and unplanned tunnel sources in a cluster's default FelixConfiguration.

    A missing subnet has the same effect as a missing firewall rule.
    """
    subject, accepted = ClusterRef(identity.region), identity.accepted_tunnel_sources
    findings = _source_deviations(subject, accepted, plan, inventory, identity.region)
    if not (missing := _missing_sources(accepted, plan, inventory, identity.region)):
        return findings
    advice, correction = tunnel_sources_advice(identity, list(missing)), Correction(SetupStep.TUNNEL_FIREWALL)
    source = identity.tunnel_sources_variable or "FelixConfiguration/default"
    observed = f"{source} lists {format_list(accepted) or 'no other subnet'} as a tunnel source"
    corrected = [
        replace(found, observed=observed, advice=advice, correction=correction) for found in findings[: len(missing)]
    ]
    excess = findings[len(missing) :]
    dropped = [node.internal_ip for node in inventory.registered_nodes if not covers(accepted, node.internal_ip)]
    each_has_a_node = all(any(covers([cidr], address) for address in dropped) for cidr in missing)
    return [finding if each_has_a_node else _suspect_file(finding, "node_cidr") for finding in corrected] + excess


def _node_setting_deviations(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration
) -> Iterator[tuple[NodeKey, list[Finding]]]:
    """Yield each node whose own FelixConfiguration has wrong tunnel sources, with its findings."""
    nodes = {(node.region, node.name) for node in planned_nodes(plan, inventory)}
    for identity in configuration.identities:
        for node, accepted in identity.node_tunnel_sources:
            if (identity.region, node) not in nodes:
                continue
            setting = calico_setting(
                identity.region,
                "FelixConfiguration",
                f"node.{node}",
                path="spec.externalNodesList",
                effect="replaces the list of FelixConfiguration default on that node",
            )
            if found := _source_deviations(NodeRef(identity.region, node), accepted, plan, inventory, identity.region):
                yield (identity.region, node), [replace(deviation, setting=setting) for deviation in found]


def _packet_filter_deviations(
    plan: Plan, inventory: Inventory, observed_nodes: Iterable[NodeKey], tables: _SourceSets
) -> Iterator[Finding]:
    by_deviation: defaultdict[tuple[str, str, str | None], list[NodeKey]] = defaultdict(list)
    for nodes in equivalent_nodes(observed_nodes, tables):
        region, _ = nodes[0]
        for members in tables[nodes[0]].values():
            for finding in _source_deviations("", tuple(members), plan, inventory, region):
                by_deviation[finding.expected, finding.observed, finding.cause] += nodes
    for (expected, observed, cause), affected in by_deviation.items():
        subject = "the packet filter of " + format_list(sorted(map(qualify_name, affected)))
        advice = NextCheck("Read the log of calico-node there, and look for other settings of Felix for these nodes.")
        yield Finding(subject, expected, observed, cause=cause, advice=advice)


def _pool_deviations(
    subject: str, plan: Plan, addressing: Addressing, pool: AddressPool, *, owner: RegionPlan
) -> Iterator[Finding]:
    """Yield a finding for each incorrect setting of a remote CIDR's pool."""
    if not pool.disabled:
        cause = "the cluster can allocate addresses that belong to another cluster"
        yield Finding(subject, "disabled: true", "enabled", cause=cause, layer=Layer.ADDRESSING)
    if pool.nat_outgoing:
        cause = "traffic from the CIDR can be masqueraded to a node IP"
        yield Finding(subject, "natOutgoing: false", "natOutgoing: true", cause=cause, layer=Layer.NAT)
    # If the owner's pool has the same deviation, the two work together, and NET-MTU-006 reports the difference.
    tunnels = [
        planned_tunnel(plan),
        *(tunnel_of(own) for own in own_pools(plan, addressing) if own.region == owner.name),
    ]
    if not any(acts_as(plan, pool, tunnel) for tunnel in tunnels):
        yield Finding(
            subject,
            f"{describe_tunnel(tunnels[0])}, as in the environment file",
            describe_tunnel(tunnel_of(pool)),
            cause="the remote cluster or the underlay drops packets with this encapsulation",
            layer=Layer.ENCAPSULATION,
            setting=pool_without_tunnel(plan, addressing, pool.region, pool.cidr),
        )


def _source_deviations(
    subject: str, accepted: tuple[IPv4Network, ...], plan: Plan, inventory: Inventory, region: str
) -> list[Finding]:
    """Return a finding for each remote node subnet that the `accepted` tunnel sources lack, then each unplanned one."""
    missing = [
        Finding(
            subject,
            f"tunnel packets allowed from {subnet}, the node subnet of {name}",
            f"allowed tunnel sources: {format_list(accepted) or 'none'}",
            cause=f"all tunnel packets from {name} are dropped on ingress",
            lacks=name,
        )
        for subnet, name in _missing_sources(accepted, plan, inventory, region).items()
    ]
    excess = [
        Finding(
            subject,
            "tunnel sources within the planned node subnets",
            f"unplanned tunnel source {source}",
            cause="hosts outside the mesh can inject packets into the pod network",
            unplanned=Unplanned(source),
        )
        for source in accepted
        if not covers(collapse_addresses(plan.node_cidrs), source)
    ]
    return missing + excess


def _missing_sources(
    accepted: tuple[IPv4Network, ...], plan: Plan, inventory: Inventory, region: str
) -> dict[IPv4Network, str]:
    """Return the remote node subnets that the `accepted` tunnel sources do not cover, each with its region."""
    others = (other for other in plan.others(region) if not _lists_every_node(accepted, other, inventory))
    subnets = {cidr: other.name for other in others for cidr in other.node_cidrs}
    return {cidr: name for cidr, name in subnets.items() if not covers(collapse_addresses(accepted), cidr)}


def _lists_every_node(accepted: tuple[IPv4Network, ...], region: RegionPlan, inventory: Inventory) -> bool:
    """Return whether `accepted` has a /32 for every node of a region, and the region does not autoscale."""
    listed = {source.network_address for source in accepted if source.num_addresses == 1}
    if len(region.node_counts) > 1 or not any(covers(region.node_cidrs, address) for address in listed):
        return False
    return all(node.internal_ip in listed for node in inventory.nodes if node.region == region.name)


def _pool_gaps(plan: Plan, addressing: Addressing) -> list[Finding]:
    return missing_region_gaps(plan, (pool.region for pool in addressing.pools), "its pools")
