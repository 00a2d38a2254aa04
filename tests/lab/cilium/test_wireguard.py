"""NET-MTU-012 against real WireGuard, which carries the lab's VXLAN packets as it does Cilium's.

The userspace implementation needs no kernel module.
"""

from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from meshproof.model.cni import Encryption
from meshproof.model.fleet import VantageKind
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.observer import observe
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.vantage_point import list_vantage_points
from meshproof.suites.mtu.test_encapsulation import test_no_cleartext_between_clusters
from tests.topologies import vary

RULE = "preference 5 ipproto udp dport 8472 lookup 77"


@pytest.fixture
def shell(admin):
    """Run a script with the host's programs in a node's network namespace."""
    return lambda node, script: admin.run(f"{node.region}/{node.name}", ["sh", "-ec", script]).out.strip()


@pytest.fixture
def mesh(fleet):
    with closing(Clusters(replace(fleet, plan=vary(fleet.plan, encryption=Encryption.WIREGUARD)), "wireguard")) as mesh:
        yield mesh


@pytest.fixture
def nodes(mesh, shell):
    """The nodes, each with WireGuard peers in the other region and routes to them in table 77."""
    devices = {node: f"wg{i}" for i, node in enumerate(list_vantage_points(mesh.fleet, VantageKind.NODE))}
    keys = {}
    with ExitStack() as cleanup:
        for node, device in devices.items():
            shell(node, f"wireguard-go {device} >/dev/null 2>&1")
            cleanup.callback(shell, node, f"ip link del {device}; ip rule del {RULE}")  # wireguard-go then exits
            keys[node] = shell(
                node,
                f"ip rule add {RULE}; wg genkey | wg set {device} listen-port 51871 private-key /dev/stdin;"
                f"ip address add {node.address}/32 dev {device}; ip link set {device} up;"
                f"echo 2 >/proc/sys/net/ipv4/conf/{device}/rp_filter; wg show {device} public-key",
            )
        for node, device in devices.items():
            for peer in (peer for peer in devices if peer.region != node.region):
                shell(
                    node, f"wg set {device} peer {keys[peer]} endpoint {peer.address}:51871 allowed-ips {peer.address}"
                )
                shell(node, f"ip route add {peer.address} dev {device} table 77")
        yield list(devices)


@pytest.mark.changes_lab
def test_detects_the_one_node_that_sends_cleartext(mesh, nodes, shell, request):
    probes = deploy.deploy(mesh)
    request.addfinalizer(lambda: deploy.remove(mesh, probes))

    def verify():
        return test_no_cleartext_between_clusters(
            mesh.fleet.plan, *(observe(name, mesh, probes) for name in ("inventory", "encapsulation"))
        )

    healthy = verify()
    assert (healthy.outcome, healthy.examined) == (Outcome.MET, 8), healthy.findings

    shell(nodes[0], "ip route flush table 77")
    broken = verify()
    assert broken.outcome is Outcome.VIOLATED
    assert [finding.subject.partition(" -> ")[0] for finding in broken.findings] == [
        f"{nodes[0].region}/{nodes[0].name}"
    ]
