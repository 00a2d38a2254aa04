"""Estimate the offset between two clocks from timestamp exchanges."""

from __future__ import annotations

from collections.abc import Sequence


def estimate_clock_offset(rounds: Sequence[Sequence[float]]) -> tuple[float, float]:
    """Return (offset, error bound) in seconds; the offset is positive if the server's clock is ahead.

    Each round is (client time before, server time, client time after). The one with the lowest RTT is used, as in NTP's
    clock filter (RFC 5905, section 10).
    """
    before, server_time, after = min(rounds, key=lambda times: times[2] - times[0])
    return server_time - (before + after) / 2, (after - before) / 2
