"""Outages of DNS, the mesh control plane and single pods, and the Jobs that undo an outage."""

from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.model.disruption import TIGERA_OPERATOR
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import (
    OutageError,
    OutageRequest,
    components,
    jobs,
    journal,
    lease,
    partition,
    replicas,
)
from tests.unit.provision.outages.api_double import NAME, Client


@pytest.fixture
def fleet(servers):
    return replace(servers.fleet("runner"), outage_timer=True)


@pytest.fixture
def api(servers, fleet):
    return Client(servers, fleet.clusters[0])


def test_operator_stops_first_and_each_workload_has_a_timer(fleet, api):
    server = api.server
    server.add("serviceaccounts", fleet.outage_namespace, replicas.TIMER_ACCOUNT)
    typha = server.add_workload("deployments", "calico-system", "calico-typha", 2)
    server.add_workload("deployments", *TIGERA_OPERATOR, 1)
    steps = components.plan_scale_down(fleet, api.region, "calico-system", "calico-typha", TIGERA_OPERATOR)
    assert len(steps.verify_targets()) == 2
    with pytest.raises(OutageError, match="the timer no longer runs"):
        steps.inject()
    steps.prepare[0]()
    timer = server[steps.rollbacks[0].timer]["spec"]
    assert timer["ttlSecondsAfterFinished"] == 0
    assert timer["template"]["spec"]["containers"][0]["command"][-4:] == ["300.0", "2", typha["metadata"]["uid"], "2"]
    steps.inject()
    assert steps.rollbacks[0].preview().endswith("would be scaled back to 2")
    steps.rollbacks[0].apply()
    steps.settle()
    assert server.log == ["tigera-operator at 0", "calico-typha at 0", "calico-typha at 2"]


def test_only_the_given_pods_are_deleted(fleet, api):
    components.plan_database_pod_deletion(fleet, api.region).inject()
    components.plan_pod_deletion(fleet.clusters[0], [api.server[f"{NAME}-2"]], grace_seconds=5).inject()
    assert api.server.log == [f"deleted {NAME}-0 in 1 s", f"deleted {NAME}-2 in 5 s"]


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ({"state": {"terminated": {"exitCode": 1, "message": "first\nlast\n"}}}, "last"),
        ({"state": {}, "lastState": {"terminated": {"exitCode": 127}}}, "exit code 127"),
        ({"state": {"waiting": {"reason": "PodInitializing"}}}, "PodInitializing"),
        ({"state": {}}, "not scheduled"),
    ],
)
def test_why_a_pod_of_a_job_did_not_start(api, status, reason):
    _, failing = (api.server.add_pod("jobs", name, {"labels": {jobs.LABEL: "job"}}, {}) for name in "ab")
    failing["status"] = {"initContainerStatuses": [status]}
    with pytest.raises(OutageError, match="1 of 2 pods") as raised:
        jobs.wait_for_pods(api, "jobs", "job", 2, remedy="the remedy")
    assert (raised.value.observed, raised.value.remedy) == (reason, "the remedy")


def test_privileges_of_a_partition_pod(fleet):
    spec = partition.partition_template(fleet, "name")["spec"]
    assert (spec["hostNetwork"], spec["automountServiceAccountToken"]) == (True, False)
    assert spec["containers"][0]["securityContext"] == {
        "runAsUser": 0,
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]},
    }


@pytest.mark.parametrize(("mode", "chains"), [(OutageMode.ISOLATION, 2), (OutageMode.ONE_WAY, 1)])
def test_partition_always_expires(fleet, api, mode, chains):
    rules = partition.ruleset(fleet.plan, OutageRequest(mode, (api.region,), timedelta(0)), "table")
    assert f"{fleet.plan.regions[1].node_cidr} timeout 1s" in rules
    assert rules.count("drop") == chains


@pytest.mark.parametrize(
    ("holder", "records", "use"), [("run", "[]", "is held by run"), (None, "[{}]", "has rollbacks"), (None, "[]", "")]
)
def test_lease_in_use(servers, api, holder, records, use):
    servers.leases[api.region] = {
        "metadata": {"annotations": {lease.ROLLBACKS: records}},
        "spec": {"holderIdentity": holder},
    }
    assert lease.lease_in_use(api).rpartition(lease.LEASE_NAME)[2].strip() == use


@pytest.mark.parametrize("managed", [False, True])
def test_journals_are_private_and_found_by_name(fleet, tmp_path, managed):
    name = fleet.plan.name
    fleet = replace(fleet, state_dir=str(tmp_path / "environments" / name) if managed else None)
    of_outage, of_run = journal.journal_of(fleet), journal.run_journal(fleet, "run")
    for used in (of_outage, of_run):
        used.write(name, "outage", ())
        assert [path.stat().st_mode & 0o777 for path in (used.path, used.path.parent)] == [0o600, 0o700]
    assert (journal.journals_of(name), journal.run_journals_of(name)) == ((of_outage,), [of_run])
    assert journal.known_environments() == {name}
