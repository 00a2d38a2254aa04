"""The policy observers against a lab whose policy matches the plan."""

import pytest

from meshproof.analysis.policy.conformance.flows import observed_flows
from meshproof.analysis.reachability.partition import Partitions
from meshproof.model.facts import PeerKind, ProbeOutcome
from meshproof.probes import preflight
from meshproof.probes.observers.observer import observe
from meshproof.probes.observers.policy.bypass import CLOSED_NODE_PORTS
from meshproof.probes.observers.policy.removal import observe_removal
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters


@pytest.fixture(scope="module")
def deployed(fleet):
    """The mesh and its deployed probe pods."""
    mesh = Clusters(fleet, "policy")
    preflight.check(mesh)
    probe_set = deploy.deploy(mesh)
    yield mesh, probe_set
    deploy.remove(mesh, probe_set)
    mesh.close()


@pytest.fixture(scope="module")
def enforcement(deployed):
    return observe("enforcement", *deployed)


def test_allowed_flows_pass_and_denied_flows_drop(enforcement):
    assert [gap for gap in enforcement.gaps if gap.parts not in {("sctp",), (CLOSED_NODE_PORTS,)}] == []
    denied = [trial for trial in enforcement.trials if trial.control is not None and not trial.before_labelling]
    assert denied
    assert [trial for trial in denied if trial.outcome is not ProbeOutcome.DROPPED] == []
    assert {trial.control for trial in denied} == {True}
    assert True not in {trial.received for trial in denied}
    allowed = [trial for trial in enforcement.trials if trial.control is None]
    assert {trial.outcome for trial in allowed} <= {ProbeOutcome.OPEN, ProbeOutcome.REFUSED}


def test_a_pod_without_its_labels_is_treated_like_one_without_a_role(enforcement):
    flows = (flow for flow in observed_flows(enforcement) if flow.trial.before_labelling)
    assert {(flow.source.role, flow.trial.outcome, flow.trial.control) for flow in flows} == {
        ("", ProbeOutcome.OPEN, True),
        ("database", ProbeOutcome.DROPPED, True),
    }


def test_pods_are_healthy_and_listening(enforcement):
    pods = [
        participant for participant in enforcement.participants if participant.kind in (PeerKind.ROLE, PeerKind.NO_ROLE)
    ]
    assert all(pod.healthy and pod.listening for pod in pods)


def test_port_scan_reaches_only_allowed_ports(enforcement):
    tcp = [scan for scan in enforcement.sweeps if scan.protocol == "TCP"]
    reached = {(enforcement.participants[scan.source].role, scan.reached, scan.control) for scan in tcp}
    # The sample of this run ID has no declared port. Only the scans between database pods add them.
    assert reached == {("database", (8080, 26257), None), ("client", (), True)}
    assert all(not scan.reached for scan in enforcement.sweeps if scan.protocol == "UDP")


def test_policies_are_read_and_pass_dry_run(deployed):
    facts = observe("policies", *deployed)
    assert not facts.gaps
    assert {policy.region for policy in facts.objects if policy.kind == "GlobalNetworkPolicy"} == set(
        deployed[0].regions
    )
    assert {(admission.accepted, admission.dropped) for admission in facts.admissions} == {(True, ())}
    assert {remote.in_sync for remote in facts.remotes} == {True}


def test_temporary_policy_denies_until_deleted(deployed):
    mesh, probe_set = deployed
    objects = observe("policies", mesh, probe_set).objects  # with their UIDs and resource versions
    removal = observe_removal(mesh, probe_set, Partitions())
    assert {trial.outcome for trial in (*removal.before, *removal.after)} == {ProbeOutcome.OPEN}
    assert {(trial.control, trial.outcome) for trial in removal.during} == {(True, ProbeOutcome.DROPPED)}
    assert observe("policies", mesh, probe_set).objects == objects


def test_pods_are_deleted_afterwards(deployed):
    mesh, _ = deployed
    for region in mesh.regions:
        labels = f"{deploy.ROLE}=policy"
        pods = mesh.cluster(region).items(f"/api/v1/namespaces/{mesh.fleet.probe_namespace}/pods", labelSelector=labels)
        assert all(pod["metadata"].get("deletionTimestamp") for pod in pods)
