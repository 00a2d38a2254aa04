"""Build the faults of `tests.trials.faults.setup`."""

from meshproof.model.layer import Layer
from meshproof.model.setup import SetupStep
from tests.trials.faults.model import Confirm, Fault, Step


def left_out(
    name: str, step: SetupStep, steps: tuple[Step, ...], *names: str, confirm: Confirm = lambda _: True
) -> Fault:
    """Return the fault "setup-NAME", whose `steps` undo or mistype the mesh set-up step `step`.

    The fault expects no particular requirement to be violated. `names` are regular expressions that the report's first
    root cause must match.
    """
    summary = f"a step is missing or wrong: {step.value}"
    return Fault(f"setup-{name}", summary, Layer.CONTROL, "", steps, confirm, database=True, names=names, left_out=step)
