"""The confirmation of a failure that rests on a timeout or a timing."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Repetition:
    """Marks an observation as the second one, taken beside a control because the first had failed.

    A failure is confirmed only if it repeats while the control passes. Verdicts report both observations, so that an
    intermittent fault remains visible.

    Attributes:
        first: how the first observation failed.
        control_failure: how the control failed; "" if it passed.
    """

    first: str
    control_failure: str = ""

    def describe(self, second: str) -> str:
        """Return the second observation together with the first and the control."""
        return f"{second} (first attempt: {self.first}; control: {self.control_failure or 'passed'})"
