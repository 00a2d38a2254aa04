"""Convert a Kubernetes NetworkPolicy to an allow-only Calico policy with order 1000 in the default tier.

Isolation comes from the end-of-tier drop, so a later Calico policy can still allow what the NetworkPolicy does not.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from meshproof.lab.calico.policy.objects import (
    DEFAULT_TIER,
    NAMESPACE_LABEL,
    NAMESPACE_PREFIX,
    ORCHESTRATOR_LABEL,
    FelixEntityRule,
    FelixPolicy,
    FelixRule,
    PortSpec,
    RuleAction,
    all_of,
    in_namespace,
    parse_nets,
    protocol_name,
)
from meshproof.lab.calico.resources import wrap_parse_errors
from meshproof.lab.calico.selector import Predicate
from meshproof.lab.kube.objects import KubeObject, Resource

NETWORK_POLICIES = Resource("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy")
_ORDER = 1000.0


def read_network_policy(obj: KubeObject) -> FelixPolicy:
    """Parse a Kubernetes NetworkPolicy. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec, metadata = obj.get("spec") or {}, obj["metadata"]
        namespace, name = metadata["namespace"], metadata["name"]
        types = spec.get("policyTypes") or ["Ingress", *(["Egress"] if spec.get("egress") else [])]
        selects = all_of(in_namespace(namespace), _pod_selector(spec.get("podSelector") or {}))
        assert selects is not None
        return FelixPolicy(
            path=f"knp/{namespace}/{name}",
            tier=DEFAULT_TIER,
            sort_key=(_ORDER, f"knp.default.{name}"),
            selects=selects,
            ingress=tuple(_rules(spec.get("ingress"), "from", namespace)) if "Ingress" in types else None,
            egress=tuple(_rules(spec.get("egress"), "to", namespace)) if "Egress" in types else None,
        )


def _rules(rules: Iterable[Mapping[str, Any]] | None, peer_field: str, namespace: str) -> Iterator[FelixRule]:
    for rule in rules or ():
        for peer in rule.get(peer_field) or [None]:
            for protocol, ports in _ports(rule.get("ports")):
                entity = _peer(peer, namespace) if peer else FelixEntityRule()
                if peer_field == "from":
                    yield FelixRule(
                        RuleAction.ALLOW, source=entity, target=FelixEntityRule(ports=ports), protocol=protocol
                    )
                else:
                    target = FelixEntityRule(entity.selector, None, entity.nets, entity.not_nets, ports)
                    yield FelixRule(RuleAction.ALLOW, target=target, protocol=protocol)


def _ports(ports: Iterable[Mapping[str, Any]] | None) -> Iterator[tuple[str | None, tuple[PortSpec, ...] | None]]:
    """Yield (protocol, ports) for each protocol in the list. None matches any."""
    if not ports:
        yield None, None
        return
    by_protocol: dict[str | None, list[PortSpec] | None] = {}
    for entry in ports:
        protocol, port = protocol_name(entry.get("protocol") or "TCP"), entry.get("port")
        collected = by_protocol.setdefault(protocol, [])
        if port is None:
            by_protocol[protocol] = None
        elif collected is not None:
            collected.append(port if isinstance(port, str) else (port, entry.get("endPort") or port))
    for protocol, ranges in by_protocol.items():
        yield protocol, None if ranges is None else tuple(ranges)


def _peer(peer: Mapping[str, Any], namespace: str) -> FelixEntityRule:
    block, namespaces = peer.get("ipBlock"), peer.get("namespaceSelector")
    if block:
        return FelixEntityRule(
            nets=parse_nets([block["cidr"]]), not_nets=parse_nets(block.get("except")) or frozenset()
        )
    scope = in_namespace(namespace) if namespaces is None else _namespace_selector(namespaces)
    pods = peer.get("podSelector")
    return FelixEntityRule(selector=all_of(scope, _pod_selector(pods) if pods is not None else _is_pod))


def _is_pod(labels: Mapping[str, str]) -> bool:
    return labels.get(ORCHESTRATOR_LABEL) == "k8s"


def _pod_selector(selector: Mapping[str, Any]) -> Predicate:
    predicate = all_of(_is_pod, *_terms(selector, ""))
    assert predicate is not None
    return predicate


def _namespace_selector(selector: Mapping[str, Any]) -> Predicate:
    return all_of(*_terms(selector, NAMESPACE_PREFIX)) or (lambda labels: NAMESPACE_LABEL in labels)


def _terms(selector: Mapping[str, Any], prefix: str) -> Iterator[Predicate]:
    for key, value in (selector.get("matchLabels") or {}).items():
        yield _term(prefix + key, "In", [value])
    for expression in selector.get("matchExpressions") or ():
        yield _term(prefix + expression["key"], expression["operator"], expression.get("values") or [])


def _term(key: str, operator: str, values: list[str]) -> Predicate:
    match operator:
        case "In":
            return lambda labels: labels.get(key) in values
        case "NotIn":
            return lambda labels: labels.get(key) not in values
        case "Exists":
            return lambda labels: key in labels
        case "DoesNotExist":
            return lambda labels: key not in labels
    raise ValueError(f"unknown label selector operator {operator!r}")
