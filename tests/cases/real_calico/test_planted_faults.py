"""Faults that were planted in Calico 3.33. The tests add the settings that those runs did not read."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from meshproof.judge.diagnosis.policy_disagreements import find_disagreements
from meshproof.model.fleet import Fleet
from meshproof.model.layer import Layer
from meshproof.probes.observers.calico.configuration import read_filter
from meshproof.storage.facts import write_facts
from meshproof.suites.policy import test_coverage, test_propagation, test_rules
from tests.cases.changes.mesh_api import Mesh
from tests.cases.replays import replay_in_process
from tests.cases.tool_output.test_tool_output import Recording, recorded
from tests.unit.analysis.judges import JUDGES
from tests.unit.judge.diagnosis.causes import causes_of

FAULTS = Path(__file__).with_name("faults")
CHECKED = ("NET-ROUTE-008", "NET-ROUTE-011", "NET-POD-002", "NET-POD-006", "NET-POD-008", "NET-POD-009", "MESH-CP-001")
BLOCK = "192.168.126.0/26"
REJECT = {"action": "Reject", "matchOperator": "Equal", "cidr": BLOCK}


class Faulty(Recording):
    def __init__(self, name):
        self.folder = FAULTS / name
        self.plan = recorded(Fleet, FAULTS / "fleet.json").plan
        for file in self.folder.glob("facts/*.json.gz"):  # JUDGES see only the attributes that are set
            family = file.name.removesuffix(".json.gz")
            setattr(self, family, getattr(self, family))

    def verdicts(self):
        return {name: JUDGES[name](self) for name in CHECKED}


def first(cause):
    return cause.findings[0].finding


def filtered(region, **spec):
    mesh = Faulty("filter-and-staged")
    peerings = [
        replace(peering, filters=("edge",)) if peering.region == region else peering
        for peering in mesh.configuration.peerings
    ]
    found = read_filter(region, {"metadata": {"name": "edge"}, "spec": spec})
    mesh.configuration = replace(mesh.configuration, peerings=tuple(peerings), filters=(found,))
    return mesh


def test_defaults_are_one_cause_with_the_setting_for_the_operator():
    (cause,) = causes_of(Faulty("defaults").verdicts())
    assert cause.explains == ("NET-ROUTE-011", "NET-POD-002", "NET-POD-008")
    assert first(cause).setting.path == "spec.programClusterRoutes"
    needed = "us-west-1, the operator's Installation has `spec.calicoNetwork.clusterRoutingMode: BIRD`"
    assert needed in first(cause).setting.effect


def test_paused_felix_is_one_cause_on_its_node():
    (cause,) = causes_of(Faulty("felix-stopped").verdicts())
    assert first(cause).observed.endswith("calico-node-2blvj on us-east-2-node-1 is running, but not Ready")
    assert "NET-POD-009" in cause.explains


def test_filter_and_staged_policy_are_two_causes():
    mesh = filtered("us-west-1", importV4=[REJECT])
    verdicts = mesh.verdicts() | {
        "NET-POL-014": test_coverage.test_every_cluster_has_its_policy(mesh.plan, mesh.policies),
        "NET-POL-015": test_propagation.test_policy_applies_to_changed_pods(mesh.plan, mesh.policies, mesh.enforcement),
    }
    route, policy = causes_of(verdicts)
    assert first(route).cause.startswith(f"BGPFilter edge in us-west-1: spec.importV4[0] rejects {BLOCK}")
    assert first(policy).cause.startswith("StagedGlobalNetworkPolicy database-isolation in us-east-1")
    assert (route.explains, policy.explains) == (("NET-POD-002", "NET-POD-008"), ("NET-POL-015",))


@pytest.mark.parametrize(
    ("region", "spec", "path"),
    [
        ("us-east-2", {"exportV4": [REJECT]}, "spec.exportV4[0]"),
        ("us-west-1", {"importV4": [REJECT | {"matchOperator": "NotEqual"}, {"action": "Reject"}]}, "spec.importV4[1]"),
        ("us-west-1", {"importV4": [REJECT | {"matchOperator": "NotIn", "cidr": "10.0.0.0/8"}]}, "spec.importV4[0]"),
        ("us-west-1", {"importV4": [REJECT | {"matchOperator": "In", "prefixLength": {"min": 27}}]}, None),
        ("us-west-1", {"importV4": [{"action": "Accept"}, REJECT]}, None),
        ("us-west-1", {"importV4": [REJECT | {"interface": "eth1"}]}, None),
        ("us-west-1", {"exportV4": [REJECT]}, None),
        ("us-east-1", {"exportV4": [REJECT]}, None),
    ],
)
def test_names_a_filter_only_where_the_route_stops(region, spec, path):
    (finding,) = JUDGES["NET-ROUTE-008"](filtered(region, **spec)).findings
    assert (finding.setting and finding.setting.path) == path
    assert path or finding.cause.startswith("us-west-1 may not receive or accept the route from us-east-2, which reach")


def test_missing_return_route_is_not_blamed_on_the_policy_engine():
    mesh = Faulty("filter-and-staged")
    assert find_disagreements(mesh.plan, mesh.policies, mesh.enforcement) == ()


def test_degraded_operator_is_an_effect_of_missing_routes():
    route, nat = causes_of(Faulty("export-and-nat").verdicts())
    assert (route.layer, nat.layer) == (Layer.RIB, Layer.NAT)
    assert "MESH-CP-001" in route.explains


def test_every_report_names_both_pools(tmp_path):
    mesh, recording = Faulty("export-and-nat"), tmp_path / "recording"
    shutil.copytree(mesh.folder, recording)
    shutil.copy(FAULTS / "fleet.json", recording)
    pools = [
        replace(pool, export_disabled=pool.region == "us-east-2" and not pool.disabled)
        for pool in mesh.addressing.pools
    ]
    write_facts(recording / "facts/addressing.json.gz", replace(mesh.addressing, pools=tuple(pools)))
    report = replay_in_process(recording, tmp_path, requirements=" ".join(CHECKED))
    terminal = "\n".join(report["screen"])
    pages = [(tmp_path / "latest" / name).read_text() for name in ("summary.md", "compliance.md", "compliance.html")]
    for text in (terminal, *pages):
        for expected in ("Root cause 2", "us-east-2: spec.disableBGPExport is true", "us-west-1: spec.natOutgoing is"):
            assert expected in text
    for cause, region in zip([report["root_cause"], *report["other_causes"]], ("us-east-2", "us-west-1"), strict=True):
        assert cause["confirm"].startswith(f"kubectl --context {region} get ippool.crd.projectcalico.org default-ipv4-")
        assert cause["text"].startswith(f"IPPool default-ipv4-ippool in {region}: ")
        assert cause["remedy"].startswith(f"Check whether `{cause['setting']['path']}` of the IPPool default-ipv4-")


def test_dead_rule_for_other_pods_does_not_explain_the_database(monkeypatch):
    monkeypatch.setattr(test_rules, "_is_of_operator", lambda _document: False)
    mesh = Recording("real-calico-3.33")
    verdict = test_rules.test_every_selector_matches_something(mesh.plan, mesh.policies)
    assert {violation.effects for violation in verdict.violations} == {()}


@pytest.mark.slow
def test_switch_to_nftables_is_drift():
    mesh = Mesh()
    mesh.api.patch("FelixConfiguration default", {"spec": {"nftablesMode": "Disabled"}})
    mesh.passes().patch("FelixConfiguration default", {"spec": {"nftablesMode": "Enabled"}})
    assert mesh.texts() == ["FelixConfiguration default, spec.nftablesMode: Disabled -> Enabled"]
