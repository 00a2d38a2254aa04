"""Compare the hops that the traces of a run name with those of the planted faults."""

from collections.abc import Collection, Iterable

from meshproof.reporting.model import TraceEntry
from meshproof.reporting.traces.text import name_hop

RIGHT, UNPLACED, WRONG = "at the right hop", "without a single hop", "at a WRONG hop"


def judge_placement(planted: Collection[str], traces: Iterable[TraceEntry]) -> str:
    """Return WRONG if a trace names only hops without a fault, and RIGHT if each fault is the only hop of a trace.

    `planted` has values of `Fault.hop`. A packet that is changed and then lost counts where it was changed.
    """
    named = [
        {name_hop(trace.flow, hop) for hop in (trace.changes[0].hops if trace.changes else trace.loss.hops)}
        for trace in traces
        if trace.loss
    ]
    if any(hops.isdisjoint(planted) for hops in named):
        return WRONG
    return RIGHT if all({hop} in named for hop in planted) else UNPLACED
