"""Calico objects, kernel routes and pod addresses from public reports, added to the recording `real-calico`."""

import re
from dataclasses import replace
from fnmatch import fnmatch
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from meshproof.model.cidr import covers
from meshproof.probes.observers.calico.addressing import read_blocks, read_pool
from meshproof.probes.observers.calico.configuration import read_identity
from meshproof.suites.routing.test_routes import test_nodes_have_routes_to_all_remote_blocks
from tests.cases.harness import read_case, twins
from tests.cases.manifests.fake_cluster import merged
from tests.cases.tool_output.test_tool_output import Recording
from tests.kernel_routes import read_routes


def kernel_tables(text):
    """Convert `ip route` output to a result of the probe agent's `kernel` operation."""
    devices, routes = {}, []
    for line in re.sub(r"\n\s+nexthop", " nexthop", text).splitlines():
        hops = [
            (gateway, devices.setdefault(device, len(devices)), "onlink" in line)
            for gateway, device in re.findall(r"via (\S+) dev (\S+)", line)
        ]
        route = {"kind": "unicast", "prefix": line.split()[0], "hops": hops, "protocol": 12}
        routes.append(route | {"table": 254, "metric": None})
    links = [{"index": n, "name": name, "kind": "ipip" if name == "tunl0" else ""} for name, n in devices.items()]
    return {"links": links, "routes": routes, "neighbours": [], "forwarding": []}


def patched_mesh(case):
    mesh = Recording("real-calico")
    pools, blocks, fib = list(mesh.addressing.pools), list(mesh.addressing.blocks), list(mesh.forwarding.routes)
    for region in (region.name for region in mesh.plan.regions):
        items = {"IPPool": [], "IPAMBlock": [], "BlockAffinity": []}
        for manifest in case.get("calico", ()):
            items[manifest["kind"]] += [manifest] if region in manifest.get("only_in", [region]) else []
        pools += (read_pool(region, pool) for pool in items["IPPool"])
        blocks += read_blocks(region, items["IPAMBlock"], items["BlockAffinity"])
    for node in mesh.inventory.nodes:
        for pattern, text in case.get("ip route", {}).items():
            if fnmatch(node.name, pattern):
                new = list(read_routes(node.region, node.name, kernel_tables(text)))
                replaced = {(node.name, route.prefix) for route in new}
                fib = [route for route in fib if (route.node, route.prefix) not in replaced] + new
    addresses = case.get("pod addresses", {})
    pods = [
        replace(pod, ip=IPv4Address(addresses[key])) if (key := f"{pod.region}/{pod.name}") in addresses else pod
        for pod in mesh.inventory.pods
    ]
    by_name = {(pool.region, pool.name): pool for pool in pools}  # a case's pool replaces the recorded one
    mesh.addressing = replace(mesh.addressing, pools=tuple(by_name.values()), blocks=tuple(blocks))
    mesh.forwarding = replace(mesh.forwarding, routes=tuple(fib))
    mesh.inventory = replace(mesh.inventory, pods=tuple(pods))
    if "advertised" in case:
        advertise(mesh, IPv4Network(case["advertised"]), case["BGPConfiguration"])
    return mesh


def advertise(mesh, prefix, settings):
    """Give the first region these BGP settings, and let it advertise the prefix like its service CIDR."""
    first, *others = mesh.configuration.identities
    [services] = first.advertised_service_cidrs
    bgp = {"asNumber": first.as_number, "nodeToNodeMeshEnabled": False, "serviceClusterIPs": [{"cidr": str(services)}]}
    felix = {"externalNodesList": list(map(str, first.accepted_tunnel_sources))}
    first = read_identity(first.region, bgp | settings, felix, {})
    mesh.configuration = replace(mesh.configuration, identities=(first, *others))
    paths = [replace(route, prefix=prefix) for route in mesh.routing.routes if route.prefix == services]
    mesh.routing = replace(mesh.routing, routes=(*mesh.routing.routes, *paths))


def cases():
    for path in sorted(Path(__file__).parent.glob("*.yaml")):
        case = read_case(path)
        yield pytest.param(case, id=path.stem)
        for name, patch in twins(case).items():
            yield pytest.param(merged({**case, "right": {}}, patch), id=f"{path.stem}-{name}")


@pytest.mark.parametrize("case", list(cases()))
def test_route_case(case):
    mesh = patched_mesh(case)
    for requirement, right in case["right"].items():
        outcome, reason = mesh.judge(requirement)
        assert outcome == right, f"{requirement}: {reason}"


@pytest.mark.parametrize("learned", [True, False])
def test_names_program_cluster_routes(learned):
    """With Calico 3.33's defaults, Felix programs the local IP-in-IP routes and nothing programs the remote ones."""
    mesh = Recording("real-calico")
    upgraded = mesh.plan.regions[0]
    fib = [
        replace(route, protocol="80") if route.region == upgraded.name and route.protocol == "bird" else route
        for route in mesh.forwarding.routes
        if route.region != upgraded.name or route.protocol != "bird" or covers(upgraded.pod_cidrs, route.prefix)
    ]
    rib = [route for route in mesh.routing.routes if learned or route.region != upgraded.name or not route.from_bgp]
    forwarding, routing = replace(mesh.forwarding, routes=tuple(fib)), replace(mesh.routing, routes=tuple(rib))
    verdict = test_nodes_have_routes_to_all_remote_blocks(
        mesh.plan, mesh.inventory, mesh.addressing, forwarding, routing, mesh.configuration
    )
    assert f"BGPConfiguration default in {upgraded.name}" in verdict.cause
    assert "programClusterRoutes" in verdict.cause
