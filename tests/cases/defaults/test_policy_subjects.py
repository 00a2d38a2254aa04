"""A policy whose subject misses the database exists: it is named with its selector, and is never "not found"."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from meshproof.analysis.drift.model import Action
from meshproof.analysis.drift.objects import compare_objects
from meshproof.analysis.policy.conformance.observed import FlowResult, resolve_trials
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.conformance.scope import restrict_policies
from meshproof.kube.stored import stored_policies
from meshproof.model.facts import Policies, PolicyObject
from meshproof.model.fleet import Fleet
from meshproof.model.plan import DATABASE
from meshproof.provision.addons.policy import kubernetes_policy, policies
from meshproof.storage.facts import read_facts, write_facts
from meshproof.suites.policy import test_coverage as coverage
from tests.cases.isolation import test_denied_connections as isolation
from tests.cases.replays import STARTED, replay_in_process
from tests.paths import ROOT

pytestmark = pytest.mark.slow

TYPO = Path(__file__).with_name("subject-selector-typo")
HEALTHY = {cni: ROOT / f"tests/cases/real_faults/{cni}-probes-healthy" for cni in ("calico", "cilium")}
NAME = "database-isolation"


def read(recording):
    return read_facts(recording / "fleet.json", Fleet), read_facts(recording / "facts/policies.json.gz", Policies)


def as_object(region, manifest):
    metadata = manifest["metadata"]
    kind, version, namespace = manifest["kind"], manifest["apiVersion"], metadata.get("namespace", "")
    return PolicyObject(region, kind, version, namespace, metadata["name"], json.dumps(manifest))


def mistype(manifest, field):
    manifest["spec"][field] = json.loads(json.dumps(manifest["spec"][field]).replace("cockroachdb", "cockroachbd"))


class Mesh:
    """A healthy recording whose database policies are the add-on's, by region in `manifests`."""

    def __init__(self, cni, kubernetes=False):
        self.fleet, self.facts = read(HEALTHY[cni])
        plan = self.fleet.plan
        self.manifests = {
            region.name: kubernetes_policy(plan, plan.policy, region) if kubernetes else policies(plan, region)[0]
            for region in plan.regions
        }
        self.first, self.second, self.third = self.manifests

    def gathered(self, *added):
        kept = (policy for policy in self.facts.objects if policy.name != NAME)
        objects = (*kept, *(as_object(*entry) for entry in (*self.manifests.items(), *added)))
        return restrict_policies(replace(self.facts, objects=objects, scopes=()), self.fleet)

    def findings(self, *added):
        return coverage.test_every_cluster_has_its_policy(self.fleet.plan, self.gathered(*added)).findings


def other_team(name="other-team"):
    spec = {"selector": "team == 'shop'", "ingress": [{"action": "Allow", "destination": {"ports": [26257]}}]}
    metadata = {"name": name}
    return {"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": metadata, "spec": spec}


def test_the_screen_names_the_policy_and_its_selector(tmp_path):
    folder = shutil.copytree(TYPO, tmp_path / "run", ignore=shutil.ignore_patterns("manifest.json"))
    fleet, facts = read(folder)
    (manifest,) = policies(fleet.plan, fleet.plan.region("us-west-1"))
    mistype(manifest, "selector")
    unfiltered = replace(facts, objects=(*facts.objects, as_object("us-west-1", manifest)), scopes=())
    write_facts(folder / "facts/policies.json.gz", restrict_policies(unfiltered, fleet))

    report = replay_in_process(folder, tmp_path / "reports")

    screen = " ".join(" ".join(report["screen"]).split())
    assert f'GlobalNetworkPolicy {NAME} in us-west-1: spec.selector is `app == "cockroachbd" &&' in screen
    assert "not found" not in screen
    assert (report["root_cause"]["fix"], report["other_causes"]) == (None, [])


def test_a_recording_that_may_have_omitted_the_policy_does_not_call_it_missing():
    fleet, facts = read(TYPO)

    for stored in (facts, restrict_policies(facts, fleet)):
        (finding,) = coverage.test_every_cluster_has_its_policy(fleet.plan, stored).findings

        assert finding.observed == "no policy selects the database pod cockroachdb-0 for ingress and egress"
        assert (finding.advice, finding.cause, finding.correction.is_inferred) == (None, None, True)


def test_drift_does_not_call_an_omitted_policy_absent():
    mesh, (fleet, facts) = Mesh("calico"), read(TYPO)
    before, after = (stored_policies(each, fleet.plan, STARTED) for each in (mesh.facts, facts))

    edits = [change.edit for change in compare_objects(before, after) if change.stored.key.name == NAME]

    assert [edit.action for edit in edits if edit.region == "us-west-1"] == [Action.UNSEEN]


@pytest.mark.parametrize("everywhere", [False, True])
@pytest.mark.parametrize(
    ("cni", "field"),
    [("calico", "selector"), ("calico", "podSelector"), ("cilium", "endpointSelector"), ("cilium", "podSelector")],
)
def test_every_kind_of_policy_is_named(cni, field, everywhere):
    mesh = Mesh(cni, kubernetes=field == "podSelector")
    regions = list(mesh.manifests) if everywhere else [mesh.third]
    for region in regions:
        mistype(mesh.manifests[region], field)

    findings = mesh.findings()

    assert [(each.setting.region, each.setting.name, each.setting.path) for each in findings] == [
        (region, NAME, f"spec.{field}") for region in regions
    ]
    assert all("cockroachbd" in each.cause and each.advice is None for each in findings)


DEFAULT_DENY = {
    "calico": {"order": 9000, "selector": "app == 'cockroachdb'", "types": ["Ingress", "Egress"]},
    "kubernetes": {"podSelector": {"matchLabels": {"app": "cockroachdb"}}, "policyTypes": ["Ingress", "Egress"]},
}


def beside_default_deny(recording, kind, field):
    mesh = isolation.Mesh(recording)
    version = "crd.projectcalico.org/v1" if kind == "calico" else "networking.k8s.io/v1"
    mesh.add(version, "NetworkPolicy", mesh.fleet.plan.database.namespace(mesh.region), DEFAULT_DENY[kind])
    return mesh.edit(lambda spec: mistype({"spec": spec}, field))


def blamed(mesh, requirement):
    return {(each.setting.name, each.setting.path) for each in mesh.verdict(requirement).violations}


@pytest.mark.parametrize(
    ("recording", "kind", "field"),
    [(isolation.CALICO, "calico", "selector"), (isolation.CILIUM, "kubernetes", "endpointSelector")],
)
def test_a_default_deny_is_not_blamed_for_the_subject_of_another_policy(recording, kind, field):
    mesh = beside_default_deny(recording, kind, field)

    assert blamed(mesh, isolation.PEERS) == blamed(mesh, isolation.DNS) == {(NAME, f"spec.{field}")}


def test_the_screen_names_the_selector_beside_a_default_deny(tmp_path):
    mesh = beside_default_deny(isolation.CALICO, "calico", "selector")
    folder = shutil.copytree(HEALTHY["calico"], tmp_path / "run", ignore=shutil.ignore_patterns("manifest.json"))
    write_facts(folder / "facts/policies.json.gz", mesh.policies)

    report = replay_in_process(folder, tmp_path / "reports")

    screen = " ".join(" ".join(report["screen"]).split())
    assert f'GlobalNetworkPolicy {NAME} in {mesh.region}: spec.selector is `app == "cockroachbd"' in screen
    assert (report["root_cause"]["fix"], report["other_causes"]) == (None, [])


def test_a_denied_probe_names_the_selector_too():
    mesh = beside_default_deny("recordings/real-calico", "calico", "selector")
    enforcement = mesh.facts["enforcement"]
    predictor = PolicyPredictor(mesh.fleet.plan, mesh.policies, enforcement.participants)
    flows = resolve_trials(enforcement.participants, enforcement.trials)
    needed = [flow for flow in flows if flow.between(DATABASE, DATABASE) and flow.result is FlowResult.PASSED]

    settings = [predictor.denying_setting(flow) for flow in needed if predictor.denies(flow)]

    assert {(setting.name, setting.path) for setting in settings} == {(NAME, "spec.selector")}


def test_a_subject_is_not_blamed_if_its_policy_would_not_allow_the_connection():
    mesh = beside_default_deny(isolation.CALICO, "calico", "selector").edit(lambda spec: spec.update(egress=[]))

    assert blamed(mesh, isolation.DNS) == {("added", "spec.egress")}


def test_a_counterpart_is_known_by_its_name_alone():
    mesh = Mesh("calico")
    for region, manifest in mesh.manifests.items():
        manifest["metadata"]["name"] = f"crdb-{region}"
    mesh.manifests[mesh.third]["spec"] = {"selector": "app == 'other'", "types": ["Ingress", "Egress"]}

    assert [finding.setting.name for finding in mesh.findings()] == [f"crdb-{mesh.third}"]


def test_a_missing_policy_gets_its_fix_among_those_of_other_teams():
    mesh = Mesh("calico")
    del mesh.manifests[mesh.third]
    others = [(region, other_team()) for region in (mesh.first, mesh.third)]

    (finding,) = mesh.findings(*others)

    assert finding.observed.startswith(f"{NAME} not found")
    assert finding.advice.text.endswith(f"like {NAME} in {mesh.first} and {mesh.second}.")
    assert mesh.gathered(*others).objects == mesh.gathered().objects


@pytest.mark.parametrize(
    "edit",
    [
        lambda rules: rules[-1]["destination"]["ports"].append(22),
        lambda rules: rules[0]["destination"]["ports"].pop(),
    ],
    ids=["allows more", "allows less"],
)
def test_a_policy_that_differs_from_the_file_is_no_model(edit):
    mesh = Mesh("calico")
    del mesh.manifests[mesh.third]
    edit(mesh.manifests[mesh.first]["spec"]["ingress"])

    (finding,) = mesh.findings()

    assert mesh.first not in finding.advice.text
    assert finding.advice.text.endswith((f"like {NAME} in {mesh.second}.", "of the environment file."))
