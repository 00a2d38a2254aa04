"""Estimate the offset between two clocks from timestamp exchanges."""

from collections.abc import Sequence


def estimate_clock_offset(rounds: Sequence[Sequence[float]]) -> tuple[float, float]:
    """Return (offset, error bound) in seconds; the offset is positive if the server's clock is ahead.

    Each round is (client time before, server time, client time after), and bounds the offset from both sides. The
    bounds of all rounds are intersected, so one fast request and one fast response suffice on a busy runner. If they
    contradict each other, a clock was stepped, and the round with the lowest RTT is used (RFC 5905, section 10).
    """
    low, high = max(server - after for _, server, after in rounds), min(server - before for before, server, _ in rounds)
    if low > high and len(rounds) > 1:
        return estimate_clock_offset([min(rounds, key=lambda times: times[2] - times[0])])
    return (low + high) / 2, (high - low) / 2
