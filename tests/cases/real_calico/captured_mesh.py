"""Build facts from output captured on a mesh of Calico 3.31.3 and kubeadm 1.34.3.

Node rXnY has the address 10.X.1.1Y, and n0 is the route reflector. The capture covers the RIB and FIB of r0n1, the BGP
sessions of r0n0, the nftables sets of r2n1, and the objects of us-east-1. All other facts are synthetic.
"""

import json
import re
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from meshproof.analysis.parsers.bird import parse_protocols, parse_routes
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import (
    Addressing,
    BgpSession,
    FilterSet,
    Forwarding,
    Inventory,
    IpamBlock,
    MeshConfiguration,
    Node,
    NodeOverride,
    RibRoute,
    Routing,
)
from meshproof.probes.observers.calico.addressing import read_blocks, read_pool
from meshproof.probes.observers.calico.configuration import read_identity, read_peering
from meshproof.probes.observers.calico.forwarding import read_sets
from meshproof.probes.observers.routing.kernel import read_links
from tests.kernel_routes import read_routes
from tests.topologies import vary
from tests.unit.analysis.world import healthy_world

SYNTHETIC = healthy_world(nodes=2)
PLAN = vary(SYNTHETIC.plan, encapsulation=Encapsulation.IPIP)
EAST, OHIO, WEST = REGIONS = [region.name for region in PLAN.regions]
NODES = {
    f"r{number}n{index}": Node(
        region,
        f"r{number}n{index}",
        IPv4Address(f"10.{number}.1.1{index}"),
        True,
        (("route-reflector", "false" if index else "true"),),
    )
    for number, region in enumerate(REGIONS)
    for index in (0, 1)
}
REMOTE_BLOCKS = {
    "r1n0": "192.168.87.0/26",
    "r1n1": "192.168.69.0/26",
    "r2n0": "192.168.156.192/26",
    "r2n1": "192.168.134.64/26",
}
DEVICE_KINDS = {"tunl0": "ipip", "vxlan.calico": "vxlan"}
ROUTE = re.compile(r"(?:(blackhole) )?(\S+)(?: via (\S+))?(?: dev (\S+))?")


def capture(name):
    return Path(__file__).with_name(name).read_text()


def objects(kind):
    return [item for item in json.loads(capture("objects.json"))["items"] if item["kind"] == kind]


def mesh(ip_route="ip-route.txt", bird_route="bird-route.txt", **plan):
    """Return the facts with r0n1's FIB and RIB read from these files. Keyword arguments override plan fields."""
    addressing = _addressing()
    kernels = {
        node: _kernel_tables(capture(ip_route) if name == "r0n1" else _synthetic_routes(node, addressing))
        for name, node in NODES.items()
    }
    rib = [_with_attributes(route.rib_route(EAST, "r0n1"), addressing) for route in parse_routes(capture(bird_route))]
    rib += [
        RibRoute(block.region, block.node, block.cidr, "static1", "blackhole", True)
        for block in addressing.blocks
        if block.node != "r0n1"
    ]
    return replace(
        SYNTHETIC,
        plan=vary(PLAN, **plan),
        inventory=Inventory(tuple(NODES.values()), (), ()),
        addressing=addressing,
        configuration=_configuration(),
        routing=Routing(tuple(_sessions()), tuple(rib)),
        forwarding=Forwarding(
            tuple(route for node, tables in kernels.items() for route in read_routes(node.region, node.name, tables)),
            tuple(link for node, tables in kernels.items() for link in read_links(node.region, node.name, tables)),
            tuple(_filter_sets()),
        ),
    )


def _addressing():
    pools = [read_pool(EAST, item) for item in objects("IPPool")]
    pools += [replace(pool, encapsulation="ipip") for pool in SYNTHETIC.addressing.pools if pool.region != EAST]
    blocks = read_blocks(EAST, [json.loads(capture("empty-block.json"))], objects("BlockAffinity"))
    remote = (IpamBlock(NODES[name].region, IPv4Network(cidr), name) for name, cidr in REMOTE_BLOCKS.items())
    return Addressing(tuple(pools), (*blocks, *remote))


def _configuration():
    (bgp,), (felix,) = objects("BGPConfiguration"), objects("FelixConfiguration")
    return MeshConfiguration(
        (read_identity(EAST, bgp["spec"], felix["spec"], {}), *SYNTHETIC.configuration.identities[1:]),
        tuple(
            NodeOverride(region.name, f"r{number}n0", None, region.cluster_id)
            for number, region in enumerate(PLAN.regions)
        ),
        (
            *(read_peering(EAST, item) for item in objects("BGPPeer")),
            *(peering for peering in SYNTHETIC.configuration.peerings if peering.region != EAST),
        ),
    )


def _sessions():
    yield from filter(None, (bgp.session(EAST, "r0n0") for bgp in parse_protocols(capture("bird-protocols-all.txt"))))
    for node in NODES.values():
        for peer in NODES.values():
            peered = node.region == peer.region or node.name[2:] == peer.name[2:] == "n0"
            if peered and node.name not in ("r0n0", peer.name):
                yield BgpSession(
                    node.region,
                    node.name,
                    peer.name,
                    peer.internal_ip,
                    PLAN.region(peer.region).as_number,
                    "Established",
                )


def _filter_sets():
    yield from (FilterSet(WEST, "r2n1", name, members) for name, members in read_sets(capture("nft-sets.json")))
    subnets = tuple(region.node_cidr for region in PLAN.regions)
    yield from (
        FilterSet(node.region, name, "cali40all-hosts-net", subnets) for name, node in NODES.items() if name != "r2n1"
    )


def _destinations(addressing):
    """Map each block and service CIDR to its next hop node."""
    services = {region.service_cidr: NODES[f"r{number}n1"] for number, region in enumerate(PLAN.regions)}
    return services | {block.cidr: NODES[block.node] for block in addressing.blocks}


def _with_attributes(route, addressing):
    """Add the BGP next hop and AS path, which `show route` omits without `all`."""
    if not route.from_bgp:
        return route
    owner = next(node for cidr, node in _destinations(addressing).items() if route.prefix.subnet_of(cidr))
    path = () if owner.region == EAST else (PLAN.region(owner.region).as_number,)
    return replace(route, next_hop=owner.internal_ip, as_path=path)


def _synthetic_routes(node, addressing):
    return "\n".join(
        f"{cidr} via {owner.internal_ip} dev tunl0 proto bird onlink"
        for cidr, owner in _destinations(addressing).items()
        if owner.region != node.region
    )


def _kernel_tables(ip_route):
    """Convert `ip route` output to a result of the probe agent's `kernel` operation."""
    devices, routes = {"tunl0": 0}, []
    for line in ip_route.replace("default", "0.0.0.0/0").splitlines():
        kind, prefix, gateway, device = ROUTE.match(line).groups()
        hops = [(gateway, devices.setdefault(device, len(devices)), "onlink" in line)] if device else []
        protocol = 12 if "proto bird" in line else 3
        routes.append(
            {
                "table": 254,
                "kind": kind or "unicast",
                "prefix": prefix,
                "hops": hops,
                "protocol": protocol,
                "metric": None,
            }
        )
    links = [
        {"index": index, "name": name, "kind": DEVICE_KINDS.get(name, ""), "mtu": 1480, "up": True}
        for name, index in devices.items()
    ]
    return {"links": links, "routes": routes, "addresses": [], "neighbours": [], "forwarding": []}
