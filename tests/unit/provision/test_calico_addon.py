"""The Calico add-on with the charts of 3.32 and later, without encapsulation, and when it fails."""

from dataclasses import replace

import pytest

from meshproof.provision.addons import network_sets
from meshproof.provision.addons.stage import check_addons
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.steps import StepContext, StepTimeoutError
from tests.unit.provision.addon_recorder import ROOT, Recorder, sample

EAST = "us-east-1"
NATIVE = {"crd ippools.projectcalico.org": {"kind": "CustomResourceDefinition"}}
SEPARATE_CRDS = {
    "helm show crds": "",
    "helm show chart": "{name: projectcalico.org.v3, version: v3.33.0}",
    "helm template": "clusterRoutingMode: {}",
    "api-resources": "mutatingadmissionpolicies admissionregistration.k8s.io/v1 false MutatingAdmissionPolicy",
}


def only_cni(**changes):
    return sample(
        "calico", addons={"skip": ["dns", "storage", "cockroachdb", "policy"], "bgp_password": False}, **changes
    )


def network_of(recorder):
    return recorder.values(EAST, "calico")["installation"]["calicoNetwork"]


@pytest.fixture(autouse=True)
def one_attempt(monkeypatch):
    def wait_for(_step, what, fetch, **_):
        if not fetch():
            raise StepTimeoutError(f"timed out waiting for {what}")

    monkeypatch.setattr(StepContext, "wait_for", wait_for)


def test_chart_with_its_own_crds_gets_no_unknown_field(tmp_path):
    recorder = Recorder(only_cni()).install(tmp_path)
    assert "clusterRoutingMode" not in network_of(recorder)
    assert "helm template" not in str(recorder.lines(EAST))


@pytest.mark.parametrize(("existing", "chart"), [({}, "crd.projectcalico.org.v1"), (NATIVE, "projectcalico.org.v3")])
def test_separate_crds_come_first_in_the_group_that_the_cluster_uses(existing, chart, tmp_path):
    recorder = Recorder(only_cni(), existing, SEPARATE_CRDS).install(tmp_path)
    before, _, after = str(recorder.lines(EAST)).partition("helm upgrade")
    assert f"v1/MutatingAdmissionPolicy {chart} --repo=https://docs.tigera.io/calico/charts --version=v3.33.0" in before
    assert "kubectl apply" in before
    assert ("calico-apiserver" in after) == (existing is not NATIVE)
    assert network_of(recorder)["clusterRoutingMode"] == "BIRD"


def test_crds_of_the_other_group_are_refused(tmp_path):
    recorder = Recorder(only_cni(), {"crd ippools.crd.projectcalico.org": {"spec": {}}}, SEPARATE_CRDS)
    with pytest.raises(ProvisionError, match="another API group"):
        recorder.install(tmp_path)
    assert "kubectl apply" not in str(recorder.lines(EAST))


def test_unencapsulated_pools(tmp_path):
    outputs = {"helm show crds": "clusterRoutingMode: {}"}
    recorder = Recorder(only_cni(cni={"encapsulation": "none"}), outputs=outputs).install(tmp_path)
    network = network_of(recorder)
    assert (network["ipPools"][0]["encapsulation"], network["mtu"]) == ("None", 1500)
    assert "clusterRoutingMode" not in network
    assert {pool["spec"]["ipipMode"] for pool in recorder.objects(EAST, "IPPool")} == {"Never"}
    assert not recorder.objects(EAST, "FelixConfiguration")
    assert "tunl0" not in str(recorder.lines(EAST))


def test_created_vpcs_need_encapsulation():
    environment = only_cni(cni={"encapsulation": "none"})
    provider = load_environment(ROOT / "examples/environments/provision-aws.yaml", kubeconfigs=False).provider
    with pytest.raises(ProvisionError, match="do not route"):
        check_addons(replace(environment, provider=provider))


@pytest.mark.parametrize(
    ("routes", "errors", "message"),
    [
        ("192.168.126.0/26   via 10.0.1.1 on eth0", {}, "(?s)learned 192.168.126.0/26.*clusterRoutingMode"),
        ("", {}, "TCP 179"),
        ("", {"birdcl": "Unable to connect"}, "could not be queried"),
    ],
)
def test_missing_routes_are_explained_by_what_bird_has(routes, errors, message, tmp_path):
    outputs = {"ip route show": "", "birdcl": f"BIRD v0.3.3+birdv1.6.8 ready.\n{routes}"}
    with pytest.raises(ProvisionError, match=message):
        Recorder(only_cni(), outputs=outputs, errors=errors).install(tmp_path)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        ('The GlobalNetworkSet "x" is invalid: spec: Required value', "rejects an object"),
        (
            'error validating data: ValidationError(GlobalNetworkSet): missing required field "spec"',
            "rejects an object",
        ),
        ("Error from server (ServiceUnavailable): unable to handle the request", "timed out"),
    ],
)
def test_invalid_object_is_not_retried(error, message, tmp_path):
    with pytest.raises(ProvisionError, match=message):
        Recorder(only_cni(), errors={"kubectl apply": error}).install(tmp_path)


def test_network_sets_have_a_spec_without_members():
    plan = sample("calico").plan()
    assert [item["spec"] for item in network_sets.network_sets(plan, plan.regions[0]).values()] == [{}, {}]
