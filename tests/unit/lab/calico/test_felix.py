"""Test the tunnel device and nftables table of the simulated Felix."""

import re
from contextlib import nullcontext
from dataclasses import replace
from ipaddress import IPv4Network
from types import SimpleNamespace

from meshproof.lab.calico import felix
from meshproof.lab.calico.felix import Dataplane, desired_state, filter_table
from meshproof.lab.calico.resources import FelixConfiguration, read_felix_configuration


def members(rules: str, name: str) -> set[str]:
    body = re.search(rf"set {name} {{(.*?)\n    }}", rules, re.DOTALL)
    assert body, f"no set {name}"
    return set(re.findall(r"[\d.]+/\d+", body[1]))


def test_accepts_ipip_from_local_and_external_nodes(clusters):
    rules = filter_table(clusters["us-east-1"])
    local = {f"10.0.1.{last}/32" for last in (10, 11, 12, 13)}
    assert members(rules, "cali40all-hosts-net") == local | {"10.1.1.0/24", "10.2.1.0/24"}


def test_accepts_only_local_nodes_by_default(clusters):
    cluster = replace(clusters["us-east-1"], felix=FelixConfiguration())
    assert len(members(filter_table(cluster), "cali40all-hosts-net")) == 4


def test_snat_applies_to_local_pool_and_exempts_all_pools(clusters):
    rules = filter_table(clusters["us-east-1"])
    assert members(rules, "cali40masq-ipam-pools") == {"192.168.0.0/18"}
    assert members(rules, "cali40all-ipam-pools") == {
        "192.168.0.0/18",
        "192.168.64.0/18",
        "192.168.128.0/18",
        "172.21.0.0/16",
        "172.22.0.0/16",
    }
    assert "ip saddr @cali40masq-ipam-pools ip daddr != @cali40all-ipam-pools counter masquerade" in rules


def test_omits_nested_pool_from_sets(clusters):
    cluster = clusters["us-east-1"]
    inner = replace(cluster.pools[0], name="inner", cidr=IPv4Network("192.168.1.0/24"))
    rules = filter_table(replace(cluster, pools=(*cluster.pools, inner)))
    assert "192.168.1.0/24" not in rules


def test_renders_empty_sets_without_pools(clusters):
    rules = filter_table(replace(clusters["us-east-1"], pools=()))
    assert members(rules, "cali40all-ipam-pools") == set()
    assert "elements = {  }" not in rules


def test_tunnel_mtu_default_and_override(clusters):
    cluster = clusters["us-east-1"]
    overridden = replace(
        cluster, felix=read_felix_configuration({"metadata": {"name": "d"}, "spec": {"ipipMTU": 1400}})
    )
    assert [desired_state(variant, variant.nodes[0]).mtu for variant in (cluster, overridden)] == [1480, 1400]


def test_applies_only_what_changed(clusters, monkeypatch):
    executed = []
    net = SimpleNamespace(set_up=lambda device, address, mtu: executed.append(f"{device} {address} mtu {mtu}"))
    monkeypatch.setattr(felix.kernel, "netlink", lambda _netns: nullcontext(net))
    monkeypatch.setattr(felix.kernel, "load_rules", lambda _netns, table, _rules: executed.append(table))
    state = desired_state(clusters["us-east-1"], clusters["us-east-1"].nodes[0])
    dataplane = Dataplane("node")
    dataplane.apply(state)
    assert executed == ["tunl0 192.168.0.64/32 mtu 1480", "ip calico"]
    executed.clear()
    dataplane.apply(replace(state, mtu=1400))
    assert executed == ["tunl0 192.168.0.64/32 mtu 1400"]
