"""Faults of a mesh that is being built: each step of the set-up, left out or mistyped.

They are planted before `init` runs. The first cause must be `Fault.left_out`, and have the words of `Fault.names`.
"""

from collections.abc import Iterator

from meshproof.lab.faults import discover_faults
from meshproof.lab.faults.model import Fault
from meshproof.lab.topology import LabTopology


def missing_steps(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults of a lab with a database, from the modules of this package."""
    return discover_faults(__name__, lab)
