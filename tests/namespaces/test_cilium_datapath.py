"""The simulated Cilium datapath, as iproute2 and nft show it."""

import json

import pytest

SCRIPT = """
import json
from ipaddress import IPv4Address as Address, IPv4Network as Network
from meshproof.lab.cilium.datapath import KernelDatapath
from meshproof.lab.cilium.state import TunnelEntry

netns.create("node")
node, seen = KernelDatapath("node", Address("10.1.1.4")), {}
settings = {"cluster-pool-ipv4-cidr": "10.10.0.0/16 10.20.0.0/16"}
first, second = (TunnelEntry(Network(f"10.11.{n}.0/24"), Address(f"10.2.1.{4 + n}")) for n in (0, 1))

def set_up(router="10.10.0.1", **more):
    node.set_up(Address(router), Network(f"{router}/24", strict=False), settings | more)

def step(name, action):
    try:
        action()
    except kernel.KernelError:
        name += " failed"
    shown = ip("node", "-4 route show table all", "neigh show nud permanent", "rule", "-oneline address", "link")
    seen[name] = {"ip": " ".join(shown.split()), "map": [f"{e.prefix} {e.endpoint}" for e in node.tunnel_map()]}

ip("node", "link add cilium_vxlan type bridge")
step("set up", set_up)
step("set up", set_up)
seen["rules"] = subprocess.check_output(netns.command("node", ["nft", "-s", "list", "ruleset"]), text=True)
step("added", lambda: node.sync([first, second]))
step("same settings", set_up)
ip("node", "route del 10.11.1.0/24 table 1002")
step("same tunnels", lambda: node.sync([second, first]))
step("removed", lambda: node.sync([first]))
step("moved", lambda: node.sync([TunnelEntry(first.prefix, second.endpoint)]))
step("other settings", lambda: set_up("10.10.9.1", mtu="1400"))
ip("node", "link set cilium_vxlan down")
step("sync", lambda: node.sync([first]))
ip("node", "link set cilium_vxlan up")
step("sync", lambda: node.sync([first]))
step("torn down", node.tear_down)
print(json.dumps(seen))
"""


@pytest.fixture(scope="module")
def seen(contained):
    return json.loads(contained(SCRIPT))


def test_tunnel_has_neighbor_map_entry_and_route(seen):
    shown = seen["added"]["ip"]
    assert "10.2.1.4 dev cilium_vxlan lladdr 66:c1:0a:02:01:04 PERMANENT" in shown
    assert "10.11.0.0/24 encap ip id 2 src 0.0.0.0 dst 10.2.1.4 " in shown
    assert "via 10.2.1.4 dev cilium_vxlan table 1002 src 10.10.0.1 onlink mtu 1450" in shown
    assert "10.11.0.0/24 via 10.10.0.1 dev cilium_host proto kernel src 10.10.0.1 mtu 1450" in shown
    assert seen["added"]["map"] == ["10.11.0.0/24 10.2.1.4", "10.11.1.0/24 10.2.1.5"]


def test_sync_is_incremental(seen):
    assert seen["same tunnels"]["map"] == seen["removed"]["map"] == ["10.11.0.0/24 10.2.1.4"]
    assert "10.11.1.0" not in seen["removed"]["ip"]
    assert "10.2.1.5" not in seen["removed"]["ip"]
    assert seen["moved"]["map"] == ["10.11.0.0/24 10.2.1.5"]
    assert "10.2.1.4" not in seen["moved"]["ip"]


def test_set_up_reruns_only_on_config_change(seen):
    assert seen["same settings"]["map"] == seen["added"]["map"]
    assert seen["other settings"]["map"] == []
    assert "inet 10.10.9.1/32" in seen["other settings"]["ip"]
    assert seen["other settings"]["ip"].count("lookup 1002") == 1


def test_retries_failed_requests_with_route_mtu(seen):
    assert (seen["sync failed"]["map"], seen["sync"]["map"]) == ([], ["10.11.0.0/24 10.2.1.4"])
    assert (seen["sync"]["ip"].count("mtu 1400"), seen["sync"]["ip"].count("mtu 1350")) == (3, 2)


@pytest.mark.parametrize("step", ["set up failed", "torn down"])
def test_leaves_nothing_behind(seen, step):
    assert "cilium_host" not in seen[step]["ip"]
    assert "lookup 100" not in seen[step]["ip"]


def test_snat_exempts_pod_cidrs_and_tunnels(seen):
    pools = "{ 10.10.0.0/16, 10.20.0.0/16 }"
    assert f'ip saddr 10.10.0.0/24 ip daddr != {pools} oifname != "cilium_*" counter masquerade' in seen["rules"]
    assert 'ip saddr != 10.10.0.0/24 oifname "cilium_vxlan" counter snat to 10.10.0.1' in seen["rules"]
