"""Test the initial objects of the clusters in the azure-cilium lab."""

import json
import re
from ipaddress import IPv4Network

import pytest

from meshproof.lab.cilium import pki
from meshproof.lab.cluster.dns import corefile
from meshproof.lab.kubeadm import workloads
from meshproof.lab.topology import azure_cilium

LAB = azure_cilium("unit", nodes=3)


@pytest.fixture(scope="module")
def issued(tmp_path_factory):
    return pki.create_secrets(tmp_path_factory.mktemp("pki"), LAB)


@pytest.fixture(scope="module")
def seeded(issued):
    return {region.name: workloads.objects(LAB, region, issued[region.name]) for region in LAB.regions}


def of_kind(objects, kind):
    return {obj["metadata"]["name"]: obj for obj in objects if obj["kind"] == kind}


def test_seed_is_json_in_dependency_order(seeded):
    namespaces, kinds, keys = {"default", "kube-system"}, set(), set()
    for obj in seeded["eastus"]:
        json.dumps(obj)
        meta = obj["metadata"]
        assert meta.get("namespace") is None or meta["namespace"] in namespaces, obj
        assert not obj["apiVersion"].startswith("cilium.io") or obj["kind"] in kinds
        keys.add((obj["kind"], meta.get("namespace"), meta["name"]))
        if obj["kind"] == "Namespace":
            namespaces.add(meta["name"])
        if obj["kind"] == "CustomResourceDefinition":
            kinds.add(obj["spec"]["names"]["kind"])
    assert len(keys) == len(seeded["eastus"])


def test_clusters_have_unique_id_name_and_pool(seeded):
    settings = [of_kind(objects, "ConfigMap")["cilium-config"]["data"] for objects in seeded.values()]
    keys = ("cluster-id", "cluster-name", "cluster-pool-ipv4-cidr", "cluster-pool-ipv4-mask-size")
    assert [tuple(setting[key] for key in keys) for setting in settings] == [
        ("1", "crdb-cilium-eastus", "10.10.0.0/16", "24"),
        ("2", "crdb-cilium-westus", "10.11.0.0/16", "24"),
        ("3", "crdb-cilium-northeurope", "10.12.0.0/16", "24"),
    ]
    assert all(isinstance(value, str) for setting in settings for value in setting.values())


def test_nodes_have_pod_cidr_and_router_ip(seeded):
    for region in LAB.regions:
        nodes = of_kind(seeded[region.name], "CiliumNode")
        assert nodes.keys() == {node.name for node in region.nodes}
        for node in region.nodes:
            spec = nodes[node.name]["spec"]
            addresses = {address["type"]: address["ip"] for address in spec["addresses"]}
            assert spec["ipam"]["podCIDRs"] == [str(node.block)]
            assert addresses == {"InternalIP": str(node.address), "CiliumInternalIP": str(node.tunnel_address)}


def test_host_aliases_map_kvstores_to_node_ips(seeded):
    aliases = of_kind(seeded["eastus"], "DaemonSet")["cilium"]["spec"]["template"]["spec"]["hostAliases"]
    assert {(alias["ip"], *alias["hostnames"]) for alias in aliases} == {
        *((f"10.2.1.{host}", "crdb-cilium-westus.mesh.cilium.io") for host in (4, 5, 6)),
        *((f"10.3.1.{host}", "crdb-cilium-northeurope.mesh.cilium.io") for host in (4, 5, 6)),
    }


def test_kvstore_node_ports_are_unique(seeded):
    services = [of_kind(objects, "Service")["clustermesh-apiserver"]["spec"] for objects in seeded.values()]
    assert [service["ports"][0]["nodePort"] for service in services] == [32379, 32380, 32381]


def test_dns_forwards_remote_zones_to_node_ports(seeded):
    text = corefile(LAB, LAB.region("eastus"))
    forwarded = dict(re.findall(r"^(\w\S+):53 \{.*?forward \. ([\d.: ]*\d)", text, re.DOTALL | re.MULTILINE))
    assert forwarded["westus.svc.cluster.local"].split() == [f"10.2.1.{host}:31450" for host in (4, 5, 6)]
    assert forwarded["northeurope.svc.cluster.local"].split()[0] == "10.3.1.4:31451"
    services = [of_kind(objects, "Service")["kube-dns-lb"]["spec"]["ports"] for objects in seeded.values()]
    assert [{port["nodePort"] for port in ports} for ports in services] == [{31449}, {31450}, {31451}]
    assert [{port["protocol"] for port in ports} for ports in services] == [{"UDP", "TCP"}] * 3


def test_cluster_ips_are_unique_and_in_service_cidr(seeded):
    for objects in seeded.values():
        services = of_kind(objects, "Service").values()
        addresses = [service["spec"]["clusterIP"] for service in services if service["spec"]["clusterIP"] != "None"]
        assert len(set(addresses)) == len(addresses)
        assert all(IPv4Network(address).subnet_of(IPv4Network("10.43.0.0/16")) for address in addresses)


def test_no_rbac_in_calico_namespaces(seeded):
    namespaces = of_kind(seeded["eastus"], "Namespace").keys()
    assert "calico-system" not in namespaces
    roles = [obj for obj in seeded["eastus"] if obj["kind"] in ("Role", "RoleBinding")]
    assert {role["metadata"]["namespace"] for role in roles} <= {*namespaces, "kube-system"}


def test_credentials_share_ca_and_cover_all_remotes(issued):
    for region in LAB.regions:
        secrets = {obj["metadata"]["name"]: obj for obj in issued[region.name]}
        others = {str(other.plan.cluster_name) for other in LAB.regions if other is not region}
        assert secrets["cilium-clustermesh"]["data"].keys() == others
    ca_certificates = {
        obj["data"]["ca.crt"] for objects in issued.values() for obj in objects if "ca.crt" in obj["data"]
    }
    assert len(ca_certificates) == 1
