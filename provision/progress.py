"""Progress reporting for long operations."""

from typing import Protocol


class Progress(Protocol):
    """Reports the stages of an operation that takes more than two seconds."""

    def stage(self, text: str) -> None:
        """Report the start of a stage, as a short phrase ("BGP sessions")."""


class NoProgress:
    """Discards progress, for callers that show none."""

    def stage(self, text: str) -> None:
        """Do nothing."""
