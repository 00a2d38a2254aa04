"""Faults in the Service rules of a node (NET-POD-008)."""

from collections.abc import Iterator

from meshproof.lab.faults.model import Fault
from meshproof.lab.faults.steps.node import run_in_node
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Stop kube-proxy on a worker."""
    node = lab.regions[0].nodes[-1]
    yield Fault(
        name="kube-proxy-stopped",
        summary=f"kube-proxy is stopped on {node.name}: old Services work there, and new ones do not",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=(run_in_node(node, _signal_proxy("STOP"), _signal_proxy("CONT")),),
        follows=frozenset({"MESH-CP-018", "NET-POL-011"}),
        place=node.ref,
    )


def _signal_proxy(name: str) -> tuple[str, ...]:
    """A node has its own PID namespace, so it sees no other kube-proxy."""
    return "sh", "-c", f"kill -{name} $(grep -lsx kube-proxy /proc/[0-9]*/comm | cut -d / -f 3)"
