"""Replace the recordings that come from a lab with stand-ins: two healthy ones, and that of `meshproof demo`."""

import argparse
import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from meshproof.cli.commands.run import RECORDING
from meshproof.lab.admin import FaultError, wait_for
from meshproof.model.errors import MeshproofError
from meshproof.provision.lab_options import AWS_CALICO, AZURE_CILIUM
from tests.trials.faults import CATALOGUES
from tests.trials.faults.model import PlantedFault
from tests.trials.prove import CONFIRM_TIMEOUT, ROOT, TrialLab, temporary_lab

DEMO = "demo"
DEMO_FAULT = "route-withheld-from-one-node"
PROFILES = {AWS_CALICO: AWS_CALICO, AZURE_CILIUM: AZURE_CILIUM, DEMO: AWS_CALICO}
"""The lab profile of each recording."""


def record(name: str, running_lab: str | None) -> Path:
    """Record the non-disruptive checks on a running lab or a new one, and return the recording's folder.

    Raises:
        FaultError: the lab has another profile, or a healthy recording would have a failure. The old one stays.
        ProvisionError: the lab does not exist, or did not start.
    """
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        lab = TrialLab(running_lab or stack.enter_context(temporary_lab((PROFILES[name], True), "recording")), scratch)
        if lab.profile != PROFILES[name]:
            raise FaultError(f"expected a lab of the profile {PROFILES[name]}, found {lab.profile}")
        if name == DEMO:
            [fault] = (fault for fault in CATALOGUES[AWS_CALICO]() if fault.name == DEMO_FAULT)
            planted = PlantedFault(fault, lab.admin)
            stack.callback(planted.heal)
            planted.apply()
            wait_for(lambda: fault.confirm(lab.admin), CONFIRM_TIMEOUT, f"{DEMO_FAULT} to take effect")
        run = lab.run_suites("-m", "not disruptive", "--record", str(scratch / "recorded"))
        if name != DEMO and run.failing:
            raise FaultError(f"the lab is not healthy: {run.failing}")
        folder = RECORDING if name == DEMO else ROOT / "tests/recordings" / name
        shutil.rmtree(folder / "facts")
        return shutil.copytree(scratch / "recorded", folder, dirs_exist_ok=True)


def main() -> None:
    """Replace the recordings that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="+", choices=PROFILES)
    parser.add_argument("--lab", metavar="NAME", help="a running lab of the default size, with a database")
    options = parser.parse_args()
    for name in options.names:
        try:
            print(f"recorded {record(name, options.lab)}; run `make verdicts`")
        except (FaultError, MeshproofError) as error:
            sys.exit(f"{name}: {error}")


if __name__ == "__main__":
    main()
