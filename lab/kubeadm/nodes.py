"""Prepare the disks, SSH keys and boot commands of kubeadm lab nodes."""

import json
import shutil
import uuid
from pathlib import Path

from meshproof.lab.cluster.dns import corefile
from meshproof.lab.cluster.manifests import config_map
from meshproof.lab.kubeadm import images, mesh
from meshproof.lab.kubeadm.settings import KubeadmSettings
from meshproof.lab.network.resolver import RESOLV_CONF
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.paths import LabFolder, host_tree
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.provision.cluster_spec import Host
from meshproof.provision.pki import generate_ssh_key

USER = "ubuntu"
"""The SSH user. It is not root, as on a cloud image, so that the bootstrap stage goes through sudo."""

_HERE = Path(__file__).parent


def ssh_host(folder: LabFolder, node: LabNode) -> Host:
    """Return the node's SSH endpoint, reachable from the `internet` namespace."""
    return Host(
        name=node.name,
        address=str(node.public_address),
        private_address=node.address,
        user=USER,
        identity_file=folder.ssh / "id_ed25519",
        host_keys=((folder.ssh / f"{node.name}.pub").read_text(),),
        zone=f"{node.region}a",
    )


def write_disks(folder: LabFolder, topology: LabTopology) -> None:
    """Write the nodes' initial files, and store the client key and public host keys in `folder.ssh`."""
    folder.ssh.mkdir(mode=0o700, exist_ok=True)
    client_key = generate_ssh_key(folder.ssh / "id_ed25519")
    archives = {"images.tar": images.archive()}
    if topology.simulated_cni:
        archives["cni.tar"] = images.stand_in_archive()
    known_hosts = []
    for node in topology.nodes:
        disk = host_tree(node.name) / "upper"
        _copy_image(disk)
        for shared in mesh.SHARED_DIRECTORIES[topology.cni] if topology.simulated_cni else ():
            (host_tree(node.name) / shared).mkdir(parents=True)
        (folder.logs / node.name).mkdir(exist_ok=True)
        (host_tree(node.name) / "logs").symlink_to(folder.logs / node.name)
        for name, archive in archives.items():
            (disk / "etc/meshproof" / name).write_bytes(archive)
        host_key = generate_ssh_key(disk / "etc/ssh/ssh_host_ed25519_key")
        (folder.ssh / f"{node.name}.pub").write_text(host_key)
        known_hosts.append(f"{node.public_address},{node.address},{node.name} {host_key}\n")
        dns = {"Corefile": corefile(topology, topology.region(node.region))}
        files = {
            "hosts": f"127.0.0.1 localhost\n{node.address} {node.name}\n",
            "machine-id": uuid.uuid4().hex,
            "resolv.conf": RESOLV_CONF,
            "ssh/authorized_keys": f"{client_key}\n",
            "sudoers": f"{USER} ALL=(ALL) NOPASSWD: ALL\n",
            "meshproof/coredns.json": json.dumps(config_map("kube-system", "coredns", dns)),
        }
        for name, content in files.items():
            (disk / "etc" / name).write_text(content)
        if node.is_control_plane:
            _write_pki(folder.pki / node.region, disk / "etc/meshproof/pki")
    (folder.ssh / "known_hosts").write_text("".join(known_hosts))


def command(node: LabNode, settings: KubeadmSettings) -> list[str]:
    """Return the command line that boots and supervises the node."""
    arguments = (str(host_tree(node.name)), settings.rootfs, settings.images, *settings.cgroups)
    return netns.command(node.netns, ["bash", str(_HERE / "machine.sh"), *arguments])


def _copy_image(disk: Path) -> None:
    """Copy the bundled `node` directory to a node's disk, with explicit file modes because sshd checks them.

    The modes in a Git checkout depend on its umask.
    """
    shutil.copytree(_HERE / "node", disk)
    for path in (disk, *disk.rglob("*")):
        path.chmod(0o755 if path.is_dir() or path.read_bytes().startswith(b"#!") else 0o644)


def _write_pki(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700)
    shutil.copy(source / "ca.pem", target / "ca.crt")
    shutil.copy(source / "ca-key.pem", target / "ca.key")
    shutil.copy(source / "tokens.csv", target)
