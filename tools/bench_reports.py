"""Measure the CPU time of a finished run's reports, except Allure's, and the size of its page. Prints JSON.

python -m tools.bench_reports RUN
"""

from __future__ import annotations

import json
import sys
import tempfile
import time
from pathlib import Path

from reporting.loader import load_run
from reporting.outages import outages_data, write_report
from storage.facts import read_outages
from storage.run_folder import Run


def measure(folder: Path) -> dict[str, float]:
    """Render the reports again, leaving the folder unchanged. Use a new process, so that imports count."""
    outages = read_outages(folder / "facts")  # in a run, the checks have already loaded them
    started = time.process_time()
    from reporting.junit import render_junit
    from reporting.writer import RENDERERS

    run = load_run(folder)
    assert run.fleet is not None
    with tempfile.TemporaryDirectory() as scratch:
        for outage in outages:
            write_report(run.fleet.plan, outage, Path(scratch))
    outages_data(run.fleet.plan, Run(folder.name, folder, run.compliance.run.start))
    render_junit(run.compliance)
    sizes = {name: len(render(run).encode()) for name, render in RENDERERS.items()}
    return {"reports_s": time.process_time() - started, "html_mb": sizes["compliance.html"] / 1e6}


if __name__ == "__main__":
    print(json.dumps(measure(Path(sys.argv[1]))))
