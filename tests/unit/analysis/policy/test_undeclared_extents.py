"""The exact flows that one more Calico rule opens, and the Deny rules that it overrides."""

from dataclasses import replace

import pytest
import yaml

from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.model import Protocol, Service
from meshproof.analysis.policy.overrides import overridden_rules
from meshproof.analysis.policy.undeclared.search import find_undeclared_flows
from meshproof.model.plan import AllowedFlow
from tests.unit.analysis.policy.test_undeclared import CALICO, EAST, PLAN, PODS, correct, policy, world_with

SERVICE = Service(
    name="sql",
    namespace="db",
    cluster=EAST,
    selector={"any": "pod"},
    backends=((PODS[0].address, Protocol.TCP, 26257),),
)
OUTSIDE = "source: {nets: [203.0.113.0/24]}"


@pytest.mark.parametrize(
    ("direction", "rule", "extent"),
    [
        ("ingress", OUTSIDE, "TCP 1-65535, UDP 1-65535, SCTP 1-65535 and 251 other IP protocols"),
        ("ingress", f"protocol: 255, {OUTSIDE}", "IP protocol 255"),
        ("ingress", f"protocol: TCP, {OUTSIDE}, destination: {{notPorts: [debug]}}", "TCP 1-6059 and 6061-65535"),
        ("ingress", f"{OUTSIDE}, destination: {{notSelector: has(app)}}", ""),
        ("ingress", f"{OUTSIDE}, destination: {{nets: [203.0.113.0/24]}}", ""),
        ("ingress", "protocol: 47, destination: {nets: ['fd00::/8']}", "GRE"),
        ("egress", "protocol: UDP, destination: {ports: ['4788:4790']}", "UDP 4788 and 4790"),
        ("egress", "destination: {services: {name: sql, namespace: db}}", "TCP 26257"),
    ],
)
def test_extent(direction, rule, extent):
    extra = policy("calico", **{direction: [yaml.safe_load(f"{{action: Allow, {rule}}}")]})
    found = find_undeclared_flows(
        PLAN, replace(world_with(CALICO, correct("calico"), extra), services=(SERVICE,)), PODS
    )
    assert ({flows.witness.extent for flows in found.excess}, found.unknown) == ({extent} - {""}, ())


@pytest.mark.parametrize(
    ("order", "deny", "overridden"),
    [
        (1, "", False),
        (2, "", True),
        (3, "protocol: UDP", False),
        (3, "protocol: TCP, destination: {ports: [81]}", False),
        (3, "protocol: TCP, destination: {ports: [http]}", True),
        (3, "destination: {nets: [10.0.0.0/8]}", False),
        (3, "destination: {nets: ['::/0']}", False),
    ],
)
def test_overridden_deny_rule(order, deny, overridden):
    allow = {"action": "Allow", "protocol": "TCP", "destination": {"nets": ["203.0.113.0/24"], "ports": [80]}}
    other = policy("calico", "deny", order=order, egress=[yaml.safe_load(f"{{action: Deny, {deny}}}")])
    view = ClusterView(world_with(CALICO, policy("calico", order=2, egress=[allow]), other), EAST)
    assert list(overridden_rules(view, PODS[0], "gnp/extra")) == [("gnp/deny", "gnp/deny/egress/0")] * overridden


@pytest.mark.parametrize(
    ("allowed", "rule"),
    [
        ("ingress", f"{OUTSIDE}, destination: {{ports: [443]}}"),
        ("egress", "destination: {nets: [203.0.113.0/24], ports: [443]}"),
    ],
)
def test_declared_external_egress_permits_no_ingress(allowed, rule):
    flow = AllowedFlow(source="database", target="203.0.113.0/24", ports=(443,))
    plan = replace(PLAN, policy=replace(PLAN.policy, all_flows=(*PLAN.policy.all_flows, flow)))
    extra = policy("calico", **{allowed: [yaml.safe_load(f"{{action: Allow, protocol: TCP, {rule}}}")]})
    found = find_undeclared_flows(plan, world_with(CALICO, correct("calico"), extra), PODS)
    assert bool(found.excess) == (allowed == "ingress")
