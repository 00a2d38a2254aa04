"""The interface for forwarding local TCP ports into a region."""

from __future__ import annotations

from typing import Protocol


class Dialer(Protocol):
    """Forwards local ports so that connections originate in a region, which also resolves the host name.

    A remote refusal or reset closes the local connection; `last_error` has the reason.
    """

    def forward(self, region: str, host: str, port: int) -> tuple[str, int]:
        """Return the local (address, port) that forwards to host:port from the region. Idempotent."""

    def last_error(self, region: str, host: str, port: int) -> str:
        """Return the error of the last connection to that target, or ""."""

    def close(self) -> None:
        """Close all listeners and connections."""
