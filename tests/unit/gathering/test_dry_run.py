"""Every kind of pod takes the `probes` settings, and refusals name the key to set."""

from copy import deepcopy
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import yaml

from meshproof.gathering.dry_run import check_admission, planned_pods
from meshproof.kube.errors import AdmissionError, ApiError
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.outages import OutageError, jobs
from tests.paths import ROOT

EAST = "us-east-1"
REFUSALS = yaml.safe_load((ROOT / "tests/cases/access/admission-refusals.yaml").read_text())
NODE = {"metadata": {"name": "a"}, "spec": {}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


@pytest.fixture
def fleet_with(tmp_path):
    def build(**probes):
        document = yaml.safe_load((ROOT / "examples/environments/aws-calico.yaml").read_text()) | {"probes": probes}
        (tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
        environment = load_environment(tmp_path / "env.yaml", kubeconfigs=False)
        options = {"pod_settings": environment.probes.pod_settings(), "outage_timer": True, "partition_image": "nft"}
        return Fleet(environment.plan(), "attach", (ClusterHandle(EAST, "", ""),), frozenset(Capability), **options)

    return build


def cluster_with(create=lambda path, body, **_: body, quotas=()):
    return Mock(
        region=EAST,
        get=lambda _: {"metadata": {"uid": "1"}},
        create=Mock(side_effect=create),
        items=lambda path, **_: [NODE] * 3 if "nodes" in path else quotas,
    )


def test_every_pod_takes_the_settings(fleet_with):
    resources = {"requests": {"cpu": "50m"}, "limits": {"memory": "1Gi", "ephemeral-storage": "8Mi"}}
    fleet = fleet_with(pull_secret=["a", "b"], priority_class="low", labels={"team": "net"}, resources=resources)
    pods = list(planned_pods(fleet, EAST, "a"))
    assert list(dict(pods)) == ["probe", "hostNetwork probe", "policy test", "outage timer", "partition"]
    for _, pod in pods:
        metadata, spec = pod["metadata"], pod["spec"]
        assert metadata["labels"].items() >= {"team": "net", "sidecar.istio.io/inject": "false"}.items()
        assert metadata["annotations"]["linkerd.io/inject"] == "disabled"
        assert (spec["imagePullSecrets"], spec["priorityClassName"]) == ([{"name": "a"}, {"name": "b"}], "low")
        assert all(
            container["resources"] == resources for container in spec["containers"] + spec.get("initContainers", [])
        )


@pytest.mark.parametrize(
    "labels", [{"meshproof/run": "x"}, {"app": "cockroachdb"}, {"a b": "c"}, {"a": 1}, {1: "a"}, ["a"]]
)
def test_rejects_invalid_and_reserved_labels(fleet_with, labels):
    with pytest.raises(ProvisionError, match=r"probes\.labels"):
        fleet_with(labels=labels)


@pytest.mark.parametrize("resources", [{"limit": {}}, {"limits": {"gpu": 1}}, {"limits": {"ephemeral-storage": "x"}}])
def test_rejects_invalid_resources(fleet_with, resources):
    with pytest.raises(ProvisionError, match=r"probes\.resources"):
        fleet_with(resources=resources)


@pytest.mark.parametrize("case", REFUSALS.values(), ids=REFUSALS)
def test_refusal_names_the_key_without_retries(fleet_with, case):
    fleet, cluster = fleet_with(), cluster_with(ApiError(EAST, "POST", case["status"], case["message"]))
    pod = dict(planned_pods(fleet, EAST, "a"))["hostNetwork probe"]
    with pytest.raises(AdmissionError, match=case["right"]) as caught:
        deploy.PodBatch(SimpleNamespace(regions=[EAST], fleet=fleet), ProbeSet("run", "", "", ())).create(cluster, pod)
    assert caught.value.gap_reason is None  # or the report would ask for an RBAC permission
    with pytest.raises(OutageError, match=case["right"]):
        jobs.create_job(cluster, "meshproof", "job", pod)
    assert cluster.create.call_count == 2
    assert {check.level for check in check_admission(fleet, cluster)} == {"error"}


def of_class(operator, *values):
    term = {"scopeName": "PriorityClass", "operator": operator, "values": values}
    return {"scopeSelector": {"matchExpressions": [term]}}


@pytest.mark.parametrize(
    ("hard", "scope", "level"),
    [
        ({"pods": "30", "cpu": "600m", "services": "6", "services.loadbalancers": "0"}, {}, "ok"),
        ({"pods": "7"}, {}, "error"),  # the probe pods fit, but no test pod
        ({"cpu": "120m"}, {}, "error"),
        ({"limits.memory": "1Gi"}, {}, "error"),
        *(({name: "0"}, {}, "error") for name in ("services", "count/services", "services.nodeports")),
        *(({name: "0"}, {}, "error") for name in ("count/jobs.batch", "count/podtemplates")),
        ({"pods": "7"}, {"scopes": ["Terminating"]}, "error"),
        ({"pods": "7"}, {"scopes": ["Terminating", "BestEffort"]}, "ok"),
        ({"pods": "7"}, of_class("In", "meshproof-probes"), "error"),
        ({"pods": "7"}, of_class("NotIn", "high"), "error"),
        ({"pods": "7"}, of_class("In", "high"), "ok"),
        ({"pods": "7"}, of_class("DoesNotExist"), "ok"),
    ],
    ids=str,
)
def test_quota_must_fit_a_whole_run(fleet_with, hard, scope, level):
    quota = {"metadata": {"name": "q"}, "spec": {"hard": hard, **scope}, "status": {"used": {"pods": "1"}}}
    assert list(check_admission(fleet_with(), cluster_with(quotas=[quota])))[-1].level == level


@pytest.mark.parametrize(("pods", "advice"), [(0, "has 0: check that kube-controller-manager"), (17, "raise it")])
def test_a_quota_that_is_not_released_need_not_be_raised(fleet_with, pods, advice):
    quota = {"metadata": {"name": "q"}, "spec": {"hard": {"pods": "18"}}, "status": {"used": {"pods": "17"}}}
    cluster = cluster_with()
    lists = {"nodes": [NODE], "resourcequotas": [quota], "pods": [{}] * pods}
    cluster.items = lambda path: lists[path.rpartition("/")[2]]
    assert advice in list(check_admission(fleet_with(), cluster))[-1].text


@pytest.mark.parametrize(
    ("chosen", "admitted", "refused"),
    [(None, "50m", True), (None, "2", False), ("0.5", "500m", False), (2, "0.1", True)],
)
def test_a_cpu_limit_that_admission_adds_must_not_throttle(fleet_with, chosen, admitted, refused):
    def limit(_path, body, **_):
        for container in (body := deepcopy(body))["spec"].get("containers", ()):
            container["resources"] = {"limits": {"cpu": admitted}}
        return body

    fleet = fleet_with(resources={"limits": {"cpu": chosen}}) if chosen else fleet_with()
    assert any(check.level == "error" for check in check_admission(fleet, cluster_with(limit))) is refused


@pytest.mark.parametrize("exists", [True, False])
def test_every_write_is_a_dry_run(fleet_with, exists):
    cluster = cluster_with()
    cluster.has_namespace.return_value = exists
    assert [check.level for check in check_admission(fleet_with(), cluster)] == ["ok" if exists else "warning"]
    assert {call.kwargs.get("dryRun") for call in cluster.create.call_args_list} == {"All"}


def test_reports_injected_containers(fleet_with):
    cluster = cluster_with(lambda _, pod, **__: pod | {"spec": pod["spec"] | {"initContainers": [{"name": "proxy"}]}})
    assert "adds proxy to probe pods" in next(check_admission(fleet_with(), cluster)).text
