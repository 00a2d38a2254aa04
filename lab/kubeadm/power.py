"""Power kubeadm lab nodes off and on, through the marker file that machine.sh watches."""

from collections.abc import Iterable
from pathlib import Path

from meshproof.lab.runtime import cgroups
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabNode


def power_off(nodes: Iterable[LabNode]) -> str:
    """Return a shell script that kills all processes of the nodes and waits until they exit."""
    loop = f"for disk in {' '.join(str(host_tree(node.name)) for node in nodes)}; do"
    thaw = cgroups.THAW.format('"$(cat $disk/freezer)"')  # the file is missing with cgroup v2
    return (
        f"{loop} touch $disk/off; if read -r pid < $disk/pid; then kill -KILL $pid; fi; done\n"
        f"{loop} while [ -s $disk/pid ]; do {thaw}; sleep 0.05; done; done\n"
    )


def power_on(nodes: Iterable[LabNode]) -> str:
    """Return a shell script that boots the nodes again."""
    return "".join(f"rm -f {host_tree(node.name)}/off\n" for node in nodes)


def node_roots(nodes: Iterable[LabNode]) -> dict[str, Path]:
    """Return the host path of each running node's root directory, by node name. The path changes with every boot."""
    pids = {node.name: host_tree(node.name) / "pid" for node in nodes}
    return {
        name: Path("/proc", pid, "root")
        for name, file in pids.items()
        if file.exists() and (pid := file.read_text().strip())
    }
