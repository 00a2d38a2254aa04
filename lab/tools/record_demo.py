"""Record the broken mesh that `meshproof demo` replays. Run this when the format of facts changes.

python -m meshproof.lab.tools.record_demo
"""

import tempfile
from pathlib import Path

from meshproof.cli.commands.run import RECORDING
from meshproof.lab.faults import CATALOGUES
from meshproof.lab.faults.control import wait_for
from meshproof.lab.faults.model import PlantedFault
from meshproof.lab.tools.prove import CONFIRM_TIMEOUT, TrialLab, temporary_lab
from meshproof.provision.lab_options import AWS_CALICO

FAULT = "route-withheld-from-one-node"


def main() -> None:
    """Inject the fault into a new lab with a database, and record the non-disruptive checks."""
    [fault] = (fault for fault in CATALOGUES[AWS_CALICO]() if fault.name == FAULT)
    with tempfile.TemporaryDirectory() as scratch, temporary_lab((AWS_CALICO, True), "demo-recording") as name:
        lab = TrialLab(name, Path(scratch))
        PlantedFault(fault, lab.control).apply()
        wait_for(lambda: fault.confirm(lab.control), CONFIRM_TIMEOUT, f"{FAULT} to take effect")
        lab.run_suites("-m", "not disruptive", "--record", str(RECORDING))


if __name__ == "__main__":
    main()
