"""Test the rendering of BIRD configuration from Calico resources."""

import re
import shutil
import subprocess
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from meshproof.lab.calico.birdconfig import node_sessions, render
from meshproof.lab.calico.resources import BgpConfiguration, BgpPeer, BlockAffinity


@pytest.fixture
def cluster(clusters):
    return clusters["us-east-1"]


@pytest.fixture
def reflector(cluster):
    return cluster.nodes[0]


@pytest.fixture
def worker(cluster):
    return cluster.nodes[1]


def test_worker_peers_only_with_reflector(cluster, worker):
    (session,) = node_sessions(cluster, worker)
    assert (session.name, session.as_number, session.reflector_client) == ("Node_10_0_1_10", 64512, False)


def test_reflector_peers_with_clients_and_remote_reflectors(cluster, reflector):
    by_name = {
        s.name: (s.as_number, s.reflector_client, s.keep_next_hop, s.passive) for s in node_sessions(cluster, reflector)
    }
    assert by_name == {
        "Node_10_0_1_11": (64512, True, False, False),
        "Node_10_0_1_12": (64512, True, False, False),
        "Node_10_0_1_13": (64512, True, False, False),
        "Node_10_1_1_10": (64513, False, True, False),
        "Node_10_2_1_10": (64514, False, True, False),
    }


def test_reflectors_with_same_cluster_id_are_not_clients(cluster, reflector, worker):
    second = replace(worker, labels=reflector.labels, reflector_cluster_id=reflector.reflector_cluster_id)
    redundant = replace(cluster, nodes=(reflector, second, *cluster.nodes[2:]))
    (session,) = (s for s in node_sessions(redundant, second) if s.address == reflector.address.ip)
    assert not session.reflector_client


def test_node_mesh_skips_reflectors_and_is_passive_to_higher_ips(cluster, reflector, worker):
    meshed = replace(cluster, peers=(), bgp=BgpConfiguration(64512, node_mesh=True))
    assert node_sessions(meshed, reflector) == ()
    assert [(s.name, s.passive) for s in node_sessions(meshed, worker)] == [
        ("Mesh_10_0_1_12", True),
        ("Mesh_10_0_1_13", True),
    ]


def test_global_peer_gets_reverse_peerings(cluster, worker):
    to_worker = BgpPeer("g", None, None, worker.address.ip, None, 64512, False)
    peered = replace(cluster, peers=(to_worker,))
    assert [s.name for s in node_sessions(peered, cluster.nodes[2])] == ["Global_10_0_1_11"]
    assert {s.name for s in node_sessions(peered, worker)} == {"Node_10_0_1_10", "Node_10_0_1_12", "Node_10_0_1_13"}


def test_per_node_asn_makes_sessions_ebgp(cluster, reflector, worker):
    ebgp_node = replace(worker, as_number=64600)
    mixed = replace(cluster, nodes=(reflector, ebgp_node, *cluster.nodes[2:]))
    (session,) = (s for s in node_sessions(mixed, reflector) if s.address == ebgp_node.address.ip)
    assert (session.as_number, session.reflector_client) == (64600, False)


def test_blackholes_local_cidrs_and_keeps_services_out_of_fib(cluster, worker, all_nodes):
    text = render(cluster, worker, all_nodes)
    assert "route 192.168.0.128/26 blackhole;" in text
    assert "route 172.20.0.0/16 blackhole;" in text
    assert 'if proto = "static1" && net ~ 172.20.0.0/16 then reject;' in text


def test_omits_blocks_of_other_nodes(cluster, worker, all_nodes):
    foreign = replace(cluster, blocks=(BlockAffinity("x", "elsewhere", IPv4Network("192.168.9.0/26")),))
    assert "192.168.9.0/26" not in render(foreign, worker, all_nodes)


def test_maps_next_hops_to_tunnel_endpoints(cluster, worker, all_nodes):
    text = render(cluster, worker, all_nodes)
    mapped = re.findall(r"route ([\d.]+)/32 via ([\d.]+)%'tunl0' onlink;", text)
    assert len(mapped) == 11
    assert ("10.1.1.11", "10.1.1.11") in mapped
    assert "10.0.1.11" not in dict(mapped)


def test_pools_control_export_and_encapsulation(cluster, worker, all_nodes):
    local, remote, *_ = cluster.pools
    pools = (
        local,
        replace(remote, ipip_mode="CrossSubnet"),
        replace(remote, name="bare", cidr=IPv4Network("10.50.0.0/16"), ipip_mode="Never"),
        replace(remote, name="secret", cidr=IPv4Network("10.60.0.0/16"), disable_bgp_export=True),
    )
    text = render(replace(cluster, pools=pools), worker, all_nodes)
    export = text.split("filter calico_export_to_bgp_peers")[1].split("\nfilter")[0]
    imports = text.split("filter calico_next_hops")[1].split("\nprotocol")[0]
    assert f"if net ~ {remote.cidr} then accept;" in export
    assert "if net ~ 10.50.0.0/16 then accept;" in export
    assert "if net ~ 10.60.0.0/16 then reject;" in export
    assert f"if net ~ {local.cidr} then accept;" in imports
    assert f"if net ~ {remote.cidr} && !(bgp_next_hop ~ 10.0.1.0/24) then accept;" in imports
    assert "10.50.0.0/16" not in imports
    assert "then gw = bgp_next_hop; else gw = 10.0.1.1;" in imports


def test_omits_cidr_without_pool(cluster, worker, all_nodes):
    remaining = tuple(pool for pool in cluster.pools if pool.name != "fed-ipv4-clusterb")
    assert "192.168.64.0/18" not in render(replace(cluster, pools=remaining), worker, all_nodes)


def test_uses_calico_timers(cluster, worker, all_nodes):
    text = render(cluster, worker, all_nodes)
    assert "hold time" not in text
    assert "graceful restart time" not in text
    assert "graceful restart on;" in text


def test_logs_to_stderr(cluster, worker, all_nodes):
    assert "log stderr all;" in render(cluster, worker, all_nodes)


@pytest.mark.skipif(shutil.which("bird", path="/usr/sbin:/usr/bin") is None, reason="BIRD is not installed")
@pytest.mark.parametrize("position", [0, 1])
def test_bird_accepts_rendered_config(cluster, all_nodes, position, tmp_path):
    config = tmp_path / "bird.cfg"
    config.write_text(render(cluster, cluster.nodes[position], all_nodes))
    result = subprocess.run(["/usr/sbin/bird", "-p", "-c", config], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def test_idle_node_advertises_nothing(cluster, worker):
    idle = render(replace(cluster, peers=(), blocks=(), bgp=BgpConfiguration(node_mesh=False)), worker, [])
    assert "protocol bgp" not in idle
    assert "blackhole" not in idle
