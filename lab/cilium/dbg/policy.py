"""Render `cilium-dbg policy get`: the rules that an agent has imported."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from lab.cilium.dbg.formatting import to_json
from lab.cilium.policy.selectors import NAMESPACE_KEY
from lab.cilium.state import AgentState, PolicyEntry

_KINDS = {"cnp": "CiliumNetworkPolicy", "ccnp": "CiliumClusterwideNetworkPolicy", "knp": "NetworkPolicy"}
_PEERS = ("fromEndpoints", "toEndpoints")
_SECTIONS = ("ingress", "ingressDeny", "egress", "egressDeny")


def policies_json(state: AgentState) -> str:
    """Render `policy get -o json`, which embeds the rules as a JSON string."""
    return to_json({"policy": _rules(state).rstrip("\n"), "revision": state.policy_revision})


def policies_text(state: AgentState) -> str:
    """Render `policy get`."""
    return f"{_rules(state)}Revision: {state.policy_revision}\n"


def _rules(state: AgentState) -> str:
    return to_json([rule for entry in state.policies for rule in _policy_rules(entry)])


def _policy_rules(entry: PolicyEntry) -> Iterator[dict[str, Any]]:
    origin = {"derived-from": _KINDS[entry.kind], "name": entry.name, "namespace": entry.namespace, "uid": entry.uid}
    labels = [
        {"key": f"io.cilium.k8s.policy.{key}", "source": "k8s", "value": value}
        for key, value in origin.items()
        if value
    ]
    for spec in entry.specs:
        subject = _with_sources(spec.get("endpointSelector") or spec.get("podSelector") or {})
        if entry.namespace:
            subject["matchLabels"] = subject.get("matchLabels", {}) | {f"k8s:{NAMESPACE_KEY}": entry.namespace}
        sections = {name: [_rule(rule) for rule in spec[name]] for name in _SECTIONS if spec.get(name)}
        yield {"endpointSelector": subject, **sections, "labels": labels}


def _rule(rule: Mapping[str, Any]) -> dict[str, Any]:
    return {
        field: [_with_sources(selector) for selector in value] if field in _PEERS and value else value
        for field, value in rule.items()
    }


def _with_sources(selector: Mapping[str, Any]) -> dict[str, Any]:
    """Prefix each label key of a selector with its source, which defaults to `any`."""
    qualified: dict[str, Any] = {}
    if selector.get("matchLabels"):
        qualified["matchLabels"] = {_source(key): value for key, value in selector["matchLabels"].items()}
    if selector.get("matchExpressions"):
        qualified["matchExpressions"] = [{**row, "key": _source(row["key"])} for row in selector["matchExpressions"]]
    return qualified


def _source(key: str) -> str:
    return key if ":" in key else f"any:{key}"
