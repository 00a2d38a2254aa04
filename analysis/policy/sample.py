"""Analyse the published Calico sample policy for multi-region CockroachDB as a self-test (NET-POL-018).

The sample is intended to allow two ports between regions. Its selectors require two values of one label, so no rule
matches and the tier's default deny drops all ingress and egress. A correct analysis must detect this.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any

from analysis.core.formatting import pluralize
from analysis.policy.calico.dead_rules import find_dead_calico_rules
from analysis.policy.calico.effects import DNS_LABEL, DnsEffect, PolicyEffects, summarize_effects
from analysis.policy.model import (
    DeadRule,
    Endpoint,
    EndpointKind,
    Engine,
    EngineOptions,
    Policy,
    PolicyKind,
    Protocol,
    World,
)

REGIONS = ("us-east-1", "us-east-2", "us-west-1")
SAMPLE_REGION = REGIONS[0]
"""The region whose pods the sample selects."""

_REMOTE_SELECTOR = "(" + " && ".join(f'geography == "{region}"' for region in REGIONS[1:]) + ")"
_PORTS = [26257, 8080]
_SPEC: dict[str, Any] = {
    "tier": "default",
    "selector": f'geography == "{SAMPLE_REGION}"',
    "types": ["Ingress", "Egress"],
    "doNotTrack": False,
    "preDNAT": False,
    "applyOnForward": False,
    "ingress": [
        {
            "action": "Allow",
            "protocol": "TCP",
            "source": {"selector": _REMOTE_SELECTOR},
            "destination": {"ports": _PORTS},
        },
        {"action": "Deny", "source": {"selector": _REMOTE_SELECTOR}},
    ],
    "egress": [
        {"action": "Allow", "protocol": "TCP", "destination": {"selector": _REMOTE_SELECTOR, "ports": _PORTS}},
        {"action": "Deny", "destination": {"selector": _REMOTE_SELECTOR}},
    ],
}

SAMPLE = Policy(
    SAMPLE_REGION, PolicyKind.GLOBAL_NETWORK_POLICY, "default.geography-isolation", (_SPEC,), source="published sample"
)


@dataclass(frozen=True)
class SampleAnalysis:
    """The number of rules in a policy, its dead rules and its net effect."""

    rules: int
    dead: tuple[DeadRule, ...]
    effects: PolicyEffects

    @property
    def isolates_everything(self) -> bool:
        """Whether every rule is dead and all ingress, egress and DNS is denied."""
        return len(self.dead) == self.rules and self.effects.isolates and self.effects.dns is DnsEffect.BLOCKED

    @property
    def summary(self) -> str:
        """A one-line summary."""
        effects = self.effects
        text = f"{len(self.dead)} of {pluralize(self.rules, 'rule')} dead"
        text += "; ingress " + effects.ingress.value + ", egress " + effects.egress.value + ", DNS " + effects.dns.value
        if self.dead:
            text += f": {self.dead[0].explanation}"
        return text


def analyse_sample(policy: Policy = SAMPLE) -> SampleAnalysis:
    """Analyse a policy in three federated regions, each with two database pods, a client and a DNS server."""
    world = World(
        engine=Engine.CALICO,
        endpoints=tuple(pod for number, region in enumerate(REGIONS, 1) for pod in _pods(region, number)),
        policies=(policy,),
        namespaces={(region, name): {} for region in REGIONS for name in (region, "kube-system")},
        options=EngineOptions(federation=True),
    )
    return SampleAnalysis(
        rules=sum(len(policy.specs[0].get(direction) or ()) for direction in ("ingress", "egress")),
        dead=find_dead_calico_rules(world),
        effects=summarize_effects(world, policy.cluster),
    )


def _pods(region: str, number: int) -> tuple[Endpoint, ...]:
    def pod(name: str, octet: int, namespace: str, labels: dict[str, str], port: tuple[str, Protocol, int]) -> Endpoint:
        address = IPv4Address(f"10.{number}.0.{octet}")
        return Endpoint(
            name, EndpointKind.POD, address, region, namespace, f"node-{octet}", labels=labels, ports=(port,)
        )

    database = {"app": "cockroachdb", "geography": region}
    grpc = ("grpc", Protocol.TCP, _PORTS[0])
    return (
        pod("cockroachdb-0", 1, region, database, grpc),
        pod("cockroachdb-1", 2, region, database, grpc),
        pod("client", 3, region, {"app": "cockroachdb-client"}, ("http", Protocol.TCP, 80)),
        pod("coredns", 4, "kube-system", dict([DNS_LABEL]), ("dns", Protocol.UDP, 53)),
    )
