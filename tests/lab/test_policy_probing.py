"""Pods with the labels of roles, in a lab whose policy says what the plan means: what is done, and once it is away."""

import pytest

from analysis.diagnosis.partition import Cuts
from analysis.facts import Party, ProbeOutcome
from probes.observers import observe
from probes.observers.policy.nodeport_bypass import SHUT
from probes.observers.policy.removal import observe_removal
from probes.runtime import deploy, preflight
from probes.runtime.mesh import Mesh
from provision.environment.file import load_environment
from provision.progress import NoProgress
from provision.provider import provider_for


@pytest.fixture(scope="module")
def placed(lab):
    """The lab as the suites reach it, with its probe pods."""
    environment = load_environment(lab.folder.environment)
    fleet = provider_for(environment).up(environment, folder=lab.folder.path, progress=NoProgress())
    mesh = Mesh(fleet, "policy")
    preflight.check(mesh)
    probe_set = deploy.deploy(mesh)
    yield mesh, probe_set
    deploy.remove(mesh, probe_set)
    mesh.close()


@pytest.fixture(scope="module")
def enforcement(placed):
    return observe("enforcement", *placed)


def test_what_must_pass_does_and_whatever_has_controls_does_not(enforcement):
    assert {gap.parts for gap in enforcement.gaps} <= {("sctp",), (SHUT,)}
    stopped = [trial for trial in enforcement.trials if trial.control is not None]
    assert {trial.outcome for trial in stopped} == {ProbeOutcome.DROPPED}
    assert {trial.control for trial in stopped} == {True}
    assert True not in {trial.received for trial in stopped}
    passing = [trial for trial in enforcement.trials if trial.control is None]
    assert {trial.outcome for trial in passing} <= {ProbeOutcome.OPEN, ProbeOutcome.REFUSED}


def test_every_listener_behind_a_closed_door_was_alive(enforcement):
    ours = [one for one in enforcement.participants if one.party in (Party.ROLE, Party.STRANGER)]
    assert all(one.healthy and one.listening for one in ours)


def test_a_sweep_reaches_what_is_open_and_nothing_else(enforcement):
    tcp = [swept for swept in enforcement.sweeps if swept.protocol == "TCP"]
    assert {swept.reached for swept in tcp} == {(8080, 26257)}
    assert all(not swept.reached for swept in enforcement.sweeps if swept.protocol == "UDP")


def test_what_policy_says_is_all_read_and_taken_again_by_the_api(placed):
    said = observe("policies", *placed)
    assert not said.gaps
    assert {one.region for one in said.objects if one.kind == "GlobalNetworkPolicy"} == set(placed[0].regions)
    assert {(admission.accepted, admission.dropped) for admission in said.admissions} == {(True, ())}
    assert {known.in_sync for known in said.remotes} == {True}


def test_a_temporary_policy_denies_until_it_is_deleted_and_no_other_policy_changes(placed):
    mesh, probe_set = placed
    objects = observe("policies", mesh, probe_set).objects  # with their UIDs and resource versions
    removal = observe_removal(mesh, probe_set, Cuts())
    assert {trial.outcome for trial in (*removal.before, *removal.after)} == {ProbeOutcome.OPEN}
    assert {(trial.control, trial.outcome) for trial in removal.during} == {(True, ProbeOutcome.DROPPED)}
    assert observe("policies", mesh, probe_set).objects == objects


def test_nobody_is_left_behind(placed):
    mesh, _ = placed
    for region in mesh.regions:
        labels = f"{deploy.ROLE}=policy"
        pods = mesh.cluster(region).items(f"/api/v1/namespaces/{mesh.fleet.probe_namespace}/pods", labelSelector=labels)
        assert all(pod["metadata"].get("deletionTimestamp") for pod in pods)
