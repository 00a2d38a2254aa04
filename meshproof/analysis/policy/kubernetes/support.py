"""Determine which policy kinds, and which fields of policy.networking.k8s.io, a CNI enforces.

The API server stores the objects whether or not anything enforces them. The sources are
libcalico-go's `conversion` package in Calico 3.29 to 3.32, and Cilium 1.20's manual.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from meshproof.analysis.policy.field_path import FieldPath
from meshproof.analysis.policy.model import TIERED_KINDS, Engine, Policy, PolicyKind, World
from meshproof.analysis.policy.settings import CILIUM_SWITCHES

CALICO_TIERS = {
    (PolicyKind.ADMIN_NETWORK_POLICY, "Admin"): "adminnetworkpolicy",
    (PolicyKind.BASELINE_ADMIN_NETWORK_POLICY, "Baseline"): "baselineadminnetworkpolicy",
    (PolicyKind.CLUSTER_NETWORK_POLICY, "Admin"): "kube-admin",
    (PolicyKind.CLUSTER_NETWORK_POLICY, "Baseline"): "kube-baseline",
}
"""The tier that Calico creates for each kind and API tier that it enforces."""

NOT_IN_CILIUM = "Cilium enforces neither AdminNetworkPolicy nor BaselineAdminNetworkPolicy"

_CALICO_RELEASES = {
    PolicyKind.ADMIN_NETWORK_POLICY: "3.29 to 3.31",
    PolicyKind.BASELINE_ADMIN_NETWORK_POLICY: "3.30 and 3.31",
    PolicyKind.CLUSTER_NETWORK_POLICY: "3.32 and later",
}


def why_ignored(world: World, policy: Policy) -> str:
    """Return the reason why the CNI of an observed cluster ignores a policy, or ""."""
    if policy.rejection:
        return f"it was rejected: {policy.rejection}"
    if world.engine is Engine.CILIUM:
        if policy.kind not in CILIUM_SWITCHES:
            return NOT_IN_CILIUM
        switch, default = CILIUM_SWITCHES[policy.kind], "false" if policy.kind in TIERED_KINDS else "true"
        enabled = world.options_of(policy.cluster).settings.get(switch) or default
        return "" if enabled == "true" else f"Cilium runs without {switch}"
    if world.engine is Engine.CALICO and policy.kind in TIERED_KINDS - _calico_kinds(world, policy.cluster):
        return (
            f"only Calico {_CALICO_RELEASES[policy.kind]} enforce this kind; the cluster's tiers show another release"
        )
    return ""


def _calico_kinds(world: World, cluster: str) -> set[PolicyKind]:
    tiers = {each.name for each in world.tiers if each.cluster == cluster}
    kinds = {kind for (kind, _), tier in CALICO_TIERS.items() if tier in tiers}
    # An upgrade to 3.32 leaves the tiers of the former kinds behind.
    return kinds & {PolicyKind.CLUSTER_NETWORK_POLICY} or kinds


def unsupported_by_calico(spec: Mapping[str, Any]) -> Iterator[FieldPath]:
    """Yield the paths, relative to `spec`, of the fields that Calico does not implement."""
    for direction in ("ingress", "egress"):
        for number, rule in enumerate(spec.get(direction) or ()):
            for key, field in (("to", "nodes"), ("to", "domainNames"), ("ports", "namedPort")):
                for index, item in enumerate(rule.get(key) or ()):
                    if field in item:
                        yield direction, number, key, index, field
