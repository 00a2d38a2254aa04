"""Shell conditions for commands in pods. `nft` and `ipset` make the kernel load their module, even to list nothing."""


def _kernel_has(module: str, symbol: str) -> str:
    """Return a shell condition that is true if a kernel module is loaded or built in, or modules are unsupported.

    Built-in code without parameters has no folder in /sys/module, so `symbol` is looked up in /proc/kallsyms too.
    """
    cannot_load = "[ ! -e /proc/modules ]"
    return f"{{ {cannot_load} || [ -d /sys/module/{module} ] || grep -qsw {symbol} /proc/kallsyms; }}"


HAS_IPSET = _kernel_has("ip_set", "ip_set_type_register")
"""Succeeds if `ipset save` would load no module."""

HAS_NFTABLES = _kernel_has("nf_tables", "nft_do_chain")
"""Succeeds if `nft list` would load no module."""
