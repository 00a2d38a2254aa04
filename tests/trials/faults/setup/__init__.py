"""Faults of a mesh that is being built: each step of the set-up, left out or mistyped.

They are planted before `init` runs. The first cause must be `Fault.left_out`, and have the words of `Fault.names`.
"""

from collections.abc import Iterator

from meshproof.lab.topology import LabTopology
from meshproof.model.cni import Cni
from tests.trials.faults import discover_faults
from tests.trials.faults.model import Fault


def missing_steps(lab: LabTopology) -> Iterator[Fault]:
    """Yield faults that each omit or mistype one step of the mesh's set-up. The lab must have a database.

    With native routing, only the steps that set up the cloud network are covered.
    """
    return discover_faults(f"{__name__}.network" if lab.cni is Cni.NATIVE else __name__, lab)
