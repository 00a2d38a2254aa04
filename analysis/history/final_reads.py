"""Final reads: what is to be made of regions that did not all answer alike."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from analysis.history.operation import Operation


def agree_at_last(finals: Iterable[Operation]) -> bool:
    """Whether every region gave the same answer when it was read for the last time.

    What differed before then came between two reads, if it can have come so late.
    """
    last = {read.region: read.answer for read in sorted(finals, key=attrgetter("invoked"))}
    return len(set(last.values())) == 1
