"""Write each trace's figure, text and capture as evidence, and return its entry for compliance.json."""

from base64 import b64decode
from collections.abc import Collection
from dataclasses import replace

from meshproof.analysis.trace import Hop, analyse_trace
from meshproof.model.bugs import contain_errors
from meshproof.model.facts.trace import Trace, Traces
from meshproof.reporting.model import TraceEntry
from meshproof.reporting.traces.figure import draw_trace
from meshproof.reporting.traces.text import format_trace, name_hop
from meshproof.storage.evidence import Evidence
from meshproof.storage.run_folder import Run

_PCAPNG_MAGIC = b"\n\r\r\n"


def write_traces(run: Run, facts: Traces, violated: Collection[str]) -> list[TraceEntry]:
    """Write the evidence files of the packet traces for the `violated` requirement ids; return their report entries.

    A trace that cannot be written is left out.
    """
    entries = []
    for number, trace in enumerate(facts.traces, start=1):
        requirements = tuple(identifier for identifier in trace.requirements if identifier in violated)
        if not requirements:
            continue
        with contain_errors("reporting a trace"):
            entries.append(_write_trace(run, f"trace-{number}", replace(trace, requirements=requirements)))
    return entries


def _write_trace(run: Run, name: str, trace: Trace) -> TraceEntry:
    flow, result, evidence = trace.flow, analyse_trace(trace), Evidence(run, name)
    title = f"{name_hop(flow, Hop.SOURCE_POD)} -> {name_hop(flow, Hop.TARGET_POD)}, {flow.protocol.name} {flow.port}"
    summary, *lines = format_trace(trace)
    evidence.data(f"{name}.svg", draw_trace(trace, result).encode())
    evidence.text(f"{name}.txt", "\n".join((title, summary, *lines, "")))
    if capture := b64decode(trace.pcap):
        evidence.data(f"{name}.{'pcapng' if capture.startswith(_PCAPNG_MAGIC) else 'pcap'}", capture)
    return TraceEntry(
        flow=flow,
        title=title,
        summary=summary,
        loss=result.loss,
        changes=result.changes,
        details=tuple(map(str.strip, lines)),
        requirements=trace.requirements,
        files=tuple(evidence.records),
    )
