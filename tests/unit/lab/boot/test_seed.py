"""The initial objects of a lab cluster."""

import json
from ipaddress import IPv4Network

from lab.boot import seed
from lab.topology import aws_calico


def named(objects, kind):
    return {obj["metadata"]["name"]: obj for obj in objects if obj["kind"] == kind}


def test_objects_are_serializable_and_unique(seeded):
    for objects in seeded.values():
        json.dumps(objects)
        keys = [(o["apiVersion"], o["kind"], o["metadata"].get("namespace"), o["metadata"]["name"]) for o in objects]
        assert len(keys) == len(set(keys))


def test_objects_are_in_creation_order(seeded):
    """Namespaces, CRDs and owners precede the objects that depend on them."""
    namespaces, kinds, uids = {"kube-public"}, set(), set()
    for obj in seeded["us-east-1"]:
        meta = obj["metadata"]
        assert meta.get("namespace") is None or meta["namespace"] in namespaces, obj
        if obj["apiVersion"].startswith("crd.projectcalico.org"):
            assert obj["kind"] in kinds
        assert all(owner["uid"] in uids for owner in meta.get("ownerReferences", ()))
        uids.add(meta.get("uid"))
        if obj["kind"] == "Namespace":
            namespaces.add(meta["name"])
        if obj["kind"] == "CustomResourceDefinition":
            kinds.add(obj["spec"]["names"]["kind"])


def test_remote_pools_are_disabled(seeded):
    pools = {name: pool["spec"] for name, pool in named(seeded["us-east-2"], "IPPool").items()}
    assert {name: spec["cidr"] for name, spec in pools.items()} == {
        "default-ipv4-ippool": "192.168.64.0/18",
        "fed-ipv4-clustera": "192.168.0.0/18",
        "fed-serviceips-clustera": "172.20.0.0/16",
        "fed-ipv4-clusterc": "192.168.128.0/18",
        "fed-serviceips-clusterc": "172.22.0.0/16",
    }
    assert {name for name, spec in pools.items() if not spec.get("disabled")} == {"default-ipv4-ippool"}
    assert {name for name, spec in pools.items() if spec["natOutgoing"]} == {"default-ipv4-ippool"}


def test_reflectors_peer_across_clusters(seeded):
    peers = named(seeded["us-east-1"], "BGPPeer")
    assert {name: peer["spec"].get("peerIP") for name, peer in peers.items()} == {
        "peer-with-route-reflectors": None,
        "remote-rr-us-east-2": "10.1.1.10",
        "remote-rr-us-west-1": "10.2.1.10",
    }


def test_node_block_reserves_tunnel_address(lab, seeded):
    region = lab.region("us-west-1")
    blocks, claims = named(seeded["us-west-1"], "IPAMBlock"), named(seeded["us-west-1"], "BlockAffinity")
    owners = {IPv4Network(claim["spec"]["cidr"]): claim["spec"]["node"] for claim in claims.values()}
    assert owners == {node.block: node.name for node in region.nodes}
    for block in blocks.values():
        spec = block["spec"]
        assert spec["allocations"][0] == 0
        assert spec["attributes"][0]["secondary"]["type"] == "vxlanTunnelAddress"
        assert len(spec["unallocated"]) == len(spec["allocations"]) - 1


def test_nodes_run_calico_node_and_sample_pods():
    topology = aws_calico("unit", regions=2, nodes=3, pods=2)
    pods = named(seed.objects(topology, topology.regions[0]), "Pod")
    assert {"demo-1-1", "demo-1-2", "demo-3-2"} <= pods.keys()
    agents = [pod for pod in pods.values() if pod["metadata"]["namespace"] == "calico-system"]
    assert {pod["spec"]["nodeName"] for pod in agents} == {f"us-east-1-node-{n}" for n in (1, 2, 3)}
