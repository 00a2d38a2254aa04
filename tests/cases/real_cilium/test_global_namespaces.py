"""NET-ROUTE-020 on a mesh that exports only some namespaces (https://github.com/cilium/cilium/issues/46090)."""

import json
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock, patch

import pytest

from meshproof.kube.errors import ApiError
from meshproof.model.fleet import Capability
from meshproof.probes.observers.cilium import federation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.suites.routing.test_sync import test_identities_are_synchronized as federation_verdict
from tests.cases.isolation.recorded_api import RecordedApi
from tests.cases.tool_output.test_tool_output import Recording

IDENTITIES = json.loads((Path(__file__).parent / "identity-list.json").read_text())
OPT_IN = {"ConfigMap kube-system/cilium-config": {"data": {"clustermesh-default-global-namespace": "false"}}}
FLAG, VARIABLE = "--clustermesh-default-global-namespace", "CILIUM_CLUSTERMESH_DEFAULT_GLOBAL_NAMESPACE"
OTHERS = ["kube-system", "default"]


def annotated(value, *namespaces):
    body = {"metadata": {"annotations": {"clustermesh.cilium.io/global": value}}}
    return {f"Namespace {name}": body for name in namespaces}


def apiserver(**container):
    pod = {"spec": {"containers": [{}, container]}, "status": {"phase": "Running"}}
    return {"Pod kube-system/apiserver": {"metadata": {"labels": {"k8s-app": "clustermesh-apiserver"}}, **pod}}


class ForbiddenApi(RecordedApi):
    def get(self, path, **_):
        raise ApiError(self.region, f"GET {path}", 403, "forbidden")


def judge(objects, not_exported, api=RecordedApi):
    """Every agent lists the captured identities, except the remote ones of the namespaces `not_exported`."""
    facts = Recording("real-cilium")
    withheld = {f"k8s:io.kubernetes.pod.namespace={name}" for name in not_exported}

    def output(agent, command):
        own = f"k8s:io.cilium.k8s.policy.cluster=crdb-cilium-{agent.region}"
        listed = [
            identity for identity in IDENTITIES if own in identity["labels"] or withheld.isdisjoint(identity["labels"])
        ]
        return federation.CliOutput(*((0, json.dumps(listed), "") if command == "identities" else (1, "", "not run")))

    def query_agents(_, agents, commands, parse):
        return [(agent, parse({command: output(agent, command) for command in commands})) for agent in agents]

    plan = replace(facts.plan, budgets=replace(facts.plan.budgets, convergence=timedelta(0)))
    clusters = {region.name: api(facts.policies, region.name, {"objects": objects}) for region in plan.regions}
    fleet = SimpleNamespace(plan=plan, clusters=list(clusters.values()), effective_capabilities={Capability.CNI_AGENTS})
    mesh = Clusters(fleet, "cases")
    mesh.cluster = clusters.__getitem__
    agents = [AgentPod(node.region, node.name, {"spec": {}}) for node in facts.inventory.nodes]
    with patch.multiple(
        federation,
        all_agents=lambda *_: (agents, []),
        query_agents=query_agents,
        **dict.fromkeys(("_reconnect", "probe_global_service", "observe_services"), lambda *_: ([], [])),
        **dict.fromkeys(("create_global_service", "delete_global_service", "await_current"), MagicMock()),
        **dict.fromkeys(("observe_kvstore_clients", "observe_kvstores"), MagicMock()),
    ):
        facts.federation = federation.observe_federation(mesh, MagicMock())
    return federation_verdict(facts.plan, facts.inventory, facts.federation)


@pytest.mark.parametrize(
    ("objects", "not_exported", "outcome", "cause"),
    [
        pytest.param(OPT_IN | annotated("true", "<ns>", "meshproof"), OTHERS, "met", "", id="opt in"),
        pytest.param(apiserver(args=[f"{FLAG}=false"]), OTHERS, "met", "", id="flag"),
        pytest.param(apiserver(env=[{"name": VARIABLE, "value": "false"}]), OTHERS, "met", "", id="variable"),
        pytest.param(OPT_IN | apiserver(args=[FLAG]), OTHERS, "violated", "missed an update", id="flag wins"),
        pytest.param(apiserver(args=[f"{FLAG}=$(X)"]), OTHERS, "violated", "missed an update", id="reference"),
        pytest.param(annotated("false", *OTHERS), OTHERS, "met", "", id="opt out"),
        pytest.param({"Namespace default": None}, ["default"], "met", "", id="deleted"),
        pytest.param(annotated("true", "default"), ["default"], "violated", "missed an update", id="not deleted"),
        pytest.param({}, OTHERS, "violated", "missed an update", id="all are global"),
        pytest.param(
            OPT_IN | annotated("true", "<ns>"), [*OTHERS, "westus"], "violated", "missed an update", id="global is lost"
        ),
        pytest.param(OPT_IN, ["westus"], "violated", "westus is not a global namespace", id="database is local"),
    ],
)
def test_only_global_namespaces_are_needed(objects, not_exported, outcome, cause):
    verdict = judge(objects, not_exported)
    assert verdict.outcome.value == outcome, verdict.observed
    assert cause in (verdict.cause or "")


def test_unreadable_namespace_is_inconclusive():
    assert judge({}, OTHERS, ForbiddenApi).outcome.value == "inconclusive"
