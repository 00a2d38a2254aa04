"""Write the records of a watch, which are the evidence of its results."""

from collections.abc import Sequence

from meshproof.model.facts import Outage
from meshproof.model.fleet import Fleet
from meshproof.reporting.outages import REPORTS, write_report
from meshproof.storage.evidence import EvidenceRecord, describe_file
from meshproof.storage.facts import OUTAGE_PREFIX, facts_file, write_facts
from meshproof.storage.fleet import write_fleet
from meshproof.storage.manifest import write_manifest
from meshproof.storage.run_folder import Run


def write_records(run: Run, fleet: Fleet, records: Sequence[Outage]) -> tuple[EvidenceRecord, ...]:
    """Write fleet.json and each record of `meshproof watch`, with its SVG timeline and CSV files.

    Return the evidence records of the files, except for fleet.json.
    """
    write_fleet(run, fleet)
    paths = []
    for record in records:
        path = facts_file(run.facts, OUTAGE_PREFIX + record.name)
        write_facts(path, record)
        paths += [*write_report(fleet.plan, record, run.folder / REPORTS), path]
    write_manifest(run.folder, run.id, run.started)
    return tuple(describe_file(run, path) for path in paths)
