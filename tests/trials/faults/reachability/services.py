"""Faults in the Service rules of a node (NET-POD-008)."""

from collections.abc import Iterator

from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.model import Fault
from tests.trials.faults.steps.node import hang_process


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the fault that stops kube-proxy on a worker."""
    node = lab.regions[0].nodes[-1]
    yield Fault(
        name="kube-proxy-stopped",
        summary=f"kube-proxy is stopped on {node.name}: old Services work there, and new ones do not",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=(hang_process(node, "kube-proxy"),),
        follows=frozenset({"MESH-CP-018", "NET-POL-011"}),
        place=node.ref,
    )
