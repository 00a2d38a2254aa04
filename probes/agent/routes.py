"""Report the kernel's routes in a form that is the same on all nodes that have them."""

from __future__ import annotations

import json
from typing import Any, Iterable

from meshproof.probes.agent.digests import reduce_rows
from meshproof.probes.agent.netlink import kernel
from meshproof.probes.messages import ForwardingTableRequest, ForwardingTableResult, KernelResult, Route, Rule

MAIN_TABLE, LOCAL_TABLE = 254, 255
FORWARDING_KINDS = ("unicast", "blackhole", "unreachable", "prohibit", "throw")


def forwarding_table(operation: ForwardingTableRequest, deadline: float) -> ForwardingTableResult:
    """Return the kernel's `links`, `addresses` and routes (`rows`).

    To save traffic, a group of rows whose digest the runner has listed in `known` is replaced by that digest.
    """
    tables = kernel(operation, deadline)
    rows = reduce_rows(route_rows(tables, operation["table"]), operation["known"])
    return {"links": tables["links"], "addresses": tables["addresses"], "rows": rows}


def route_rows(tables: KernelResult, table: int | None) -> list[str]:
    """Return a line of JSON for each prefix in a result of `kernel`: of one table, or of all that are in use.

    A line is [prefix, [[kind, protocol, metric, hops], ...]], with the non-local routes in the kernel's order. A hop is
    [gateway, device name, device kind, onlink, tunnel endpoint]. The endpoint is the outer destination: the gateway for
    IPIP, the VTEP from the neighbor table and FDB for VXLAN, otherwise or if an entry is missing null.
    """
    links = {link["index"]: link for link in tables["links"]}
    macs = {(row["index"], row["address"]): row["mac"] for row in tables["neighbours"] if row["address"]}
    vteps = {(row["index"], row["mac"]): row["address"] for row in tables["forwarding"] if row["address"]}

    def resolve_hop(gateway: str | None, index: int, onlink: bool) -> list[Any]:
        link = links.get(index)
        endpoints = {"ipip": gateway, "vxlan": vteps.get((index, macs.get((index, gateway or ""), "")))}
        kind = link["kind"] if link else ""
        return [gateway, link["name"] if link else "#%d" % index, kind, onlink, endpoints.get(kind)]

    by_prefix: dict[str, list[Any]] = {}
    for route in tables["routes"]:
        if route["table"] == LOCAL_TABLE or route["kind"] not in FORWARDING_KINDS:
            continue
        if table in (None, route["table"]) and is_selected(route, tables.get("rules", ())):
            hops = [resolve_hop(*hop) for hop in route["hops"]]
            by_prefix.setdefault(route["prefix"], []).append([route["kind"], route["protocol"], route["metric"], hops])
    return [json.dumps(row, separators=(",", ":")) for row in by_prefix.items()]


def is_selected(route: Route, rules: Iterable[Rule]) -> bool:
    """Return whether policy routing can use the route. A throw route only continues with the next rule."""
    if route["table"] == MAIN_TABLE:
        return True
    from ipaddress import IPv4Network  # slow to load, and rarely needed

    prefixes = (IPv4Network(rule["prefix"], strict=False) for rule in rules if rule["table"] == route["table"])
    return route["kind"] != "throw" and any(map(IPv4Network(route["prefix"]).overlaps, prefixes))
