"""Check Cilium policy manifests for validation errors and common mistakes."""

from collections.abc import Iterator, Mapping
from typing import Any

from meshproof.analysis.policy.identity import ENTITIES, NAMESPACE
from meshproof.analysis.policy.lint.validators import (
    check_cidr,
    check_enum,
    check_ip_block,
    check_label_selector,
    check_port,
)
from meshproof.analysis.policy.model import FieldIssue, FieldPath

_PROTOCOLS = ("TCP", "UDP", "SCTP", "ICMP", "ICMPV6", "VRRP", "IGMP", "GRE", "IPIP", "IPV6", "ESP", "AH", "ANY")
_MAX_PORTS = 40
_SECTIONS = ("ingress", "ingressDeny", "egress", "egressDeny")
_REMOVED_LAYER_7 = ("kafka", "l7proto", "l7")
_NON_PEER_FIELDS = {"toPorts", "icmps", "authentication"}


def check_policy(document: Mapping[str, Any], *, clusterwide: bool) -> Iterator[FieldIssue]:
    """Validate a CiliumNetworkPolicy or CiliumClusterwideNetworkPolicy object."""
    specs: list[tuple[FieldPath, Any]] = [(("spec",), document["spec"])] if document.get("spec") else []
    specs += [(("specs", index), spec) for index, spec in enumerate(document.get("specs") or ())]
    if not specs:
        yield FieldIssue((), "the policy has neither spec nor specs")
    for path, spec in specs:
        yield from _check_spec(path, spec or {}, clusterwide)
        if not clusterwide and (namespace := (document.get("metadata") or {}).get("namespace")):
            yield from _check_own_namespace((*path, "endpointSelector"), spec.get("endpointSelector") or {}, namespace)


def _check_own_namespace(path: FieldPath, selector: Mapping[str, Any], namespace: str) -> Iterator[FieldIssue]:
    for key, value in (selector.get("matchLabels") or {}).items():
        if str(key).rpartition(":")[2] == NAMESPACE and value != namespace:
            message = f"the policy selects pods in its own namespace {namespace}, not in {value}"
            yield FieldIssue(path, message, f"move the policy to {value}", "selects-other-namespace")


def check_cidr_group(spec: Mapping[str, Any]) -> Iterator[FieldIssue]:
    """Validate the `spec` of a CiliumCIDRGroup."""
    for index, cidr in enumerate(spec.get("externalCIDRs") or ()):
        yield from check_cidr(("spec", "externalCIDRs", index), cidr)


def _check_spec(path: FieldPath, spec: Mapping[str, Any], clusterwide: bool) -> Iterator[FieldIssue]:
    subjects = [key for key in ("endpointSelector", "nodeSelector") if spec.get(key) is not None]
    if len(subjects) != 1:
        yield FieldIssue(path, "exactly one of endpointSelector and nodeSelector is required", "{} selects all pods")
    for key in subjects:
        yield from check_label_selector((*path, key), spec[key], sources=True)
    if "nodeSelector" in subjects and not clusterwide:
        yield FieldIssue((*path, "nodeSelector"), "only a CiliumClusterwideNetworkPolicy may select nodes")
    if not any(spec.get(section) for section in _SECTIONS):
        yield FieldIssue(
            path,
            "a policy without rules has no effect; newer releases reject it",
            "`ingress: [{}]` denies all ingress, `egress: [{}]` all egress",
        )
    for section in _SECTIONS:
        for index, rule in enumerate(spec.get(section) or ()):
            yield from _check_rule((*path, section, index), rule or {}, section, clusterwide)


def _check_rule(path: FieldPath, rule: Mapping[str, Any], section: str, clusterwide: bool) -> Iterator[FieldIssue]:
    peers = [key for key in rule if key not in _NON_PEER_FIELDS and rule[key] is not None]
    if len(peers) > 1:
        yield FieldIssue(path, f"a rule cannot combine {' and '.join(peers)}", "use one rule per peer type")
    if removed := [key for key in peers if key.endswith("Requires")]:
        yield FieldIssue((*path, removed[0]), f"{removed[0]} was removed in Cilium 1.19", "use a deny rule")
    yield from _check_peers(path, rule, clusterwide)
    if rule.get("toPorts") and rule.get("icmps"):
        yield FieldIssue((*path, "icmps"), "a rule cannot combine icmps and toPorts")
    yield from _check_ports((*path, "toPorts"), rule, section)


def _check_peers(path: FieldPath, rule: Mapping[str, Any], clusterwide: bool) -> Iterator[FieldIssue]:
    for key in ("fromEndpoints", "toEndpoints"):
        for index, selector in enumerate(rule.get(key) or ()):
            yield from check_label_selector((*path, key, index), selector, sources=True)
            if clusterwide:
                yield from _check_namespace_scope((*path, key, index), selector)
    for key in ("fromEntities", "toEntities"):
        for index, entity in enumerate(rule.get(key) or ()):
            yield from check_enum((*path, key, index), entity, ENTITIES)
    for key in ("fromCIDR", "toCIDR"):
        for index, cidr in enumerate(rule.get(key) or ()):
            yield from check_cidr((*path, key, index), cidr)
    for key in ("fromCIDRSet", "toCIDRSet"):
        for index, cidr_set in enumerate(rule.get(key) or ()):
            yield from _check_cidr_set((*path, key, index), cidr_set or {})


def _check_cidr_set(path: FieldPath, item: Mapping[str, Any]) -> Iterator[FieldIssue]:
    present = [key for key in ("cidr", "cidrGroupRef", "cidrGroupSelector") if item.get(key) is not None]
    if len(present) != 1:
        yield FieldIssue(path, "exactly one of cidr, cidrGroupRef and cidrGroupSelector is required")
    elif present == ["cidr"]:
        yield from check_ip_block(path, item["cidr"], item.get("except") or ())


def _check_ports(path: FieldPath, rule: Mapping[str, Any], section: str) -> Iterator[FieldIssue]:
    items = rule.get("toPorts") or ()
    for index, port_rule in enumerate(items):
        ports = (port_rule or {}).get("ports") or ()
        if len(ports) > _MAX_PORTS:
            yield FieldIssue((*path, index, "ports"), f"more than {_MAX_PORTS} ports")
        if section.endswith("Deny") and (port_rule or {}).get("rules"):
            yield FieldIssue((*path, index, "rules"), "deny rules do not support L7 rules")
        yield from _check_layer_7((*path, index, "rules"), (port_rule or {}).get("rules") or {})
        for port_index, port in enumerate(ports):
            port_path = (*path, index, "ports", port_index)
            if port.get("protocol") is not None:
                yield from check_enum((*port_path, "protocol"), port["protocol"], _PROTOCOLS)
            yield from check_port((*port_path, "port"), port.get("port", 0), minimum=0)
            first, last = str(port.get("port", "")), str(port.get("endPort") or "")
            if first.isdecimal() and last.isdecimal() and int(last) < int(first):
                yield FieldIssue((*port_path, "endPort"), f"endPort {last} is below port {first}")


def _check_layer_7(path: FieldPath, rules: Mapping[str, Any]) -> Iterator[FieldIssue]:
    for key in (key for key in _REMOVED_LAYER_7 if rules.get(key)):
        message = f"{key} rules were removed in Cilium 1.20, which has only http and dns rules"
        yield FieldIssue((*path, key), message, "remove them before you upgrade", "unsupported")


def _check_namespace_scope(path: FieldPath, selector: Any) -> Iterator[FieldIssue]:
    """Warn about a negated namespace in a clusterwide policy, which also matches non-namespaced identities."""
    expressions = [
        expression
        for expression in (selector or {}).get("matchExpressions") or ()
        if str(expression.get("key", "")).removeprefix("k8s:").removeprefix("any:") == NAMESPACE
    ]
    operators = {expression.get("operator") for expression in expressions}
    if operators and operators <= {"NotIn", "DoesNotExist"}:
        yield FieldIssue(
            path,
            "up to Cilium 1.18 the selector also matches world, host and remote-node, which have no namespace",
            f"add an expression {{key: {expressions[0]['key']}, operator: Exists}}",
            check="matches-non-namespaced",
        )
