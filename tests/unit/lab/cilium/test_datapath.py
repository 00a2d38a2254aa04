"""Test the `ip` and `nft` commands of the simulated Cilium datapath against a fake kernel."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.cilium import datapath
from meshproof.lab.cilium.state import TunnelEntry
from meshproof.lab.runtime.kernel import KernelError

ROUTER, POD_CIDR = IPv4Address("10.10.0.1"), IPv4Network("10.10.0.0/24")
SETTINGS = {"cluster-pool-ipv4-cidr": "10.10.0.0/16 10.20.0.0/16"}
WEST_1 = TunnelEntry(IPv4Network("10.11.0.0/24"), IPv4Address("10.2.1.4"))
WEST_2 = TunnelEntry(IPv4Network("10.11.1.0/24"), IPv4Address("10.2.1.5"))


class FakeKernel:
    """Records commands, and fails those that contain a string in `fail_on`."""

    def __init__(self, monkeypatch):
        self.commands, self.deletions, self.rules, self.fail_on = [], [], "", ()
        monkeypatch.setattr(datapath.kernel, "ip", self.ip)
        monkeypatch.setattr(
            datapath.kernel, "delete_if_present", lambda _program, _netns, commands: self.deletions.extend(commands)
        )
        monkeypatch.setattr(datapath.kernel, "load_rules", lambda _netns, _table, rules: setattr(self, "rules", rules))

    def ip(self, _netns, commands):
        for command in commands:
            if any(text in command for text in self.fail_on):
                raise KernelError(command)
            self.commands.append(command)

    def drain(self):
        """Return and clear the recorded (commands, deletions)."""
        recorded = (self.commands, self.deletions)
        self.commands, self.deletions = [], []
        return recorded


@pytest.fixture
def kernel(monkeypatch):
    return FakeKernel(monkeypatch)


@pytest.fixture
def node(kernel):
    path = datapath.KernelDatapath("node", IPv4Address("10.1.1.4"))
    path.set_up(ROUTER, POD_CIDR, SETTINGS)
    return path


def test_tunnel_adds_neighbor_map_entry_and_route(kernel, node):
    kernel.drain()
    node.sync([WEST_1])
    assert kernel.drain()[0] == [
        "neigh replace 10.2.1.4 lladdr 66:c1:0a:02:01:04 dev cilium_vxlan nud permanent",
        "route replace 10.11.0.0/24 table 1002 encap ip id 2 dst 10.2.1.4 via 10.2.1.4 dev cilium_vxlan onlink "
        "src 10.10.0.1 mtu 1450",
        "route replace 10.11.0.0/24 via 10.10.0.1 dev cilium_host proto kernel src 10.10.0.1 mtu 1450",
    ]


def test_sync_is_incremental(kernel, node):
    node.sync([WEST_1, WEST_2])
    kernel.drain()
    node.sync([WEST_2, WEST_1])
    assert kernel.drain() == ([], [])
    node.sync([WEST_2])
    commands, deletions = kernel.drain()
    assert commands == []
    assert deletions == [
        "route del 10.11.0.0/24 table 1002",
        "route del 10.11.0.0/24 dev cilium_host",
        "neigh del 10.2.1.4 dev cilium_vxlan",
    ]


def test_moved_cidr_is_replaced_without_deletion(kernel, node):
    node.sync([WEST_1])
    kernel.drain()
    node.sync([TunnelEntry(WEST_1.prefix, WEST_2.endpoint)])
    commands, deletions = kernel.drain()
    assert deletions == ["neigh del 10.2.1.4 dev cilium_vxlan"]
    assert any(command.startswith("route replace 10.11.0.0/24 table 1002") for command in commands)


def test_retries_failed_commands(kernel, node):
    kernel.fail_on = ("10.11.0.0/24 table",)
    with pytest.raises(KernelError):
        node.sync([WEST_1])
    kernel.fail_on = ()
    kernel.drain()
    node.sync([WEST_1])
    assert len(kernel.drain()[0]) == 3


def test_set_up_reruns_only_on_config_change(kernel, node):
    node.sync([WEST_1])
    kernel.drain()
    node.set_up(ROUTER, POD_CIDR, SETTINGS)
    assert kernel.drain() == ([], [])
    node.set_up(IPv4Address("10.10.9.1"), IPv4Network("10.10.9.0/24"), SETTINGS)
    commands, deletions = kernel.drain()
    assert "link del cilium_vxlan" in deletions
    assert "address add 10.10.9.1/32 dev cilium_host" in commands
    node.sync([WEST_1])
    assert len(kernel.drain()[0]) == 3


def test_failed_set_up_rolls_back(kernel):
    kernel.fail_on = ("cilium_vxlan",)
    with pytest.raises(KernelError):
        datapath.KernelDatapath("node", IPv4Address("10.1.1.4")).set_up(ROUTER, POD_CIDR, SETTINGS)
    assert "link del cilium_host" in kernel.deletions


def test_snat_exempts_pod_cidrs_and_tunnels(kernel, node):
    pod_rule, host_rule = (line.strip() for line in kernel.rules.splitlines() if "masquerade" in line)
    assert pod_rule.startswith(
        'ip saddr 10.10.0.0/24 ip daddr != { 10.10.0.0/16, 10.20.0.0/16 } oifname != "cilium_*" counter masquerade'
    )
    assert host_rule.startswith('ip saddr != 10.10.0.0/24 oifname "cilium_vxlan" counter snat to 10.10.0.1')


ROUTES_JSON = (
    '[{"dst":"10.11.0.0/24","encap":"ip","id":2,"src":"0.0.0.0","dst":"10.2.1.4","ttl":0,"gateway":"10.2.1.4",'
    '"dev":"cilium_vxlan","metrics":[{"mtu":1450}]},{"type":"unreachable","dst":"10.11.1.0/24","dev":"lo"}]'
)


@pytest.mark.parametrize(
    ("code", "out", "err", "entries"),
    [
        (0, ROUTES_JSON, "", (WEST_1,)),
        (2, "[ ", "Error: ipv4: FIB table does not exist.\nDump terminated", ()),
    ],
)
def test_parses_tunnel_map(monkeypatch, code, out, err, entries):
    result = type("Done", (), {"returncode": code, "stdout": out, "stderr": err})
    monkeypatch.setattr(datapath.subprocess, "run", lambda *_, **__: result)
    assert datapath.tunnel_map("node") == entries


def test_route_mtu_subtracts_vxlan_overhead(kernel):
    path = datapath.KernelDatapath("node", IPv4Address("10.1.1.4"))
    assert path.mtu == 1500
    path.set_up(ROUTER, POD_CIDR, SETTINGS | {"mtu": "1400"})
    path.sync([WEST_1])
    commands = kernel.drain()[0]
    assert path.mtu == 1400
    assert all(" mtu 1400 " in command for command in commands if command.startswith("link add"))
    assert all(command.endswith(" mtu 1350") for command in commands if command.startswith("route replace"))
