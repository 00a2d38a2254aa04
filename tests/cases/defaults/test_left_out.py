"""No question passes because the environment file leaves it out."""

import shutil
from dataclasses import replace
from datetime import date
from pathlib import Path

import pytest

from meshproof.cli.commands.doctor import unprotected_database
from meshproof.cli.coverage import predict_coverage
from meshproof.judge.gate import Gate
from meshproof.kube.database import runs_cockroachdb
from meshproof.model.facts import Inventory, Policies
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import GateScope, Waiver
from meshproof.storage.facts import read_facts, write_facts
from meshproof.suites.policy import test_coverage as coverage
from tests.cases.replays import replay_in_process
from tests.cases.test_database_steps import HEALTHY, REGIONS, answer, without_database, without_policy

pytestmark = pytest.mark.slow

NO_POLICY = Path(__file__).with_name("no-policy-fresh-init")
"""Real Calico without a policy, and a file whose `policy` section `init` of version 0.3.0 had commented out."""
KINDS = {"fleet": Fleet, "policies": Policies, "inventory": Inventory}


def path_of(recording, name):
    return recording / ("fleet.json" if name == "fleet" else f"facts/{name}.json.gz")


def read(recording, name):
    return read_facts(path_of(recording, name), KINDS[name])


@pytest.fixture
def run(tmp_path):
    def run(recording, exit_code, **edits):
        folder = shutil.copytree(recording, tmp_path / "run", ignore=shutil.ignore_patterns("manifest.json"))
        for name, edit in edits.items():
            write_facts(path_of(folder, name), edit(read(folder, name)))
        report = replay_in_process(folder, tmp_path / "reports", exit_code)
        return report | {"text": " ".join(" ".join(report["screen"]).split())}

    return run


def without_section(fleet):
    return replace(fleet, plan=replace(fleet.plan, policy=None), capabilities=fleet.capabilities - {Capability.POLICY})


def excluding(*names):
    return lambda fleet: replace(fleet, plan=replace(fleet.plan, scope=GateScope(exclude=names)))


def test_a_database_without_any_policy_fails(run):
    report = run(NO_POLICY, 1)

    ports = answer(report, "ports")
    assert (ports["title"], ports["answer"]) == ("Only 26257/8080", "no")
    assert (report["root_cause"]["requirement"], report["root_cause"]["fix"]) == ("NET-POL-014", None)
    assert "no policy selects the database pod cockroachdb-0 for ingress" in report["text"]


def test_it_fails_with_the_section_too(run):
    report = run(HEALTHY, 1, policies=without_policy(REGIONS))

    assert (answer(report, "ports")["answer"], report["root_cause"]["requirement"]) == ("no", "NET-POL-014")
    assert report["root_cause"]["fix"] is None, "the flows that `init` assumes may leave out real clients"


def test_one_unprotected_region_is_found_without_the_section():
    plan, policies = without_section(read(HEALTHY, "fleet")).plan, read(HEALTHY, "policies")

    (finding,) = coverage.test_every_cluster_has_its_policy(plan, without_policy(REGIONS[:1])(policies)).violations

    assert (str(finding.subject), finding.advice) == (f"cluster {REGIONS[0]}", None)


def test_a_policy_that_the_file_does_not_describe_is_not_verified(run):
    report = run(HEALTHY, 11, fleet=without_section)

    assert answer(report, "ports")["answer"] == "not-tested"
    assert "set the section `policy`" in report["text"]


def test_the_user_can_exclude_the_question(run):
    assert answer(run(NO_POLICY, 0, fleet=excluding("NET-POL")), "ports")["answer"] == "not-tested"


def test_a_run_without_sql_access_says_what_to_provide(run):
    report = run(
        HEALTHY, 11, fleet=lambda fleet: replace(fleet, capabilities=fleet.capabilities - {Capability.DATABASE})
    )

    assert "set `database.access` (an SQL user, its credentials and the CA)" in report["text"]


@pytest.mark.parametrize(("regions", "exit_code"), [(REGIONS[:1], 0), (REGIONS, 11)])
def test_a_database_that_was_installed_after_the_file_was_drafted(run, regions, exit_code):
    def inventory(facts):
        return replace(facts, undeclared_database=regions)

    report = run(HEALTHY, exit_code, fleet=without_database, inventory=inventory)

    assert ("draft the file again" in report["text"]) is bool(exit_code)


@pytest.mark.parametrize(
    ("controller", "image", "is_node"),
    [
        ("StatefulSet", "cockroachdb/cockroach:v26.2.0", True),
        ("CrdbNode", "cockroachdb/cockroach:v26.2.0", True),
        ("Job", "cockroachdb/cockroach:v26.2.0", False),
        (None, "cockroachdb/cockroach:v26.2.0", False),
        ("StatefulSet", "example/patroni:4", False),
    ],
)
def test_only_nodes_of_cockroachdb_count_as_that_database(controller, image, is_node):
    owners = [{"kind": controller, "name": "db", "controller": True}] if controller else []
    pod = {"metadata": {"ownerReferences": owners}, "spec": {"containers": [{"name": "db", "image": image}]}}

    assert runs_cockroachdb(pod) is is_node


def test_doctor_predicts_the_failure():
    fleet, policies, today = read(NO_POLICY, "fleet"), read(NO_POLICY, "policies"), date(2027, 1, 8)
    waiver = Waiver("NET-POL-014", "cluster us-east-*", "accepted", "platform", today)

    errors = unprotected_database(fleet.plan, policies, today)
    remaining = unprotected_database(replace(fleet.plan, waivers=(waiver,)), policies, today)

    assert [(error.level, region in error.text) for error, region in zip(errors, REGIONS, strict=True)] == [
        ("error", True)
    ] * len(REGIONS)
    assert remaining == errors[2:]
    assert unprotected_database(read(HEALTHY, "fleet").plan, read(HEALTHY, "policies"), today) == []
    assert Gate(predict_coverage(fleet), "must", fleet.plan.scope, (), today).exit_code == 11
