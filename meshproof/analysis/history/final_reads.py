"""Compare the final reads of the regions."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from meshproof.model.facts.operation import Operation


def have_converged(finals: Iterable[Operation]) -> bool:
    """Return whether the last read of every region returned the same value.

    Earlier reads may differ because an indeterminate write can commit between them.
    """
    last = {read.region: read.output for read in sorted(finals, key=attrgetter("invoked"))}
    return len(set(last.values())) == 1
