"""The parts of lab:kubeadm that need no privileges."""

import socket
import sys

import pytest

from meshproof.lab.kubeadm import images, ipip, workloads
from meshproof.lab.topology import aws_calico, azure_cilium, kubeadm
from meshproof.provision.errors import ProvisionError


@pytest.mark.parametrize(("build", "count"), [(kubeadm, 4), (aws_calico, 7), (azure_cilium, 7)])
def test_workloads_use_bundled_images(tmp_path, build, count):
    (tmp_path / "lab.tar").write_bytes(images.archive())
    (tmp_path / "cni.tar").write_bytes(images.stand_in_archive())
    topology = build("x", database=True)
    objects = workloads.objects(topology, topology.regions[0], [])
    kinds = ("Pod", "StatefulSet", "DaemonSet", "Deployment")
    pods = [item["spec"].get("template", item)["spec"] for item in objects if item["kind"] in kinds]
    assert len(pods) == count
    containers = [container for pod in pods for container in (*pod["containers"], *pod.get("initContainers", ()))]
    assert {container["image"] for container in containers} <= set(images.list_images(tmp_path))


@pytest.mark.skipif(sys.byteorder != "little", reason="/proc/net/route is in host byte order")
@pytest.mark.parametrize(
    ("destination", "gateway"), [("192.168.69.1", "10.1.1.11"), ("192.168.69.60", "10.1.1.10"), ("10.1.1.11", None)]
)
def test_relay_uses_the_longest_route_through_tunl0(destination, gateway):
    lookup = ipip.next_hops(
        "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n"
        "eth0 00000000 0101000A 0003 0 0 0 00000000 0 0 0\n"
        "tunl0 0045A8C0 0B01010A 0003 0 0 0 C0FFFFFF 0 0 0\n"
        "tunl0 3C45A8C0 0A01010A 0007 0 0 0 FFFFFFFF 0 0 0\n"
    )
    assert lookup(socket.inet_aton(destination)) == gateway


@pytest.mark.parametrize(("file", "message"), [("notes.txt", "no image archives"), ("a.tar", "a.tar: not an")])
def test_rejects_directory_without_images(tmp_path, file, message):
    (tmp_path / file).write_text("text")
    with pytest.raises(ProvisionError, match=message):
        images.list_images(tmp_path)
