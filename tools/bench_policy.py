"""Benchmark dead rule analysis on 2,000 policies and 10,000 pods in three clusters.

The input is generated from a fixed seed. Most policies select one service; a few select many. One rule in eight repeats
a peer or selects no pod, because dead rules are the most expensive to prove.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from random import Random
from typing import Any

from analysis.policy.calico.dead_rules import find_dead_calico_rules
from analysis.policy.dead_rules import find_dead_additive_rules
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

POLICIES, PODS = 2_000, 10_000
_CLUSTERS = ("east", "middle", "west")
_SERVICES = 400
_SEED = 7

Spec = Mapping[str, Any]


@dataclass(frozen=True)
class _EngineSetup:
    """The policy kind, analysis function and spec generator of an engine."""

    kind: PolicyKind
    dead_rules: Callable[[World], tuple[DeadRule, ...]]
    spec: Callable[[Random, int], Spec]


def measure(engine: Engine) -> float:
    """Return the CPU time of the analysis in seconds."""
    model = generate_model(engine)
    started = time.process_time()
    _ENGINES[engine].dead_rules(model)
    return time.process_time() - started


def generate_model(engine: Engine, policies: int = POLICIES, pods: int = PODS) -> World:
    """Generate pods and policies for an engine."""
    random, setup = Random(_SEED), _ENGINES[engine]
    return World(
        engine=engine,
        endpoints=tuple(_pod(random, number) for number in range(pods)),
        policies=tuple(
            Policy(_CLUSTERS[number % 3], setup.kind, f"policy-{number}", (setup.spec(random, number),))
            for number in range(policies)
        ),
        namespaces={(cluster, f"team-{team}"): {"team": str(team)} for cluster in _CLUSTERS for team in range(40)},
        options=EngineOptions(federation=True),
    )


def _pod(random: Random, number: int) -> Endpoint:
    service = random.randrange(_SERVICES)
    return Endpoint(
        f"pod-{number}",
        EndpointKind.POD,
        IPv4Address("10.0.0.0") + number,
        _CLUSTERS[number % 3],
        f"team-{service % 40}",
        f"node-{number % 300}",
        labels={
            "app": f"service-{service}",
            "stage": random.choice(("test", "staging", "production")),
            "version": str(random.randrange(6)),
        },
        ports=(("http", Protocol.TCP, 8080), ("metrics", Protocol.TCP, 9090)),
    )


def _random_rules(random: Random, number: int) -> Iterator[tuple[str, str, list[int]]]:
    """Yield the peer's `app` label, its `stage` label and the ports of each rule."""
    for index in range(4):
        service = f"service-{random.randrange(_SERVICES)}"
        if random.random() < 1 / 8:
            service = random.choice(("service-0", "nonexistent"))
        yield service, random.choice(("test", "staging", "production")), [8080 + number % 5, 9000 + index]


def _calico_spec(random: Random, number: int) -> Spec:
    def rules(peer_field: str) -> list[dict[str, Any]]:
        generated = []
        for service, stage, ports in _random_rules(random, number):
            entities: dict[str, dict[str, Any]] = {"source": {}, "destination": {"ports": ports}}
            entities[peer_field]["selector"] = f'app == "{service}" && stage in {{"{stage}", "production"}}'
            action = "Deny" if random.random() < 1 / 10 else "Allow"
            generated.append(
                {"action": action, "protocol": "TCP"} | {name: entity for name, entity in entities.items() if entity}
            )
        return generated

    selector = (
        f'app == "service-{number % _SERVICES}"' if number % 50 else f'stage == "production" && version != "{number}"'
    )
    return {
        "order": number % 90,
        "selector": selector,
        "types": ["Ingress", "Egress"],
        "ingress": rules("source"),
        "egress": rules("destination"),
    }


def _cilium_spec(random: Random, number: int) -> Spec:
    def rules(peers: str) -> list[dict[str, Any]]:
        return [
            {
                peers: [
                    {
                        "matchLabels": {"app": service},
                        "matchExpressions": [{"key": "stage", "operator": "In", "values": [stage, "production"]}],
                    }
                ],
                "toPorts": [{"ports": [{"port": str(port), "protocol": "TCP"} for port in ports]}],
            }
            for service, stage, ports in _random_rules(random, number)
        ]

    selector = {"app": f"service-{number % _SERVICES}"} if number % 50 else {"stage": "production"}
    denied = {"ingressDeny": rules("fromEndpoints")[:1]} if number % 5 == 0 else {}
    return {
        "endpointSelector": {"matchLabels": selector},
        "ingress": rules("fromEndpoints"),
        "egress": rules("toEndpoints"),
        **denied,
    }


_ENGINES = {
    Engine.CALICO: _EngineSetup(PolicyKind.GLOBAL_NETWORK_POLICY, find_dead_calico_rules, _calico_spec),
    Engine.CILIUM: _EngineSetup(PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY, find_dead_additive_rules, _cilium_spec),
}
