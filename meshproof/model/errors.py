"""The base class of expected errors, and the exceptions that end a check as violated or inconclusive."""

from meshproof.model.verdict import GapReason


class MeshproofError(Exception):
    """An expected failure, with a message for the user. Other exceptions are bugs: see `meshproof.model.bugs`."""

    shows_fault = False
    """Whether the database has timed out or failed, as opposed to rejecting the user or the request."""


class ObservationError(MeshproofError):
    """An error that prevented an observation. Its `gap_reason` is copied to the resulting gap or verdict."""

    def __init__(self, message: str = "", gap_reason: GapReason | None = None) -> None:
        super().__init__(message)
        self.gap_reason = gap_reason


class RequirementViolated(MeshproofError, AssertionError):  # noqa: N818 - named for the verdict, like its siblings
    """A requirement is violated."""


class RequirementInconclusive(ObservationError):  # noqa: N818
    """A requirement could not be verified."""


def gap_reason(error: object) -> GapReason | None:
    """Return the category of an `ObservationError`, such as a missing permission; None for other errors or text."""
    return error.gap_reason if isinstance(error, ObservationError) else None
