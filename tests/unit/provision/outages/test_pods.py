"""Pod outages use SIGKILL, except for the graceful shutdown mode."""

import subprocess
from dataclasses import replace
from types import SimpleNamespace

import pytest

from meshproof.kube.errors import ApiError
from meshproof.kube.exec import ExecResult
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageError, RollbackRemark, kubernetes, pods
from meshproof.provision.outages.journal import journal_of
from tests.unit.provision.outages.api_double import NAME, PODS, Client, database_pod, managed_by, owned_by
from tests.unit.scenarios.survival.model import EAST

KILLED = [f"killed {name}" for name in PODS]


def test_kills_pods_before_scaling_to_zero(east, outages):
    assert outages.begin() == ()
    assert east.log == [*KILLED, f"{NAME} at 0"]
    outages.guard.heal()
    assert east.replicas() == 3


@pytest.mark.parametrize("edit", [{"template": "restarted"}, {"revisionHistoryLimit": 3}])
def test_an_edit_does_not_keep_the_region_down(east, outages, clock, edit):
    outages.begin()
    east.edit(**edit)
    clock.sleep(86400)  # a run's own record never gets old
    assert "scaled back to 3; it was edited during the outage" in outages.guard.heal()[-1]
    assert east.pods_of(NAME) == PODS


@pytest.mark.parametrize("replicas", [1, 4])
def test_another_count_stays_and_is_reported(east, outages, replicas):
    outages.begin()
    east.edit(replicas=replicas)
    remark = outages.guard.heal()[-1]
    assert isinstance(remark, RollbackRemark)
    assert f"had 3 replicas, was scaled to {replicas}" in remark
    assert remark.endswith("--replicas=3")
    assert east.replicas() == replicas


def test_kills_then_deletes_one_pod(east, outages):
    assert outages.begin(OutageMode.POD_EACH) == ()
    assert east.log == [KILLED[0], f"deleted {PODS[0]}"]


@pytest.mark.parametrize("mode", [OutageMode.PODS, OutageMode.POD_EACH])
def test_kills_a_container_that_restarted_before_the_deletion(east, outages, mode):
    east.restarted = PODS[0]
    outages.begin(mode)
    assert east.log[-2] in (f"{NAME} at 0", f"deleted {PODS[0]}")
    assert east.log[-1] == KILLED[0]


def test_does_not_kill_a_successor_of_the_same_name(servers, east, monkeypatch):
    def replace_pod_then_start(client, namespace, name, command, *, container):
        east[name]["metadata"]["uid"] = "successor"
        return start(client, namespace, name, command, container=container)

    start = Client.start
    monkeypatch.setattr(Client, "start", replace_pod_then_start)
    pods.kill_restarted([pods.find_database_pods(servers.fleet("a").cluster(EAST), servers.plan.database, limit=1)])
    assert (east[PODS[0]]["metadata"]["uid"], east.log) == ("successor", [])


def test_shutdown_only_deletes(east, outages):
    (end,) = outages.begin(OutageMode.SHUTDOWN)
    assert end.pod == PODS[0]
    assert east.log == [f"deleted {PODS[0]}"]


def test_kills_nothing_if_a_pod_has_no_shell(east, outages):
    east.shell_output[PODS[-1]] = ""
    with pytest.raises(OutageError, match="no output"):
        outages.begin()
    assert east.log == []


@pytest.mark.parametrize("mode", [OutageMode.PODS, OutageMode.POD_EACH])
@pytest.mark.parametrize(
    ("result", "message"),
    [(ExecResult(1, b"", b"sh: kill: (1) - Permission denied\n"), "Permission denied"), (None, "no status")],
)
def test_container_that_survives_is_not_shut_down_instead(east, outages, mode, result, message):
    east.kill_result = result
    with pytest.raises(OutageError, match=f"survived the kill: .*{message}"):
        outages.begin(mode)
    assert all(line.startswith("killed") for line in east.log)


@pytest.mark.parametrize("status", [{"restartCount": 1}, {"state": {"terminated": {"exitCode": 2}}}])
def test_kubelet_confirms_a_kill_without_exit_code(east, outages, status):
    east.kill_result, east.after_kill = None, status
    outages.begin()
    assert east.replicas() == 0


def test_script_reports_a_denied_signal():
    script = pods.SCRIPT.replace("kill", "false")
    assert subprocess.run(["sh", "-c", script], input=b"go\n\n", check=False).returncode == pods.REFUSED


@pytest.mark.parametrize(("line", "signals"), [("go\n", 2), ("", 0)])
def test_closing_the_stream_kills_nothing(line, signals):
    script = pods.SCRIPT.replace("kill", "echo signal")
    result = subprocess.run(["sh", "-c", script], input=line, capture_output=True, text=True, check=False)
    assert result.stdout.count("signal") == signals


def test_rejects_host_pid(east, outages):
    east[PODS[-1]]["spec"]["hostPID"] = True
    with pytest.raises(OutageError, match="hostPID"):
        outages.begin()
    assert east.log == []


def test_relists_after_expired_watch(outages, monkeypatch):
    def expired(*_, **__):
        raise ApiError(EAST, "watch", 410, "too old resource version")

    monkeypatch.setattr(Client, "watch", expired)
    assert [end.pod for end in outages.begin(OutageMode.SHUTDOWN)] == [PODS[0]]


@pytest.mark.usefixtures("operator")
def test_pauses_operator_and_restores_it_last_from_journal(east, outages):
    east[NAME]["metadata"].update(owned_by("CrdbCluster"))
    outages.begin()
    journal_of(outages.guard.fleet).heal()
    assert east.log == ["operator at 0", *KILLED, f"{NAME} at 0", f"{NAME} at 3", "operator at 1"]


@pytest.mark.usefixtures("operator")
def test_deletes_the_pods_of_an_operator_whose_evicted_pod_remains(east, outages):
    east.edit(replicas=0)
    east.add_pod(east.namespace, "x7k2p", {"labels": {}, **owned_by("CrdbNode")}, database_pod(0) | {"subdomain": NAME})
    east.restarted = "evicted"
    east.add("pods", "operators", "evicted", {"labels": {"app": "operator"}}, status={"phase": "Failed"})
    outages.begin()
    outages.guard.heal()
    assert east.log == ["operator at 0", "killed x7k2p", "deleted x7k2p", "operator at 1"]


@pytest.mark.parametrize(("name", "owner"), [(PODS[0], "CrdbNode"), (NAME, "CrdbCluster")])
def test_refuses_undeclared_operator(east, outages, name, owner):
    east[name]["metadata"].update(owned_by(owner))
    outages.assert_refused("would undo")


@pytest.mark.usefixtures("operator")
def test_checks_preconditions_after_each_slow_step(servers, east, outages, monkeypatch):
    monkeypatch.setattr(kubernetes, "start_timer", lambda *_: east.log.append("timer"))
    servers.settings["outage_timer"] = True
    with pytest.raises(OutageError, match="the timer no longer runs"):
        outages.begin(precondition=lambda: east.log.append("check"))
    assert east.log == ["check", "timer", "timer", "check", "operator at 0", "check", "operator at 1"]


@pytest.mark.usefixtures("operator")
@pytest.mark.parametrize(
    ("owner", "delays"), [("StatefulSet", {NAME: 300, "operator": 330}), ("CrdbNode", {"operator": 300})]
)
def test_the_timer_that_brings_the_pods_back_is_not_delayed(servers, east, outages, monkeypatch, owner, delays):
    started = {}
    monkeypatch.setattr(
        kubernetes, "start_timer", lambda _, target, delay: started.update({target.name: delay.seconds})
    )
    servers.settings["outage_timer"] = True
    for pod in PODS:
        east[pod]["metadata"].update(owned_by(owner))
        east[pod]["spec"]["subdomain"] = NAME
    with pytest.raises(OutageError, match="the timer no longer runs"):
        outages.begin()
    assert started == delays


def test_deletes_the_pods_that_an_ordered_stateful_set_would_keep(east, outages):
    east.stuck.add(NAME)  # Kubernetes 1.34 does not scale an OrderedReady StatefulSet down while its pods are unready
    outages.begin()
    assert east.log == [*KILLED, f"{NAME} at 0", *(f"deleted {name}" for name in PODS)]


def test_does_not_delete_a_successor_of_the_same_name(servers, east):
    targets = pods.find_database_pods(servers.fleet("a").cluster(EAST), servers.plan.database, limit=1)
    east[PODS[0]]["metadata"]["uid"] = "successor"
    pods.delete_targets(targets)
    assert east.log == []


@pytest.mark.usefixtures("operator")
def test_refuses_if_the_paused_operator_is_scaled_up_again(east, outages):
    with pytest.raises(OutageError, match="scaled from 0 to 1"):
        outages.begin(precondition=lambda: east.edit("operator", replicas=1))
    assert east.log == ["operator at 0"]


@pytest.mark.usefixtures("operator")
@pytest.mark.parametrize("workload", [NAME, "operator"])
@pytest.mark.parametrize(
    ("metadata", "manager", "remedy"),
    [
        ({"annotations": {"argocd.argoproj.io/tracking-id": "db"}}, "argocd-controller", "--sync-policy none"),
        ({"labels": {"helm.toolkit.fluxcd.io/name": "db"}}, "helm-controller", "flux suspend helmrelease"),
        ({"labels": {"addonmanager.kubernetes.io/mode": "Reconcile"}}, "kube-addon-manager", "suspend kube-addon"),
        ({"managedFields": [managed_by("keda", "replicas")]}, "keda", "suspend keda"),
        ({"managedFields": [managed_by("in-house", "selector"), managed_by("kubectl", "replicas")]}, "in-house", ""),
    ],
)
def test_a_reconciler_needs_consent(servers, east, outages, workload, metadata, manager, remedy):
    east[workload]["metadata"].update(metadata)
    outages.assert_refused(rf"{remedy}.*outages.suspended: \[{manager}\]")
    servers.plan = replace(servers.plan, outages=replace(servers.plan.outages, suspended=(manager,)))
    assert any(f"{manager} (declared as suspended)" in text for _, text in outages.dry_run())


def test_refuses_what_heal_would_not_roll_back(east, outages):
    east.edit(replicas=4)
    outages.assert_refused("does not name this workload with 4 replicas")


def test_a_graceful_shutdown_is_not_cut_short(east, outages):
    east.restarted = PODS[0]
    outages.begin(OutageMode.SHUTDOWN)
    assert east.log == [f"deleted {PODS[0]}"]


def test_refuses_a_region_without_pods(east, outages):
    east.edit(replicas=0)
    outages.assert_refused("no matching pod")


def test_rolls_back_if_a_pod_does_not_terminate(east, outages, clock, monkeypatch):
    def watch(*_, within, **__):
        assert within.total_seconds() > 0
        clock.now += within.total_seconds() + 1
        return [("MODIFIED", east[PODS[0]])]

    monkeypatch.setattr(Client, "watch", watch)
    monkeypatch.setattr(pods, "time", SimpleNamespace(monotonic=lambda: clock.now))
    east.restarted = PODS[0]
    with pytest.raises(OutageError, match="stuck terminating"):
        outages.begin()
    assert east.replicas() == 3
