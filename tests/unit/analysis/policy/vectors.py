"""Load the test vectors in `vectors.yaml`. Vectors with `sure: false` are skipped because their sources disagree."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import yaml

from meshproof.analysis.policy.model import (
    Endpoint,
    EndpointKind,
    Engine,
    EngineOptions,
    Flow,
    HostEndpoint,
    NetworkSet,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Service,
    Tier,
)

_DEFAULT_CLUSTERS = ("a",)


@dataclass(frozen=True)
class FlowVector:
    """A flow with its expected verdict and its expected egress and ingress deciders."""

    id: str
    world: PolicySnapshot
    flow: Flow
    allowed: bool
    egress: str
    ingress: str
    layer_7: bool


@dataclass(frozen=True)
class RawVector:
    """A dead rule or policy set vector with its unparsed fields."""

    id: str
    world: PolicySnapshot
    fields: Mapping[str, Any]


@cache
def load_vectors() -> dict[str, Any]:
    text = Path(__file__).with_name("vectors.yaml").read_text(encoding="utf-8")
    loaded: dict[str, Any] = yaml.load(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    return loaded


def flow_vectors(engine: Engine) -> Iterator[FlowVector]:
    for group in load_vectors()["flow_groups"]:
        if group["engine"] != engine.value:
            continue
        world = build_vector_world(group)
        by_name = {endpoint.name: endpoint for endpoint in world.endpoints}
        for flow in group["flows"]:
            if flow["sure"]:
                allowed = flow["verdict"] == "allow"
                yield FlowVector(
                    id=flow["id"],
                    world=world,
                    flow=Flow(
                        by_name[flow["src"]],
                        by_name[flow["dst"]],
                        Protocol(flow["proto"]),
                        flow.get("port", 0),
                        icmp_type=flow.get("icmp_type", 8),
                        icmp_code=flow.get("icmp_code", 0),
                    ),
                    allowed=allowed,
                    egress=flow["egress"],
                    ingress=flow["ingress"],
                    layer_7=bool(group.get("l7")) and allowed,
                )


def dead_rule_vectors(engine: Engine) -> Iterator[RawVector]:
    """Yield vectors whose `expect` has `selected` (endpoints), `dead` (rule, reason, by) and optionally `effect`."""
    return _raw("dead_rule_vectors", engine)


def set_vectors(engine: Engine) -> Iterator[RawVector]:
    """Yield vectors whose `expect` has `exact_between_regions`, `open` and three allow or deny verdicts."""
    return _raw("set_vectors", engine)


def selector_vectors() -> list[dict[str, Any]]:
    return [vector for vector in load_vectors()["selector_vectors"] if vector["sure"]]


def relation_vectors() -> list[dict[str, Any]]:
    return [vector for vector in load_vectors()["relation_vectors"] if vector["sure"]]


def library_policy(name: str) -> Policy:
    """Return a policy from the `library` section, in its first cluster."""
    return next(_policies(name))


def _raw(section: str, engine: Engine) -> Iterator[RawVector]:
    for vector in load_vectors()[section]:
        if vector["engine"] == engine.value and vector["sure"]:
            yield RawVector(vector["id"], build_vector_world(vector), vector)


def build_vector_world(group: Mapping[str, Any]) -> PolicySnapshot:
    """Combine the `fixture` section with the policies and options of a vector or group."""
    fixture = load_vectors()["fixture"]
    options: Mapping[str, Any] = group.get("options", {})
    endpoints = tuple(_endpoint(endpoint) for endpoint in fixture["endpoints"])
    clusters = {endpoint.node: endpoint.cluster for endpoint in endpoints if endpoint.node}
    return PolicySnapshot(
        engine=Engine(group["engine"]),
        endpoints=endpoints,
        policies=tuple(policy for entry in group["policies"] for policy in _policies(entry)),
        namespaces={tuple(key.split("/")): labels for key, labels in fixture["namespaces"].items()},
        service_accounts={
            (endpoint.cluster, endpoint.namespace, endpoint.service_account): {}
            for endpoint in endpoints
            if endpoint.service_account
        },
        network_sets=tuple(
            NetworkSet(cluster, spec["name"], tuple(spec["nets"]), spec["labels"], spec.get("ns", ""))
            for spec in options.get("networkSets", ())
            for cluster in spec.get("clusters", _DEFAULT_CLUSTERS)
        ),
        tiers=tuple(
            Tier(cluster, tier["name"], tier.get("order"), tier.get("defaultAction", "Deny"))
            for tier in options.get("tiers", ())
            for cluster in tier.get("clusters", _DEFAULT_CLUSTERS)
        ),
        host_endpoints=tuple(
            HostEndpoint(
                cluster=clusters[spec["node"]],
                name=spec["name"],
                node=spec["node"],
                interface=spec.get("interfaceName", ""),
                addresses=tuple(map(IPv4Address, spec.get("expectedIPs", ()))),
                labels=spec.get("labels", {}),
                profiles=tuple(spec.get("profiles", ())),
            )
            for spec in options.get("hostEndpoints", ())
        ),
        services=(*_backed_services(options), *_selecting_services(options)),
        options=EngineOptions(
            federation=options.get("federation", False),
            default_endpoint_to_host_action=options.get("defaultEndpointToHostAction", "Drop"),
            default_local_cluster=options.get("policyDefaultLocalCluster", True),
            enforcement_mode=options.get("policyEnforcementMode", "default"),
            allow_localhost=options.get("allowLocalhost", "auto"),
            cidr_match_mode=options.get("policyCIDRMatchMode", ""),
            pod_cidrs=tuple(options.get("pod_cidrs", ())),
        ),
    )


def _endpoint(fields: Mapping[str, Any]) -> Endpoint:
    return Endpoint(
        name=fields["name"],
        kind=EndpointKind(fields["type"]),
        address=IPv4Address(fields["ip"]),
        cluster=fields.get("cluster", ""),
        namespace=fields.get("ns", ""),
        node=fields.get("node", ""),
        service_account=fields.get("sa", ""),
        labels=fields.get("labels", {}),
        ports=tuple((name, *_port(text)) for name, text in fields.get("ports", {}).items()),
    )


def _policies(entry: str | Mapping[str, Any]) -> Iterator[Policy]:
    fields: Mapping[str, Any] = load_vectors()["library"][entry] if isinstance(entry, str) else entry
    specs = fields.get("specs") or [fields["spec"]]
    for cluster in fields.get("clusters", _DEFAULT_CLUSTERS):
        yield Policy(cluster, PolicyKind(fields["kind"]), fields["name"], tuple(specs), fields.get("ns", ""))


def _backed_services(options: Mapping[str, Any]) -> Iterator[Service]:
    for key, backends in options.get("services", {}).items():
        namespace, name = key.split("/")
        addresses = (backend.replace("/", ":").split(":") for backend in backends)
        yield Service(
            cluster=_DEFAULT_CLUSTERS[0],
            namespace=namespace,
            name=name,
            backends=tuple((IPv4Address(address), Protocol(proto), int(port)) for address, port, proto in addresses),
        )


def _selecting_services(options: Mapping[str, Any]) -> Iterator[Service]:
    for key, fields in options.get("cilium_services", {}).items():
        namespace, name = key.split("/")
        yield Service(
            _DEFAULT_CLUSTERS[0], namespace, name, labels=fields.get("labels", {}), selector=fields.get("selector")
        )


def _port(text: str) -> tuple[Protocol, int]:
    protocol, number = text.split("/")
    return Protocol(protocol), int(number)
