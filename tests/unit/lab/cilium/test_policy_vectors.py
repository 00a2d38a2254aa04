"""Test the lab's independent Cilium policy compiler against the checks' test vectors."""

from collections.abc import Iterator
from functools import cache
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

import pytest
import yaml

from meshproof.lab.cilium.policy.compiler import EnforcedEndpoint, EnforcementSettings, PolicyIpcache, translate
from meshproof.lab.cilium.policy.model import PolicySemantics, RuleDirection
from meshproof.lab.cilium.policy.parser import read_network_policy, read_policy
from meshproof.lab.policy.table import FilterAction, FilterChain, PacketMatch

VECTORS = Path(__file__).parents[2] / "analysis" / "policy" / "vectors.yaml"
SUPPORTED_KINDS = {"cilium", "ccnp", "knp"}
UNSUPPORTED_FIELDS = {"toServices", "nodeSelector", "toFQDNs", "fromNodes", "toNodes"}
HOST_TRAFFIC = {"localhost", "node-to-local-pod"}
"""Traffic from a node to its own pods bypasses the policy hooks."""

IP_BLOCK_MATCHES_PODS = {"K8S-26b"}
"""Kubernetes lets the plugin decide whether an ipBlock matches pods. In Cilium it does not."""


@cache
def document() -> dict[str, Any]:
    return yaml.load(VECTORS.read_text(), Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))


def vectors() -> Iterator[Any]:
    for group in document()["flow_groups"]:
        policies = [document()["library"][entry] if isinstance(entry, str) else entry for entry in group["policies"]]
        if group["engine"] == "calico" or not {policy["kind"] for policy in policies} <= SUPPORTED_KINDS:
            continue
        if any(field in repr(policies) for field in UNSUPPORTED_FIELDS):
            continue
        for flow in group["flows"]:
            deciders = {flow["egress"], flow["ingress"]}
            if not flow["sure"] or flow["id"] in IP_BLOCK_MATCHES_PODS or deciders & HOST_TRAFFIC:
                continue
            if not _is_local_host_flow(flow, group["engine"]):
                yield pytest.param(group, policies, flow, id=flow["id"])


def _is_local_host_flow(flow: dict[str, Any], engine: str) -> bool:
    """Detect a Kubernetes vector between a pod and its node, where the specification defers to the plugin."""
    ends = [endpoint(flow[side]) for side in ("src", "dst")]
    nodes = {end["node"] for end in ends if "node" in end}
    return engine == "kubernetes" and len(nodes) == 1 and any(end["type"] != "pod" for end in ends)


def endpoint_allows(group, policies, subject, peer, direction, flow) -> bool:
    if subject["type"] != "pod":
        return True
    options, cluster = group.get("options", {}), subject["cluster"]
    local = group["engine"] == "kubernetes" or options.get("policyDefaultLocalCluster", True)
    semantics = PolicySemantics(cluster, (1, 19), local)
    config = {
        "enable-policy": options.get("policyEnforcementMode", "default"),
        "policy-cidr-match-mode": options.get("policyCIDRMatchMode", ""),
    }
    specs = [
        spec for policy in policies if cluster in policy.get("clusters", ["a"]) for spec in specs_of(policy, semantics)
    ]
    ports = {
        (name, text.split("/")[0].lower()): int(text.split("/")[1]) for name, text in subject.get("ports", {}).items()
    }
    pod = EnforcedEndpoint(IPv4Address(subject["ip"]), labels_of(subject), "lxc1", ports)
    rules = translate([pod], specs, build_ipcache(cluster), EnforcementSettings.from_settings(cluster, config))
    chain = getattr(rules[0], direction.value) if rules else None
    return chain is None or chain_allows(chain, IPv4Address(peer["ip"]), flow)


def specs_of(policy, semantics):
    meta = {"name": policy["name"]} | ({"namespace": policy["ns"]} if "ns" in policy else {})
    obj = {"metadata": meta} | {key: policy[key] for key in ("spec", "specs") if key in policy}
    return [read_network_policy(obj, semantics)] if policy["kind"] == "knp" else read_policy(obj, semantics)


def chain_allows(chain: FilterChain, peer: IPv4Address, flow: dict[str, Any]) -> bool:
    for rule in chain.rules:
        if matches(rule.match, peer, flow):
            return rule.action is FilterAction.ACCEPT
    return chain.default_action is FilterAction.ACCEPT


def matches(match: PacketMatch, peer: IPv4Address, flow: dict[str, Any]) -> bool:
    def within(networks: frozenset[IPv4Network]) -> bool:
        return any(peer in network for network in networks)

    if (match.peers is not None and not within(match.peers)) or within(match.not_peers):
        return False
    if match.protocol is not None and match.protocol != flow["proto"].lower():
        return False
    if match.icmp_type is not None and match.icmp_type != flow.get("icmp_type", 8):
        return False
    return match.ports is None or any(first <= flow["port"] <= last for first, last in match.ports)


def endpoint(name: str) -> dict[str, Any]:
    return next(entry for entry in document()["fixture"]["endpoints"] if entry["name"] == name)


def labels_of(entry: dict[str, Any], local_node: str = "") -> tuple[str, ...]:
    if entry["type"] != "pod":
        return ("reserved:host",) if entry["node"] == local_node else ("reserved:remote-node",)
    cluster, namespace = entry["cluster"], entry["ns"]
    labels = [f"k8s:{key}={value}" for key, value in entry["labels"].items()]
    inherited = document()["fixture"]["namespaces"].get(f"{cluster}/{namespace}", {})
    labels += [f"k8s:io.cilium.k8s.namespace.labels.{key}={value}" for key, value in inherited.items()]
    labels += [f"k8s:io.cilium.k8s.policy.cluster={cluster}", f"k8s:io.kubernetes.pod.namespace={namespace}"]
    return tuple(sorted((*labels, f"k8s:io.cilium.k8s.policy.serviceaccount={entry['sa']}")))


def build_ipcache(cluster: str) -> PolicyIpcache:
    endpoints = document()["fixture"]["endpoints"]
    managed = [entry for entry in endpoints if entry["type"] in ("pod", "node")]
    ports = {
        IPv4Address(entry["ip"]): {
            (name, text.split("/")[0].lower()): int(text.split("/")[1]) for name, text in entry["ports"].items()
        }
        for entry in endpoints
        if "ports" in entry and entry["cluster"] == cluster
    }
    return PolicyIpcache({IPv4Address(entry["ip"]): labels_of(entry, f"{cluster}-n1") for entry in managed}, ports)


@pytest.mark.parametrize(("group", "policies", "flow"), list(vectors()))
def test_flow_verdict_matches_vector(group, policies, flow):
    source, target = endpoint(flow["src"]), endpoint(flow["dst"])
    egress_allowed = endpoint_allows(group, policies, source, target, RuleDirection.EGRESS, flow)
    ingress_allowed = endpoint_allows(group, policies, target, source, RuleDirection.INGRESS, flow)
    assert (egress_allowed and ingress_allowed) is (flow["verdict"] == "allow")
