"""Compare the hops that the traces of a run name with those of the planted faults."""

from collections.abc import Collection, Iterable

from meshproof.analysis.trace import Loss
from meshproof.reporting.model import TraceEntry
from meshproof.reporting.traces.text import name_hop, name_places

RIGHT, AMONG_TWO = "at the right hop", "among two hops"
UNPLACED, WRONG = "without a single hop", "at a WRONG hop"


def judge_placement(planted: Collection[str], traces: Iterable[TraceEntry]) -> str:
    """Rate how exactly the traces locate the hops of the planted faults: RIGHT, AMONG_TWO, UNPLACED or WRONG.

    WRONG: a trace names only hops without a fault. RIGHT: for each fault, a trace names its hop alone. AMONG_TWO: for
    each fault, a trace names its hop and at most one other. UNPLACED: any other result. `planted` has values of
    `Fault.hop`. A packet that is changed and then lost counts where it was changed.
    """
    named = [_names(trace, trace.loss) for trace in traces if trace.loss]
    if any(hops.isdisjoint(planted) for hops in named):
        return WRONG
    if all({hop} in named for hop in planted):
        return RIGHT
    narrow = set[str]().union(*(hops for hops in named if len(hops) <= 2))
    return AMONG_TWO if narrow.issuperset(planted) else UNPLACED


def _names(trace: TraceEntry, loss: Loss) -> set[str]:
    if trace.changes:
        return {name_hop(trace.flow, hop) for hop in trace.changes[0].hops}
    return set(name_places(trace.flow, loss))
