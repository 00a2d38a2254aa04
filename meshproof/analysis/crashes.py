"""Judge the crashes of the database's and the CNI's containers."""

from meshproof.model.advice import NextCheck
from meshproof.model.facts import Crash, Crashes, PodPurpose
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import pluralize
from meshproof.model.subjects import PodRef
from meshproof.model.verdict import Finding, Verdict, conclude, not_tested

_READ_LOG = NextCheck("Read that container's log, with `kubectl logs --previous`. The run's probes add some load.")


def check_crashes(facts: Crashes, purpose: PodPurpose) -> Verdict:
    """Verify that no container of the database's pods or of the CNI's pods (`purpose`) crashed during the run.

    An earlier crash is only a remark.
    """
    expected, what = f"no {purpose.value} container crashes during the run", f"{purpose.value} pods"
    pods = [pod for pod in facts.pods if pod.purpose is purpose]
    if not pods and not facts.gaps:
        return not_tested(expected, f"needs a run that has watched the {what}", opt_in=True)
    crashes = [(PodRef(pod.region, pod.name), crash) for pod in pods for crash in pod.crashes]
    during_run = [(pod, crash) for pod, crash in crashes if crash.during_run]
    return conclude(
        expected=expected,
        examined=len(pods),
        what=what,
        measured="no crash during the run",
        violations=[Finding(pod, "no crash", _describe(crash), advice=_READ_LOG) for pod, crash in during_run],
        gaps=gap_findings(facts.gaps),
        remarks=[f"{pod}: {_describe(crash)}" for pod, crash in crashes if not crash.during_run],
    )


def _describe(crash: Crash) -> str:
    when = "during the run" if crash.during_run else "recently"
    restarts = f", {pluralize(crash.restarts, 'restart')}" if crash.restarts else ""
    details = f"{crash.reason}, exit code {crash.exit_code} at {crash.finished}{restarts}"
    return f"container {crash.container} crashed {when} ({details})"
