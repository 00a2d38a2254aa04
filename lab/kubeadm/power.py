"""The nodes' power switch; machine.sh is its other half."""

from __future__ import annotations

from collections.abc import Iterable

from lab.runtime.agents_config import host_tree
from lab.topology import LabNode


def power_off(nodes: Iterable[LabNode]) -> str:
    """A script for the lab's container that kills all processes of the nodes and waits until they are gone."""
    each = f"for disk in {' '.join(str(host_tree(node.name)) for node in nodes)}; do"
    return (
        f"{each} touch $disk/off; if read -r pid < $disk/pid; then kill -KILL $pid; fi; done\n"
        f"{each} while [ -s $disk/pid ]; do sleep 0.05; done; done\n"
    )


def power_on(nodes: Iterable[LabNode]) -> str:
    """A script for the lab's container that makes the nodes boot from their disks again."""
    return "".join(f"rm -f {host_tree(node.name)}/off\n" for node in nodes)
