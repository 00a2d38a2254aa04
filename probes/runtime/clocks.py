"""Clocks: what questions for the time tell of the clock that was asked."""

from __future__ import annotations

from collections.abc import Sequence


def read_rounds(rounds: Sequence[Sequence[float]]) -> tuple[float, float]:
    """How far the clock that was asked is ahead of the asker's (s), give or take how much (s).

    The answer was given between the question and its arrival. Whoever is busy answers late now and then, so that the
    quickest round tells most, as in NTP's clock filter (RFC 5905, section 10).

    Args:
        rounds: of each question, the asker's time before it, the time that was told, and the asker's time after it.
    """
    before, told, after = min(rounds, key=lambda times: times[2] - times[0])
    return told - (before + after) / 2, (after - before) / 2
