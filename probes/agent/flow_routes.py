"""Report how a node forwards one flow: the roles of its interfaces, the route and the routing rule."""

from __future__ import annotations

import socket
import struct

from meshproof.probes.agent.namespaces import IFLA_LINK_NETNSID
from meshproof.probes.agent.netlink import (
    FIB_RULE_INVERT,
    ROUTE_KINDS,
    RTM_GETLINK,
    RTM_GETRULE,
    decode_string,
    decode_u32,
    dump,
    lookup_route,
    parse_attributes,
    parse_link,
    parse_rule,
    select_route,
)
from meshproof.probes.agent.sockets import CONTROL_TIMEOUT
from meshproof.probes.messages import FiveTuple, FlowRoutesRequest, FlowRoutesResult

# linux/fib_rules.h
FRA_DST, FRA_SRC, FRA_IIFNAME, FRA_PRIORITY, FRA_FWMARK, FRA_OIFNAME = 1, 2, 3, 6, 10, 17
FRA_IP_PROTO, FRA_SPORT_RANGE, FRA_DPORT_RANGE = 22, 23, 24
FR_ACT_TO_TBL = 1
STANDARD_TABLES = (253, 254, 255)
TUNNEL_KINDS = ("ipip", "vxlan", "geneve", "wireguard", "tun", "xfrm")


def flow_routes(operation: FlowRoutesRequest, _deadline: float) -> FlowRoutesResult:
    """Return this node's `uplinks` and `pod_interfaces` by name, and in `routes` a [route, rules] for each flow.

    Uplinks are the physical devices and those that lead to the addresses in `toward`, except tunnels. A route is as in
    `route_get`. It is "" if the node has no route back to the flow's source, which is needed for the input interface.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as sock:
        sock.settimeout(CONTROL_TIMEOUT)
        toward = {index for address in operation["toward"] for index in output_interfaces(sock, address)}
        result: FlowRoutesResult = {"uplinks": [], "pod_interfaces": [], "routes": []}
        for body in dump(sock, RTM_GETLINK, bytes(16)):
            link = parse_link(body)
            if link["kind"] in TUNNEL_KINDS or link["name"] == "lo":
                continue
            if link["index"] in toward or not link["kind"]:
                result["uplinks"].append(link["name"])
            elif IFLA_LINK_NETNSID in parse_attributes(body[16:]):
                result["pod_interfaces"].append(link["name"])
        result["routes"] = [route_and_rules(sock, flow) for flow in operation["flows"]]
    return result


def output_interfaces(sock: socket.socket, address: str) -> list[int]:
    """Return the interface indexes of the route to an address; none if its packets are discarded."""
    try:
        return [index for _gateway, index, _onlink in lookup_route(sock, address)["hops"]]
    except OSError:
        return []


def route_and_rules(sock: socket.socket, flow: FiveTuple) -> tuple[str, list[str]]:
    """Return the route of a forwarded flow, and the matching `ip rule` entries other than for the standard tables.

    Return ("", []) if there is no route back to the flow's source. The kernel reports only the table that it used, so
    the rules are found by comparing their selectors with the flow.
    """
    inputs = output_interfaces(sock, flow[1])
    if not inputs:
        return "", []
    route, table = select_route(sock, flow)
    rules = []
    for body in dump(sock, RTM_GETRULE, struct.pack("=B11x", socket.AF_INET)):
        own_table = parse_rule(body)["table"]
        if own_table not in STANDARD_TABLES and table in (None, own_table):
            rules.append(matching_rule(body, flow, socket.if_indextoname(inputs[0])))
    return route, list(filter(None, rules))[: 1 if table else None]


def matching_rule(body: bytes, flow: FiveTuple, interface: str) -> str:
    """Return a routing rule (struct fib_rule_hdr) as `ip rule` shows it if it applies to `flow`, otherwise "".

    The flow's packets are taken to arrive on `interface`, and to have no fwmark.
    """
    action, flags = struct.unpack_from("=7xBI", body)
    selectors, inverted = match_selectors(body, flow, interface), bool(flags & FIB_RULE_INVERT)
    if all(selectors.values()) == inverted or (action != FR_ACT_TO_TBL and action < 6):  # 2 to 5 decide nothing
        return ""
    target = "lookup %d" % parse_rule(body)["table"] if action == FR_ACT_TO_TBL else ROUTE_KINDS[action]
    priority = decode_u32(parse_attributes(body[12:]).get(FRA_PRIORITY)) or 0
    return " ".join(["%d:" % priority, *["not"] * inverted, *(selectors or ["from all"]), target])


def match_selectors(body: bytes, flow: FiveTuple, interface: str) -> dict[str, bool]:
    """Return each selector of a rule as text, and whether the packet matches it."""
    protocol, source, source_port, target, port = flow
    attrs, selectors = parse_attributes(body[12:]), {}
    for word, kind, length, address in (("from", FRA_SRC, body[2], source), ("to", FRA_DST, body[1], target)):
        if kind in attrs:
            difference = int.from_bytes(attrs[kind], "big") ^ int.from_bytes(socket.inet_aton(address), "big")
            selectors["%s %s/%d" % (word, socket.inet_ntoa(attrs[kind]), length)] = not difference >> (32 - length)
    for word, value in (("tos", body[3]), ("fwmark", decode_u32(attrs.get(FRA_FWMARK)))):
        if value:
            selectors["%s %#x" % (word, value)] = False
    for word, kind, name in (("iif", FRA_IIFNAME, interface), ("oif", FRA_OIFNAME, "")):
        if kind in attrs:
            selectors["%s %s" % (word, decode_string(attrs[kind]))] = decode_string(attrs[kind]) == name
    if FRA_IP_PROTO in attrs:
        selectors["ipproto %d" % attrs[FRA_IP_PROTO][0]] = attrs[FRA_IP_PROTO][0] == protocol
    for word, kind, number in (("sport", FRA_SPORT_RANGE, source_port), ("dport", FRA_DPORT_RANGE, port)):
        if kind in attrs:
            low, high = struct.unpack("=HH", attrs[kind])
            selectors["%s %s" % (word, low if low == high else "%d-%d" % (low, high))] = low <= number <= high
    return selectors
