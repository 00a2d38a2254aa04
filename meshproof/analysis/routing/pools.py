"""Compare the encapsulation of Calico's IPPools with the environment file, and word the difference."""

from dataclasses import replace

from meshproof.analysis.routing.expected import effective_mode
from meshproof.analysis.routing.settings import calico_setting
from meshproof.model.cidr import overlaps
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import Addressing, AddressPool
from meshproof.model.plan import Plan
from meshproof.model.verdict import Setting

Tunnel = tuple[str, str]
"""An `AddressPool`'s encapsulation and its mode."""

MODES = {"always": "Always", "cross-subnet": "CrossSubnet"}
"""Calico's names of the modes in which a pool encapsulates."""


def planned_tunnel(plan: Plan) -> Tunnel:
    """Return the encapsulation and the mode that the environment file gives every pool."""
    if plan.encapsulation is Encapsulation.NONE:
        return "none", "never"
    return plan.encapsulation.value, "cross-subnet" if plan.cni_settings.cross_subnet else "always"


def tunnel_of(pool: AddressPool) -> Tunnel:
    """Return a pool's encapsulation and its mode."""
    return pool.encapsulation, pool.encapsulation_mode


def describe_tunnel(tunnel: Tunnel) -> str:
    """Return a text such as "ipip in mode Always"."""
    kind, mode = tunnel
    return f"{kind} in mode {MODES[mode]}" if mode in MODES else "no encapsulation"


def acts_as(plan: Plan, pool: AddressPool, tunnel: Tunnel) -> bool:
    """Return whether a pool encapsulates the same packets in the same way as it would with `tunnel`."""
    kind, mode = tunnel
    other = replace(pool, encapsulation_mode=mode)
    return pool.encapsulation == kind and effective_mode(plan, pool) == effective_mode(plan, other)


def own_pools(plan: Plan, addressing: Addressing) -> list[AddressPool]:
    """Return the pools that allocate addresses of their own cluster's pod CIDR."""
    cidrs = {region.name: region.pod_cidrs for region in plan.regions}
    enabled = (pool for pool in addressing.pools if pool.allocates_to_pods)
    return [pool for pool in enabled if overlaps(cidrs.get(pool.region, ()), pool.cidr)]


def tunnel_setting(plan: Plan, pool: AddressPool) -> Setting:
    """Return the field in which a pool's encapsulation differs from the environment file."""
    planned = planned_tunnel(plan)
    unplanned = [kind for kind in pool.encapsulation.split("+") if kind not in (planned[0], "none")]
    value = "enabled" if unplanned else MODES.get(pool.encapsulation_mode, "Never")
    return calico_setting(
        pool.region,
        "IPPool",
        pool.name,
        path=f"spec.{unplanned[0] if unplanned else planned[0]}Mode",
        effect=f"is {value}, but the environment file has {describe_tunnel(planned)}",
    )
