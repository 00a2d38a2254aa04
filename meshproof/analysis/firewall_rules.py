"""Word the firewall rules that a mesh needs, with the values of its plan."""

from collections.abc import Iterable

from meshproof.model.cni import Encapsulation, Encryption
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import Plan

BGP, ALL_TRAFFIC = "TCP 179", "all traffic"

MAX_RULES = 4
"""The number of destinations that a next check spells out."""


def tunnel_traffic(plan: Plan) -> str:
    """Return the outer packets of pod traffic between clusters, such as "UDP 8472"; "" if there are none."""
    if plan.cni_settings.encryption is Encryption.WIREGUARD:
        return f"UDP {plan.wireguard_port}"
    if plan.encrypted:
        return "IP protocol 50"  # ESP, RFC 4303
    if plan.encapsulation is Encapsulation.IPIP:
        return "IP protocol 4"
    return f"UDP {plan.tunnel_port}" if plan.tunnel_port else ""


def check_rules(plan: Plan, traffic: str, directions: Iterable[tuple[str, str]], *, cidrs: str = "node_cidrs") -> str:
    """Return a sentence such as "Check that the firewalls allow TCP 179 from 10.1.0.0/24 to 10.0.0.0/24.".

    Args:
        plan: provides the regions' CIDRs.
        traffic: the protocol and its port.
        directions: the names of (source, target) regions.
        cidrs: the attribute of a region that has the addresses: "node_cidrs" or "pod_cidrs".
    """

    def addresses(regions: Iterable[str]) -> str:
        listed = dict.fromkeys(cidr for name in regions for cidr in getattr(plan.region(name), cidrs))
        return format_list(listed, limit=len(listed))

    sources = grouped((target, source) for source, target in directions)
    rules = [f"from {addresses(sources[target])} to {addresses([target])}" for target in sources]
    if others := list(sources)[MAX_RULES:]:
        rules[MAX_RULES:] = [f"and likewise to {format_list(others)}"]
    return f"Check that the firewalls allow {traffic} {'; '.join(rules)}."
