"""The fabric's addresses and routes with eight regions, which have the longest device names."""

import json

import pytest

BUILD = """
import json
from meshproof.lab.network import fabric
from meshproof.lab import topology
lab = topology.aws_calico("built", regions=8, nodes=2)
fabric.build(lab)
def show(name, what):
    return json.loads(subprocess.check_output(["ip", "-json", "-4", "-n", name, what]))
print(json.dumps({name: [show(name, "route"), show(name, "address")] for name in fabric.namespaces(lab)}))
"""


@pytest.mark.needs_root  # ping_group_range names groups that a user namespace does not map
def test_addresses_are_unique_and_routes_cover_only_the_underlay(contained):
    next_hops, addresses = {}, {}
    for name, (routes, links) in json.loads(contained(BUILD)).items():
        next_hops[name] = {route["dst"]: route["gateway"] for route in routes if "gateway" in route}
        addresses |= {(name, link["ifname"]): link["addr_info"][0]["local"] for link in links if link["ifname"] != "lo"}

    assert len(set(addresses.values())) == len(addresses)
    assert set(next_hops["vpc-us-east-1"]) == {"default", *(f"10.{index}.0.0/16" for index in range(1, 8))}
    assert next_hops["vpc-us-east-1"]["10.1.0.0/16"] == addresses["vpc-us-east-2", "us-east-1"]
    assert next_hops["vpc-us-east-2"]["10.0.0.0/16"] == addresses["vpc-us-east-1", "us-east-2"]
    assert addresses["us-west-1-node-2", "eth0"] == "10.2.1.11"
    assert next_hops["us-west-1-node-2"] == {"default": "10.2.1.1"}
    assert set(next_hops["internet"]) == {f"198.18.{index}.0/24" for index in range(8)}


LIMITS = """
from meshproof.lab import topology
from meshproof.lab.network import fabric
lab = topology.aws_calico("built", regions=2, nodes=2)
fabric.build(lab)
for name in (lab.nodes[0].netns, lab.regions[0].router):
    with netns.inside(name):
        print(open("/proc/sys/net/ipv4/icmp_ratelimit").read())
"""


@pytest.mark.needs_root
def test_only_nodes_limit_their_icmp_errors(contained):
    assert contained(LIMITS).split() == ["1000", "0"]
