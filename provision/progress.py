"""Progress reporting for long operations."""

from __future__ import annotations

from typing import Protocol


class Progress(Protocol):
    """Tells a person what is going on during anything that takes longer than two seconds."""

    def stage(self, text: str) -> None:
        """A new stage has begun; `text` is a few words without a full stop ("BGP sessions")."""


class NoProgress:
    """Says nothing: for output that is not a terminal, and for tests."""

    def stage(self, text: str) -> None:
        """Stay quiet."""
