"""Build the faults of `meshproof.lab.faults.setup`."""

from meshproof.lab.faults.model import Confirm, Fault, Step
from meshproof.model.layer import Layer
from meshproof.model.setup import SetupStep


def left_out(
    name: str, step: SetupStep, steps: tuple[Step, ...], *names: str, confirm: Confirm = lambda _: True
) -> Fault:
    """Return the fault "setup-NAME", whose `steps` undo or mistype the set-up step `step`. It names no requirement.

    Any requirement may report it.
    """
    summary = f"a step is missing or wrong: {step.value}"
    return Fault(f"setup-{name}", summary, Layer.CONTROL, "", steps, confirm, database=True, names=names, left_out=step)
