"""Describe the probes of a trace without capture."""

from collections import Counter
from collections.abc import Sequence

from meshproof.analysis.ttl import usable_probes
from meshproof.model.facts import ProbeOutcome
from meshproof.model.facts.trace import FULL_TTL, ProbeRole, TtlProbe, TtlProbes
from meshproof.model.formatting import grouped
from meshproof.model.subjects import NodeRef

FROM_LOW_TTL = "from probes with a low TTL"

_UNREACHABLE = {0: "network unreachable", 1: "host unreachable", 3: "port unreachable"}
_OUTCOMES = {ProbeOutcome.OPEN: "answered", ProbeOutcome.REFUSED: "reset", ProbeOutcome.PROHIBITED: "rejected"}


def describe_error(probe: TtlProbe) -> str:
    """Return a probe's ICMP error with its sender: "ICMP host unreachable from 10.0.1.10"."""
    assert probe.icmp is not None
    if probe.expired:
        name = "parameter problem" if probe.by_option else "time exceeded"
    elif probe.icmp.filtered:
        name = "administratively prohibited"
    else:
        name = _UNREACHABLE.get(probe.icmp.code, f"{probe.icmp.type}/{probe.icmp.code}")
    return f"ICMP {name} from {probe.sender}"


def describe_ttls(probes: TtlProbes) -> list[tuple[str, ...]]:
    """Return a table row for each direction and TTL: (label, answers to the flow's probes, answers to controls).

    Controls are other traffic of the same sender, which shows which hops answer at all.
    """
    rows: list[tuple[str, ...]] = []
    for name, all_sent in (("request", probes.requests), ("like a reply", probes.replies)):
        sent = usable_probes(all_sent)
        by_ttl = grouped((probe.ttl, probe) for probe in sent if probe.role is not ProbeRole.PEER)
        for ttl in _ttls_to_show(sent):
            flow = [probe for probe in by_ttl[ttl] if probe.role is ProbeRole.FLOW]
            controls = [probe for probe in by_ttl[ttl] if probe.role is ProbeRole.CONTROL]
            limit = f"hop {ttl} (IP option)" if by_ttl[ttl][0].by_option else f"TTL {ttl}"
            rows.append((f"{name}, {limit}", _count_answers(flow), f"controls: {_count_answers(controls)}"))
    return rows


def _ttls_to_show(sent: Sequence[TtlProbe]) -> list[int]:
    """Return the TTLs that get a table row: those up to one above the last "time exceeded", and `FULL_TTL`."""
    expired = {probe.ttl for probe in sent if probe.expired}
    last_answered = max(expired - {FULL_TTL}, default=0)
    ttls = {probe.ttl for probe in sent if probe.role is not ProbeRole.PEER}
    hidden = range(last_answered + 2, FULL_TTL)
    return sorted(ttls.difference(hidden))


def _count_answers(probes: Sequence[TtlProbe]) -> str:
    answers = Counter(_describe_answer(probe) for probe in probes if probe.outcome is not ProbeOutcome.DROPPED)
    counts = (f"{number}/{len(probes)} {answer}" for answer, number in answers.items())
    return ", ".join(counts) or f"0/{len(probes)} answered"


def _describe_answer(probe: TtlProbe) -> str:
    if probe.icmp is None:
        return _OUTCOMES[probe.outcome]
    node = NodeRef(probe.node.region, probe.node.node) if probe.node and probe.node.node else ""
    if probe.expired:
        return f"expired at {node or probe.sender}"
    return describe_error(probe) + (f" ({node})" if node else "")
