"""Read the kernel's FIB, links, addresses and neighbour tables over rtnetlink(7)."""

from __future__ import annotations

import errno
import os
import socket
import struct
import time

from meshproof.probes.agent.sockets import BUFFER, CONTROL_TIMEOUT
from meshproof.probes.messages import (
    Address,
    FiveTuple,
    Hop,
    KernelRequest,
    KernelResult,
    Link,
    Neighbour,
    Route,
    RouteGetRequest,
    RouteGetResult,
    Rule,
)

RTM_GETLINK, RTM_GETADDR, RTM_GETROUTE, RTM_GETNEIGH, RTM_GETRULE = 18, 22, 26, 30, 34
RTM_GETNEXTHOP = 106
NLMSG_ERROR, NLMSG_DONE = 2, 3
NLM_F_REQUEST_DUMP = 0x301
NLA_TYPE_MASK = 0x3FFF
AF_BRIDGE = 7
RTNH_F_DEAD, RTNH_F_ONLINK = 1, 4
RTM_F_CLONED = 0x200
ARPHRD_TUNNEL = 768
IFF_UP = 1
FIB_RULE_INVERT = 2
ROUTE_KINDS = {
    1: "unicast",
    2: "local",
    3: "broadcast",
    5: "multicast",
    6: "blackhole",
    7: "unreachable",
    8: "prohibit",
    9: "throw",
}


def kernel(_operation: KernelRequest, deadline: float) -> KernelResult:
    """Dump the IPv4 routes of all tables, routing rules, links, addresses, neighbours and bridge FDB entries."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as sock:
        sock.bind((0, 0))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        sock.settimeout(max(0.001, deadline - time.monotonic()))
        route_header = struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, 0, 0, 0, 0, 0)
        routes = resolve_routes(sock, [body for body in dump(sock, RTM_GETROUTE, route_header) if not is_cached(body)])
        return {
            # The kernel skips a route whose next hops are all dead.
            "routes": [route for route in routes if route["hops"] or route["kind"] != "unicast"],
            "rules": [parse_rule(body) for body in dump(sock, RTM_GETRULE, route_header)],
            "links": [parse_link(body) for body in dump(sock, RTM_GETLINK, bytes(16))],
            "addresses": [
                parse_address(body) for body in dump(sock, RTM_GETADDR, struct.pack("=BBBBI", 2, 0, 0, 0, 0))
            ],
            "neighbours": [
                parse_neighbour(body)
                for body in dump(sock, RTM_GETNEIGH, struct.pack("=BxxxiHBB", socket.AF_INET, 0, 0, 0, 0))
            ],
            "forwarding": [
                parse_neighbour(body)
                for body in dump(sock, RTM_GETNEIGH, struct.pack("=BxxxiHBB", AF_BRIDGE, 0, 0, 0, 0))
            ],
        }


def dump(sock: socket.socket, kind: int, header: bytes) -> list[bytes]:
    """Return the message bodies of a netlink dump. Raises OSError if the kernel rejects the request."""
    sock.send(struct.pack("=IHHII", 16 + len(header), kind, NLM_F_REQUEST_DUMP, kind, 0) + header)
    bodies: list[bytes] = []
    while True:
        data = sock.recv(1 << 18)
        offset = 0
        while offset + 16 <= len(data):
            length, message_type, _flags, sequence, _pid = struct.unpack_from("=IHHII", data, offset)
            body = data[offset + 16 : offset + length]
            offset += (length + 3) & ~3
            if sequence != kind:
                continue
            if message_type == NLMSG_DONE:
                return bodies
            if message_type == NLMSG_ERROR:
                code = -struct.unpack_from("=i", body)[0]
                raise OSError(code, "netlink: %s" % os.strerror(code))
            bodies.append(body)


def parse_attributes(data: bytes) -> dict[int, bytes]:
    """Parse netlink attributes into payloads by type."""
    attrs: dict[int, bytes] = {}
    offset = 0
    while offset + 4 <= len(data):
        length, kind = struct.unpack_from("=HH", data, offset)
        if length < 4:
            break
        attrs[kind & NLA_TYPE_MASK] = data[offset + 4 : offset + length]
        offset += (length + 3) & ~3
    return attrs


def decode_u32(data: bytes | None) -> int | None:
    """Decode a 32-bit attribute."""
    return None if data is None else int(struct.unpack_from("=I", data)[0])


def decode_ipv4(data: bytes | None) -> str | None:
    """Decode an IPv4 address attribute."""
    return socket.inet_ntoa(data) if data is not None and len(data) == 4 else None


def decode_string(data: bytes | None) -> str | None:
    """Decode a NUL-terminated attribute."""
    return None if data is None else data.rstrip(b"\0").decode("ascii", "replace")


def is_cached(body: bytes) -> bool:
    """Return whether a struct rtmsg is a cached exception, such as a learnt path MTU or a redirect, and not a route."""
    return bool(struct.unpack_from("=8xI", body)[0] & RTM_F_CLONED)


def decode_gateway(data: bytes | None) -> str | None:
    """Decode the address of a next hop, which can be IPv6 for an IPv4 route (RFC 8950)."""
    return socket.inet_ntop(socket.AF_INET6, data) if data and len(data) == 16 else decode_ipv4(data)


def resolve_routes(sock: socket.socket, bodies: list[bytes]) -> list[Route]:
    """Parse netlink route messages. For a route that only refers to a nexthop object, read that object's hops.

    The kernel reports routes in that form if the sysctl `nexthop_compat_mode` is 0.
    """
    routes = []
    objects: dict[int | None, list[Hop]] = {}
    for body in bodies:
        route = parse_route(body)
        identifier = None if route["hops"] else decode_u32(parse_attributes(body[12:]).get(30))  # RTA_NH_ID
        if identifier and route["kind"] == "unicast":
            objects = objects or read_nexthop_objects(sock)
            route["hops"] = objects.get(identifier, [])
        routes.append(route)
    return routes


def read_nexthop_objects(sock: socket.socket) -> dict[int | None, list[Hop]]:
    """Return the next hops of every nexthop object or group (linux/nexthop.h), by its id. Raises OSError."""
    objects: dict[int | None, list[Hop]] = {}
    groups = {}
    for body in dump(sock, RTM_GETNEXTHOP, bytes(8)):
        (flags,), attrs = struct.unpack_from("=4xI", body), parse_attributes(body[8:])
        identifier = decode_u32(attrs[1])  # NHA_ID
        if 2 in attrs:  # NHA_GROUP
            groups[identifier] = [member for (member,) in struct.iter_unpack("=I4x", attrs[2])]
        elif 5 in attrs:  # NHA_OIF, NHA_GATEWAY
            objects[identifier] = [
                (decode_gateway(attrs.get(6)), decode_u32(attrs[5]) or 0, bool(flags & RTNH_F_ONLINK))
            ]
    for identifier, members in groups.items():
        objects[identifier] = [hop for member in members for hop in objects.get(member, ())]
    return objects


def parse_hop(attrs: dict[int, bytes], interface: int, flags: int) -> list[Hop]:
    """Return a list with the next hop (gateway, interface index, onlink) in route attributes; [] if it is dead."""
    gateway = decode_gateway(attrs.get(5) or attrs.get(18, b"")[2:])  # RTA_GATEWAY, or RTA_VIA after its family
    return [] if flags & RTNH_F_DEAD else [(gateway, interface, bool(flags & RTNH_F_ONLINK))]


def parse_route(body: bytes) -> Route:
    """Parse struct rtmsg and its attributes. Next hops are [gateway, interface index, onlink]."""
    _family, length, _source, _tos, table, protocol, scope, kind, flags = struct.unpack_from("=BBBBBBBBI", body)
    attrs = parse_attributes(body[12:])
    hops: list[Hop] = []
    if 9 in attrs:  # RTA_MULTIPATH: an array of struct rtnexthop
        offset = 0
        while offset + 8 <= len(attrs[9]):
            size, hop_flags, _weight, interface = struct.unpack_from("=HBBi", attrs[9], offset)
            hops += parse_hop(parse_attributes(attrs[9][offset + 8 : offset + size]), interface, hop_flags)
            offset += (size + 3) & ~3
    elif 4 in attrs:  # RTA_OIF
        hops = parse_hop(attrs, decode_u32(attrs[4]) or 0, flags)
    return {
        "prefix": "%s/%d" % (decode_ipv4(attrs.get(1)) or "0.0.0.0", length),
        "table": decode_u32(attrs.get(15)) or table,
        "kind": ROUTE_KINDS.get(kind, str(kind)),
        "protocol": protocol,
        "scope": scope,
        "hops": hops,
        "metric": decode_u32(attrs.get(6)),
        "source": decode_ipv4(attrs.get(7)),
        "mtu": decode_u32(parse_attributes(attrs.get(8, b"")).get(2)),  # RTA_METRICS, RTAX_MTU
    }


def parse_rule(body: bytes) -> Rule:
    """Parse struct fib_rule_hdr into the table and the destinations that the rule can match."""
    length, table, flags = struct.unpack_from("=xBxxBxxxI", body)
    attrs = parse_attributes(body[12:])
    destination = None if flags & FIB_RULE_INVERT else decode_ipv4(attrs.get(1))  # FRA_DST
    return {
        "table": decode_u32(attrs.get(15)) or table,  # FRA_TABLE
        "prefix": "%s/%d" % (destination, length) if destination else "0.0.0.0/0",
    }


def parse_link(body: bytes) -> Link:
    """Parse struct ifinfomsg and its attributes, including those of a VXLAN or Geneve device."""
    _family, hardware, index, flags, _change = struct.unpack_from("=BxHiII", body)
    attrs = parse_attributes(body[16:])
    details = parse_attributes(attrs.get(18, b""))  # IFLA_LINKINFO
    kind = decode_string(details.get(1)) or ""
    if (kind, hardware) == ("tun", ARPHRD_TUNNEL):  # IP-in-IP in user space, which `ip link` shows as link/ipip
        kind = "ipip"
    link: Link = {
        "index": index,
        "name": decode_string(attrs.get(3)) or "",
        "kind": kind,
        "mtu": decode_u32(attrs.get(4)) or 0,
        "up": bool(flags & IFF_UP),
        "mac": ":".join("%02x" % byte for byte in attrs.get(1, b"")),
    }
    if kind == "vxlan":
        vxlan = parse_attributes(details.get(2, b""))
        link["vni"] = decode_u32(vxlan.get(1))
        link["local"] = decode_ipv4(vxlan.get(4))
        link["port"] = struct.unpack("!H", vxlan[15])[0] if 15 in vxlan else None
        link["learning"] = bool(vxlan.get(7, b"\0")[0])
    elif kind == "geneve":
        geneve = parse_attributes(details.get(2, b""))
        link["vni"] = decode_u32(geneve.get(1))
        link["port"] = struct.unpack("!H", geneve[5])[0] if 5 in geneve else None
    return link


def parse_address(body: bytes) -> Address:
    """Parse struct ifaddrmsg. The address is IFA_LOCAL if present, otherwise IFA_ADDRESS."""
    _family, length, _flags, _scope, index = struct.unpack_from("=BBBBI", body)
    attrs = parse_attributes(body[8:])
    return {"index": index, "address": decode_ipv4(attrs.get(2) or attrs.get(1)), "length": length}


def parse_neighbour(body: bytes) -> Neighbour:
    """Parse struct ndmsg: an ARP entry, or an FDB entry whose address is the remote VTEP."""
    family, index, state, _flags, _kind = struct.unpack_from("=BxxxiHBB", body)
    attrs = parse_attributes(body[12:])
    return {
        "family": family,
        "index": index,
        "state": state,
        "address": decode_ipv4(attrs.get(1)),
        "mac": ":".join("%02x" % byte for byte in attrs.get(2, b"")),
    }


RTM_F_LOOKUP_TABLE, RTM_F_FIB_MATCH = 0x1000, 0x2000


DISCARDING_ROUTES = {
    errno.EINVAL: "blackhole",
    errno.EACCES: "prohibit",
    errno.EHOSTUNREACH: "unreachable",
    errno.ENETUNREACH: "unreachable",
}


def route_get(operation: RouteGetRequest, _deadline: float) -> RouteGetResult:
    """Return the `routes` that policy routing selects for `lookups`: [[local pod or null, address, TCP port], ...].

    A route is "via GATEWAY dev DEVICE" for each next hop, or the reason why the packet is discarded. The port is both
    source and destination port, so that rules for requests and for replies match.
    """
    routes = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as sock:
        sock.settimeout(CONTROL_TIMEOUT)
        for origin, address, port in operation["lookups"]:
            routes.append(select_route(sock, (socket.IPPROTO_TCP, origin or "", port, address, port))[0])
    return {"routes": routes}


def select_route(sock: socket.socket, flow: FiveTuple) -> tuple[str, int | None]:
    """Look up a flow's route, and return ("via GATEWAY dev DEVICE", routing table ID).

    If the packet is discarded, return (the reason, None). A flow whose source is "" starts on this host.
    """
    protocol, origin, source_port, address, port = flow
    selectors = struct.pack("=HHB3x", 5, 27, protocol)  # RTA_IP_PROTO
    for kind, number in ((28, source_port), (29, port)):  # RTA_SPORT, RTA_DPORT
        selectors += struct.pack("=HH", 6, kind) + struct.pack("!H2x", number)
    try:
        route = lookup_forwarded(sock, origin, address, selectors) if origin else lookup_route(sock, address, selectors)
    except OSError as error:
        if error.errno not in DISCARDING_ROUTES and error.errno != errno.EXDEV:
            raise
        return DISCARDING_ROUTES.get(error.errno, "rejected by rp_filter"), None
    next_hops = [
        ("via %s " % gateway if gateway else "") + "dev " + socket.if_indextoname(index)
        for gateway, index, _onlink in route["hops"]
    ]
    return ", ".join(next_hops) or route["kind"], route["table"]


def lookup_forwarded(sock: socket.socket, origin: str, address: str, selectors: bytes) -> Route:
    """Return the FIB entry for a packet that arrives on the device that leads back to `origin`. Raises OSError.

    A pod on a second NIC has an `ip rule` for its address, so its traffic does not use the node's own device. Strict
    rp_filter then refuses the lookup on that device, with EXDEV or, in newer kernels, with the EINVAL of a blackhole
    route. The lookup is repeated with the device of the reverse flow's route.
    """

    def lookup(source: str, destination: str, way_back: Route, attributes: bytes = b"") -> Route:
        device = way_back["hops"][0][1] if way_back["hops"] else 0
        attributes += struct.pack("=HH4sHHI", 8, 2, socket.inet_aton(source), 8, 3, device)  # RTA_SRC, RTA_IIF
        return lookup_route(sock, destination, attributes, 32)

    own_route = lookup_route(sock, origin)
    try:
        return lookup(origin, address, own_route, selectors)
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EINVAL):
            raise
        try:
            return lookup(origin, address, lookup(address, origin, lookup_route(sock, address)), selectors)
        except OSError:
            raise error from None


def lookup_route(sock: socket.socket, address: str, selectors: bytes = b"", source_length: int = 0) -> Route:
    """Return the FIB entry that matches an address and further attributes. Raises OSError."""
    flags = RTM_F_LOOKUP_TABLE | RTM_F_FIB_MATCH
    header = struct.pack("=BBBBBBBBI", socket.AF_INET, 32, source_length, 0, 0, 0, 0, 0, flags)
    header += struct.pack("=HH", 8, 1) + socket.inet_aton(address) + selectors  # RTA_DST
    sock.send(struct.pack("=IHHII", 16 + len(header), RTM_GETROUTE, 1, RTM_GETROUTE, 0) + header)
    data = sock.recv(BUFFER)
    length, message_type, _flags, _sequence, _pid = struct.unpack_from("=IHHII", data)
    if message_type == NLMSG_ERROR:
        code = -struct.unpack_from("=i", data, 16)[0]
        raise OSError(code, os.strerror(code))
    return resolve_routes(sock, [data[16:length]])[0]
