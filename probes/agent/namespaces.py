"""Enter the network namespace of another pod on the node (setns(2)), and read the links of a namespace."""

from __future__ import annotations

import os
import socket
import time

from meshproof.probes.agent.mtu import local_mtus
from meshproof.probes.agent.netlink import (
    RTM_GETLINK,
    decode_u32,
    dump,
    lookup_route,
    parse_attributes,
    parse_link,
)
from meshproof.probes.messages import LinkMtusRequest, LinkMtusResult

CLONE_NEWNET = 0x40000000
IFLA_LINK, IFLA_LINK_NETNSID = 5, 37


def enter_namespace(address: str) -> None:
    """Move this process into the network namespace that has an IPv4 address. Nothing is changed in that namespace.

    Needs the node's PID namespace, CAP_SYS_PTRACE and CAP_SYS_ADMIN. The pod is found by its address, because that is
    what policy applies to, and because the names of cgroups and namespace files depend on the container runtime.

    Raises:
        OSError: no other namespace has the address, or it cannot be entered.
    """
    import ctypes  # os.setns needs Python 3.12

    local_route = "|-- %s /32 host LOCAL" % address
    seen, denied = {os.readlink("/proc/self/ns/net")}, 0
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            name = os.readlink("/proc/%s/ns/net" % pid)
            if name in seen:
                continue
            # Opened first, so that the address belongs to this namespace even if the process exits.
            with open("/proc/%s/ns/net" % pid, "rb") as namespace, open("/proc/%s/net/fib_trie" % pid) as routes:
                if local_route not in " ".join(routes.read().split()):
                    seen.add(name)
                    continue
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) == 0:
                    return
        except OSError as error:
            denied += isinstance(error, PermissionError)  # otherwise the process has exited
            continue
        raise OSError("setns to the network namespace of %s: %s" % (address, os.strerror(ctypes.get_errno())))
    unread = "; access to %d processes was denied" % denied if denied else ""
    raise OSError("no process on the node has a network namespace with the address %s%s" % (address, unread))


def link_mtus(operation: LinkMtusRequest, deadline: float) -> LinkMtusResult:
    """Return the MTUs of the route to `address`, as `local_mtus` does, and of this namespace's links.

    `links` has [name, MTU] by interface index. If the route's interface is a veth or netkit device, `peers` has the
    interface index of its peer in the other network namespace.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as sock:
        sock.bind((0, 0))
        sock.settimeout(max(0.001, deadline - time.monotonic()))
        links = [(parse_link(body), parse_attributes(body[16:])) for body in dump(sock, RTM_GETLINK, bytes(16))]
        result = local_mtus(sock, operation["address"], {link["index"]: link["mtu"] for link, _ in links})
        hops = lookup_route(sock, operation["address"])["hops"] if result["interface_mtu"] else ()
    by_index = {str(link["index"]): (link["name"], link["mtu"]) for link, _ in links}
    peers = [
        decode_u32(attrs[IFLA_LINK])
        for link, attrs in links
        if link["kind"] in ("veth", "netkit") and IFLA_LINK_NETNSID in attrs and link["index"] in [h[1] for h in hops]
    ]
    return {**result, "links": by_index, "peers": peers}
