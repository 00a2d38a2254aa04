"""Tests for the privileges of the probe pods that enter workload pods, and for the placement of client pods."""

from dataclasses import replace

import pytest

from analysis.core.fleet import Capability, Fleet
from analysis.core.plan import CLIENT
from probes.runtime import deploy
from probes.runtime.permissions import roles
from probes.runtime.probe_pods import ProbeSet
from tests.topologies import aws_calico

PLAN = aws_calico("demo").plan
REGION = "us-east-2"


def fleet_with(**client):
    placed = tuple(replace(role, **client) if role.name == CLIENT else role for role in PLAN.policy.roles)
    return Fleet(replace(PLAN, policy=replace(PLAN.policy, roles=placed)), "attach", (), frozenset(Capability))


def manifests(fleet, *, may_enter=False):
    pods = deploy.pods_for(fleet, REGION, "node", "run", 1, may_enter=may_enter)
    return {pod: deploy.pod_manifest(fleet, pod, "run", "") for pod in pods}


@pytest.mark.parametrize("may_enter", [False, True])
def test_only_the_host_pod_of_a_workload_node_may_enter(may_enter):
    for pod, manifest in manifests(fleet_with(), may_enter=may_enter).items():
        added = manifest["spec"]["containers"][0]["securityContext"]["capabilities"].get("add", ())
        assert manifest["spec"].get("hostPID", False) == ("SYS_ADMIN" in added) == (may_enter and pod.on_host)


@pytest.mark.parametrize(
    ("namespaces", "expected"),
    [((), "meshproof"), (("web", "meshproof"), "meshproof"), (("us-east-1", REGION), REGION), (("web", "b"), "web")],
)
def test_clients_run_in_a_namespace_of_their_role(namespaces, expected):
    fleet = fleet_with(namespaces=namespaces, service_account="app" if namespaces else "")
    pods = manifests(fleet)
    separate = () if expected == "meshproof" else (REGION,)
    (client,) = ProbeSet("run", "meshproof", "", tuple(pods), separate_clients=separate).clients()
    assert client.namespace == expected
    assert pods[client]["spec"].get("serviceAccountName") == ("app" if namespaces else None)
    assert {pod.namespace for pod, manifest in pods.items() if "app" in manifest["metadata"]["labels"]} == {expected}
    rules = {(rule.verb, rule.resource, rule.namespace) for role in roles(fleet, REGION) for rule in role.rules}
    assert ("create", "pods", expected) in rules
    assert expected in deploy.namespaces(fleet, REGION)
