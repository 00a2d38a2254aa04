"""Write the sysctl.d and modules-load.d files of simulated nodes.

The files exist for checks of persistent settings; the lab sets the live values directly. `namespace_exec` mounts them
over the host's directories.
"""

from __future__ import annotations

from lab.runtime.agents_config import host_tree
from lab.topology import LabNode, LabTopology

FOLDERS = ("etc/sysctl.d", "etc/modules-load.d")
"""The per-node directories."""

SYSCTL_FILE = "etc/sysctl.d/99-kubernetes.conf"
MODULES_FILE = "etc/modules-load.d/kubernetes.conf"

_CONTENTS = {
    SYSCTL_FILE: (
        "net.ipv4.ip_forward = 1\nnet.bridge.bridge-nf-call-iptables = 1\nnet.bridge.bridge-nf-call-ip6tables = 1\n"
    ),
    MODULES_FILE: "overlay\nbr_netfilter\n",
}
"""The usual prerequisites of kubeadm and k3s."""


def write_node_files(topology: LabTopology) -> None:
    """Write the files for every node. Raises OSError."""
    for node in topology.nodes:
        _write(node)


def _write(node: LabNode) -> None:
    for name, content in _CONTENTS.items():
        file = host_tree(node.name) / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content)
