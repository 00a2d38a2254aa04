"""A file that misdescribes the clients of the add-on's policy: the key to change is named before a run."""

import shutil
from dataclasses import replace

import pytest

from meshproof.cli.commands.doctor import _check_traffic, _prediction, predict_answers
from meshproof.cli.coverage import predict_coverage
from meshproof.gathering import replay
from meshproof.judge.answers import Answer
from meshproof.model.facts import PeerKind
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.flows import DeclaredFlow
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.storage.facts import write_facts
from meshproof.suites.policy.test_denied import check_undeclared_ports
from tests.cases.replays import judge_in_process
from tests.cases.tool_output.test_tool_output import Recording, recorded
from tests.topologies import vary

pytestmark = pytest.mark.slow

MESH = Recording("real-calico-3.33")
FLEET = recorded(Fleet, MESH.folder / "fleet.json")
EAST = "us-east-1"
SET_NAMESPACE = "set policy.roles.client.namespace to [us-east-1, us-east-2, us-west-1]"


def with_client(**changes):
    roles = tuple(replace(role, **changes) if role.name == CLIENT else role for role in FLEET.plan.policy.roles)
    return replace(FLEET, plan=vary(FLEET.plan, policy=replace(FLEET.plan.policy, all_roles=roles)))


@pytest.mark.parametrize(
    ("changes", "remedy", "stops_run"),
    [
        ({"namespaces": ()}, SET_NAMESPACE, True),
        ({"namespaces": ("default",)}, SET_NAMESPACE, False),
        ({"label": "app=other"}, "correct the label, namespace and service_account of policy.roles.client", False),
    ],
)
def test_doctor_names_the_key(changes, remedy, stops_run):
    traffic = ProbeTraffic(with_client(**changes), MESH.policies)
    (diagnostic,) = _check_traffic(traffic, EAST, "")
    assert diagnostic.level == "error"
    assert remedy in diagnostic.text
    assert [obstacle.fatal for obstacle in traffic.obstacles(EAST)] == [stops_run]


def test_the_right_file_has_no_obstacle():
    assert ProbeTraffic(FLEET, MESH.policies).obstacles(EAST) == []


def test_a_denial_in_only_some_regions_is_left_to_the_checks():
    policies = replace(
        MESH.policies, objects=tuple(policy for policy in MESH.policies.objects if policy.region == EAST)
    )
    assert ProbeTraffic(with_client(namespaces=()), policies).obstacles(EAST) == []


def test_a_replay_names_the_key_instead_of_blaming_the_database(tmp_path):
    fleet = with_client(namespaces=())
    (tmp_path / "facts").mkdir()
    write_facts(tmp_path / "fleet.json", fleet)
    write_facts(tmp_path / "facts/policies.json", MESH.policies)
    assert replay.Recording(tmp_path).probe_denial(None, fleet).startswith(SET_NAMESPACE)


def test_a_replay_does_not_name_the_key_for_a_missing_section(tmp_path):
    recording = shutil.copytree(MESH.folder, tmp_path / "recording", ignore=shutil.ignore_patterns("manifest.json"))
    write_facts(recording / "fleet.json", with_client(namespaces=()))
    rows = judge_in_process(recording, tmp_path, "NET-UNDR-017").compliance.requirements
    assert [row.reason for row in rows if row.id == "NET-UNDR-017"] == ["needs the ssh section"]


def test_without_workload_access_doctor_and_the_checks_agree():
    fleet = replace(FLEET, capabilities=FLEET.capabilities - {Capability.WORKLOAD_PROBES})
    mesh, facts = Recording("real-calico-3.33"), MESH.enforcement
    trials = tuple(trial for trial in facts.trials if facts.participants[trial.source].kind is not PeerKind.MEMBER)
    mesh.enforcement = replace(facts, trials=trials, sweeps=())
    predicted = predict_coverage(fleet, policies=mesh.policies)

    for requirement in (f"NET-POL-{number:03}" for number in (1, 5, 9, 11, 12, 13, 15)):
        expected = predicted.row(requirement).verdict
        assert mesh.judge(requirement)[0] == expected, requirement
    verdict = check_undeclared_ports(mesh.plan, mesh.policies, mesh.enforcement)
    assert verdict.observed == predicted.row("NET-POL-007").reason
    ports = predict_answers(predicted, fleet.plan)[-1]
    assert ports.answer is Answer.PARTLY
    assert "probes.workload_access: send" in ports.step


@pytest.mark.parametrize(
    ("source", "state", "missing", "expected"),
    [
        (DATABASE, "closed", {Capability.WORKLOAD_PROBES}, ["tested", "conditional"]),
        (DATABASE, "open", {Capability.WORKLOAD_PROBES}, ["conditional", "tested"]),
        (DATABASE, "closed", set(), ["tested", "tested"]),
        (CLIENT, "closed", {Capability.WORKLOAD_PROBES}, ["tested", "tested"]),
    ],
)
def test_doctor_promises_no_flow_from_an_unlike_sender(source, state, missing, expected):
    declared = (("a", source, state), ("b", EAST, "open"), ("c", EAST, "closed"))
    flows = tuple(DeclaredFlow(name, sender, "192.0.2.1", 53, expect=expect) for name, sender, expect in declared)
    capabilities = FLEET.capabilities - missing | {Capability.FLOWS}
    fleet = replace(FLEET, plan=vary(FLEET.plan, flows=flows), capabilities=capabilities)
    predicted = predict_coverage(fleet, policies=MESH.policies)
    assert [_prediction(predicted.row(requirement))[0] for requirement in ("NET-FLOW-001", "NET-FLOW-002")] == expected


@pytest.mark.parametrize("name", ["aws-calico", "azure-cilium"])
def test_a_policy_that_selects_test_pods_limits_nothing(name):
    mesh = Recording(name)
    fleet = recorded(Fleet, mesh.folder / "fleet.json")
    assert predict_coverage(fleet, policies=mesh.policies).counts == predict_coverage(fleet).counts
