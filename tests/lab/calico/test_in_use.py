"""A run on a lab that is shared with other teams, denies by default and keeps changing."""

import pytest

from meshproof.lab.in_use.events import random_events
from meshproof.lab.in_use.tenants import add_tenants, remove_tenants

NOT_DISRUPTIVE = ("-m", "not disruptive")


def met(run):
    return {row["id"] for row in run.rows if row["verdict"] == "met"}


@pytest.mark.changes_lab
@pytest.mark.timeout(600)
def test_meets_the_same_requirements_as_the_still_lab(control, trials, request):
    still = trials.run_suites(*NOT_DISRUPTIVE)
    request.addfinalizer(lambda: remove_tenants(control))
    add_tenants(control)

    with random_events(control, seed="1") as events:
        in_use = trials.run_suites(*NOT_DISRUPTIVE)

    log = "\n".join(events)
    assert met(in_use) == met(still), f"{in_use.describe(met(still) ^ met(in_use))}\n{log}"
    assert in_use.report["run"]["exit"] == 0, in_use.describe(in_use.failing)
    for event in ("evicted pod meshproof/", "started a rollout", "restarted kube-apiserver", "created pod"):
        assert event in log
