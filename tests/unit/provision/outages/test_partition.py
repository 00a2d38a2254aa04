"""No node is partitioned unless all are known to heal. tests/namespaces has the rules' effect in the kernel."""

import pytest

from meshproof.kube.errors import AdmissionError
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageError, jobs


@pytest.fixture(autouse=True)
def image(servers):
    servers.settings["partition_image"] = "nft"


def nodes_that_ran(east, text):
    return sum(text in script for _, script in east.scripts)


def test_the_rules_and_their_pods_expire_and_are_removed(east, outages):
    outages.begin(OutageMode.ISOLATION)
    assert nodes_that_ran(east, "timeout 300s") == 3
    (job,) = east.names("jobs")
    assert east[job]["spec"]["parallelism"] == 0
    assert 300 < east[job]["spec"]["activeDeadlineSeconds"] < 300 + jobs.START_TIMEOUT.total_seconds()
    outages.guard.heal()
    assert (nodes_that_ran(east, "delete table"), east.names("jobs")) == (3, [])


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda east: east.add("nodes", "", "without-a-pod"), "3 of 4 pods"),
        (lambda east: setattr(east, "script_exit_code", 1), "nft failed"),
    ],
)
def test_no_rule_is_loaded_unless_nft_works_on_every_node(east, outages, change, message):
    change(east)
    with pytest.raises(OutageError, match=message):
        outages.begin(OutageMode.ISOLATION)
    assert nodes_that_ran(east, "drop") == 0


def test_pods_that_admission_would_refuse(outages, monkeypatch):
    def refuse(*_):
        raise AdmissionError("hostNetwork is not allowed", "remove outages.partition_image")

    monkeypatch.setattr(jobs, "dry_run_pod", refuse)
    with pytest.raises(OutageError, match="not injected: hostNetwork"):
        outages.begin(OutageMode.ISOLATION)
