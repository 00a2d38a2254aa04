"""Read the node, pod and service CIDRs, and estimate those that the Kubernetes API does not expose."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Network, collapse_addresses
from itertools import pairwise, permutations
from statistics import mode

from meshproof.cli.draft.document import estimated, observed
from meshproof.cli.draft.survey import REGION_LABEL, Survey
from meshproof.kube.errors import ApiError
from meshproof.logs import ignore_errors
from meshproof.model.cidr import ADDRESS_BITS, CidrIndex, cluster_ipv4, covers, overlaps
from meshproof.model.cni import Cni
from meshproof.model.setup import SetupStep
from meshproof.probes.observers.inventory import read_node
from meshproof.probes.runtime.deploy import ipv4_of, ipv6_of

NODES, PODS, SERVICES, IPV6_PODS = "node_cidr", "pod_cidr", "service_cidr", "ipv6_pod_cidr"
PREFIX_LENGTHS = range(16, 29)
"""The prefix lengths of an estimated CIDR, widest first: those that AWS allows for a VPC or subnet."""

USUAL_SUBNET = 24
"""Nodes with a common prefix of this length are taken to be in one subnet."""

_BASIS = {SERVICES: "ClusterIPs", NODES: "InternalIPs", PODS: "pod addresses"}


def ipv4_cidrs(texts: Iterable[object]) -> list[IPv4Network]:
    """Return the distinct IPv4 networks of CIDRs, interfaces or addresses, sorted. Raises ValueError."""
    return sorted({IPv4Network(str(text), strict=False) for text in texts if text and ":" not in str(text)})


def record_cidrs(survey: Survey, key: str, texts: Sequence[object], source: str) -> None:
    """Store the IPv4 CIDRs in `texts` as the drafted region's `key`, such as pod_cidr, unless that is already set."""
    if key not in survey.region and (cidrs := ipv4_cidrs(texts)):
        survey.used[key], survey.region[key] = cidrs, observed(_value(cidrs), source)
    ipv6 = [str(text) for text in texts if ":" in str(text)]
    if key == PODS and ipv6 and has_ipv6_pods(survey):
        survey.region.setdefault(IPV6_PODS, observed(ipv6[0], source))


def has_ipv6_pods(survey: Survey) -> bool:
    """Return whether the pod network has IPv6 addresses."""
    return any(ipv6_of(pod) for pod in survey.pods if not pod["spec"].get("hostNetwork"))


def pod_addresses(survey: Survey) -> list[IPv4Network]:
    """Return the IPv4 addresses in use on the pod network."""
    addresses = (ipv4_of(pod) for pod in survey.pods if not pod["spec"].get("hostNetwork"))
    return [IPv4Network(number) for number in sorted({int(address) for address in addresses if address})]


def read_addresses(survey: Survey) -> None:
    """Store a cluster's InternalIPs, ClusterIPs and, if the API exposes it, its service CIDR in the survey."""
    survey.used[NODES] = _node_addresses(survey)
    survey.used[SERVICES] = ipv4_cidrs(cluster_ipv4(service["spec"]) for service in survey.services)
    if survey.services and not survey.used[SERVICES]:
        survey.problems.append("no Service has an IPv4 ClusterIP; IPv6-only clusters are not supported")
    with ignore_errors("reading the ServiceCIDR", ApiError):  # served since Kubernetes 1.33
        default = survey.cluster.get("/apis/networking.k8s.io/v1/servicecidrs/kubernetes")
        record_cidrs(survey, SERVICES, default["spec"]["cidrs"], "ServiceCIDR kubernetes")
    for flag in ("service-cluster-ip-range", "service-cidr"):
        record_cidrs(survey, SERVICES, survey.cidr_flag(flag), f"--{flag}")


def read_node_blocks(survey: Survey) -> None:
    """Record the Nodes' pod CIDRs or, if most pods do not use them, the addresses that the VPC allocated."""
    blocks = ipv4_cidrs(cidr for node in survey.nodes for cidr in node["spec"].get("podCIDRs") or ())
    addresses = pod_addresses(survey)
    if 2 * sum(map(CidrIndex(blocks).overlaps, addresses)) >= len(addresses):
        record_blocks(survey, blocks, "the Nodes' spec.podCIDRs")
        if sizes := {block.prefixlen for block in blocks if block.prefixlen != survey.region["block_size"].value}:
            survey.region["other_block_sizes"] = observed(sorted(sizes), "the Nodes' spec.podCIDRs")
    elif survey.nodes:
        vpcs = {node.supernet(new_prefix=PREFIX_LENGTHS[0]) for node in survey.used[NODES]}
        shared = any(map(CidrIndex(vpcs).overlaps, addresses))
        record_blocks(survey, addresses + (survey.used[NODES] if shared else []), "pods have addresses of the VPC")


def record_blocks(survey: Survey, blocks: list[IPv4Network], source: str) -> None:
    """Store the nodes' IPAM blocks and their size in the survey. `source` says where they were read.

    If --cluster-cidr contains all the blocks, it is stored as the pod CIDR.
    """
    if blocks:
        survey.used[PODS] = blocks
        survey.region["block_size"] = observed(mode(block.prefixlen for block in blocks), source)
        flag = survey.cidr_flag("cluster-cidr")
        cidrs = ipv4_cidrs(flag)
        if all(covers(cidrs, block) for block in blocks):
            record_cidrs(survey, PODS, flag, "--cluster-cidr")


def omit_remote_pools(surveys: Sequence[Survey]) -> None:
    """Remove from each drafted pod CIDR the IP pools that have no local pod and overlap another cluster's addresses.

    A run of the drafted file then reports such a pool, because the plan does not include it.
    """
    pods = {survey.context: pod_addresses(survey) for survey in surveys}
    for survey, other in permutations(surveys, 2):
        if PODS not in survey.region:
            continue
        remote = [*pods[other.context], *other.used.get(SERVICES, ()), *_node_addresses(other)]
        unused = [cidr for cidr in survey.used[PODS] if not overlaps(pods[survey.context], cidr)]
        foreign = [cidr for cidr in unused if overlaps(remote, cidr)]
        own = [cidr for cidr in survey.used[PODS] if cidr not in foreign]
        if own:
            survey.used[PODS], survey.region[PODS] = own, replace(survey.region[PODS], value=_value(own))
            survey.notes += (
                f"the pool {cidr} has addresses of {other.context}; the file assumes that you remove or disable it"
                for cidr in foreign
            )


def estimate_cidrs(surveys: Sequence[Survey]) -> None:
    """Estimate each unknown node, pod and service CIDR of the surveys, generously, from the addresses in use.

    The estimates are wide because the next pod or node may get any address of a subnet.
    """
    for key, basis in _BASIS.items():
        for survey in surveys:
            if key in survey.region or not (used := survey.used.get(key)):
                continue
            foreign = _foreign(surveys, survey, key)
            survey.used[key] = [_service_cidr(used, foreign)] if key == SERVICES else _widen(used, foreign)
            survey.region[key] = estimated(_value(survey.used[key]), f"from the {basis} in use")
            survey.problems += (
                f"{key} may overlap that of {other.context}, because their {basis} interleave; enter the real CIDRs"
                for other in surveys
                if _interleaved(survey.used[key], other.used.get(key, ())) and key not in _shared_subnets(survey, other)
            )


def compare_addresses(surveys: Sequence[Survey]) -> None:
    """Add a problem to each survey whose node IPs, or VPC-allocated pod CIDRs, conflict with another cluster's.

    Validation of the environment file cannot find these conflicts, because clusters may share subnets.
    """
    for survey, other in permutations(surveys, 2):
        if _allocates_per_pod(survey) and PODS not in _shared_subnets(survey, other):
            survey.problems += (
                f"{PODS} overlaps {PODS} {cidr} of {other.context}, but their Nodes do not share a subnet; "
                f"give the clusters {SetupStep.CIDRS.value}"
                for cidr in other.used.get(PODS, ())
                if overlaps(survey.used[PODS], cidr)
            )
        if common := set(_node_addresses(survey)).intersection(_node_addresses(other)):
            survey.problems.append(
                f"a node of {other.context} also has the InternalIP {min(common)[0]}; node addresses must be distinct"
            )


def _node_addresses(survey: Survey) -> list[IPv4Network]:
    return ipv4_cidrs(read_node("", node).internal_ip for node in survey.nodes)


def _allocates_per_pod(survey: Survey) -> bool:
    return "block_size" in survey.region and survey.region["block_size"].value == ADDRESS_BITS


def _shared_subnets(survey: Survey, other: Survey) -> set[str]:
    """Return which of "node_cidr" and "pod_cidr" two clusters are assumed to share."""
    if not _share_node_subnet(survey, other):
        return set()
    pair = (survey, other)
    # A subnet is in one cloud region. In two, similar addresses mean VPCs with the same CIDR.
    one_region = survey.node_values(REGION_LABEL) & other.node_values(REGION_LABEL)
    if one_region and all(map(_has_native_pod_addresses, pair)):
        return {NODES, PODS}
    if any(map(_has_pods_in_node_subnet, pair)):
        return set()
    return {NODES}


def _has_native_pod_addresses(survey: Survey) -> bool:
    return _allocates_per_pod(survey) and survey.cni["kind"].value == Cni.NATIVE.value


def _has_pods_in_node_subnet(survey: Survey) -> bool:
    nodes = CidrIndex(_node_addresses(survey))
    return _allocates_per_pod(survey) and any(map(nodes.overlaps, survey.used.get(PODS, ())))


def _share_node_subnet(survey: Survey, other: Survey) -> bool:
    own, others = (
        sorted({address.supernet(new_prefix=USUAL_SUBNET) for address in _node_addresses(side)})
        for side in (survey, other)
    )
    return overlaps(own, *others) or _interleaved(own, others) or _interleaved(others, own)


def _interleaved(own: Sequence[IPv4Network], others: Sequence[IPv4Network]) -> bool:
    """Return whether another cluster's address lies between two of `own`, as when VPCs have the same CIDR.

    Estimated CIDRs are chosen not to overlap, so they would hide such a conflict. By default, eksctl gives all VPCs the
    same CIDR.
    """
    return any(
        low[-1] < other[0] < high[0]
        for low, high in pairwise(own)
        if high[0] in IPv4Network((low[0], PREFIX_LENGTHS[0]), strict=False)
        for other in others
    )


def _foreign(surveys: Sequence[Survey], survey: Survey, key: str) -> list[IPv4Network]:
    """Return the networks in use that the estimate of a cluster's node, pod or service CIDR (`key`) must not overlap.

    Networks that the cluster may share with others are left out.
    """
    own = {NODES, PODS} if _allocates_per_pod(survey) and key != SERVICES else {key}
    return [
        cidr
        for other in surveys
        for kind, cidrs in other.used.items()
        if not (other is survey and kind in own)
        and not {kind, key} <= _shared_subnets(survey, other)
        and not (kind == key == SERVICES and overlaps(cidrs, survey.used[key][0]))
        for cidr in cidrs
    ]


def _widen(used: Iterable[IPv4Network], foreign: Sequence[IPv4Network]) -> list[IPv4Network]:
    cidrs: list[IPv4Network] = []
    taken = CidrIndex(foreign)
    for part in used:
        if not covers(reversed(cidrs), part):  # the parts ascend, so the last CIDR is the likeliest
            wider = [part.supernet(new_prefix=min(length, part.prefixlen)) for length in PREFIX_LENGTHS]
            # If all overlap, so do the real CIDRs, and validation reports it.
            cidrs.append(next((cidr for cidr in wider if not taken.overlaps(cidr)), wider[0]))
    return list(collapse_addresses(cidrs))


def _service_cidr(used: Sequence[IPv4Network], foreign: Sequence[IPv4Network]) -> IPv4Network:
    """Estimate the service CIDR. The lowest ClusterIP, that of the Service `kubernetes`, is its first host."""
    cidr = used[0].supernet(new_prefix=PREFIX_LENGTHS[-1])
    while not used[-1].subnet_of(cidr):
        cidr = cidr.supernet()
    while (wider := cidr.supernet()).prefixlen in PREFIX_LENGTHS and wider[0] == cidr[0]:
        if overlaps(foreign, wider):
            break
        cidr = wider
    return cidr


def _value(cidrs: Sequence[IPv4Network]) -> str | list[str]:
    return str(cidrs[0]) if len(cidrs) == 1 else list(map(str, cidrs))
