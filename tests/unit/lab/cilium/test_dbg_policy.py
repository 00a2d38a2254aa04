"""Test the policy output of `cilium-dbg policy get` and `cilium-dbg endpoint list`."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from lab.cilium.dbg.command import render_list
from lab.cilium.dbg.commandline import parse
from lab.cilium.state import PolicyEntry
from tests.unit.lab.cilium.sample_state import VERSIONS, agent_state

SPEC = {
    "endpointSelector": {"matchLabels": {"app": "db"}},
    "ingress": [{"fromEndpoints": [{"matchLabels": {"k8s:a": "b"}}]}],
}
POLICY = PolicyEntry("cnp", "shop", "closed", "7f", (SPEC,))


@pytest.mark.parametrize("version", VERSIONS)
def test_policy_includes_label_sources_and_origin(version):
    output = render_list(
        replace(agent_state(version), policies=(POLICY,), policy_revision=7), parse(["policy", "get"])
    ).out
    rules, _, revision = output.rpartition("Revision: ")
    (rule,) = json.loads(rules)
    assert revision == "7\n"
    assert rule["endpointSelector"]["matchLabels"] == {"any:app": "db", "k8s:io.kubernetes.pod.namespace": "shop"}
    assert rule["ingress"] == SPEC["ingress"]
    assert {label["value"] for label in rule["labels"]} == {"CiliumNetworkPolicy", "closed", "shop", "7f"}


def test_json_embeds_rules_as_string():
    output = json.loads(
        render_list(replace(agent_state(), policies=(POLICY,)), parse(["policy", "get", "-o", "json"])).out
    )
    assert json.loads(output["policy"])[0]["endpointSelector"]
    assert output["revision"] == 1


def test_endpoint_list_shows_enforced_directions():
    before = agent_state()
    enforced = replace(before, endpoints=(replace(before.endpoints[0], enforcement=(True, False)),))
    endpoint, *_ = json.loads(render_list(enforced, parse(["endpoint", "list", "-o", "json"])).out)
    assert endpoint["status"]["policy"]["realized"]["policy-enabled"] == "ingress"
    assert "Enabled" in render_list(enforced, parse(["endpoint", "list"])).out
