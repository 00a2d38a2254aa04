"""Interpret the settings and releases of policy engines: what they enforce, and what leaves a result uncertain.

A setting's key has the suffix "@SCOPE" if it applies only to some nodes or to a namespace.

The API server stores policy objects whether or not anything enforces them. The sources are libcalico-go's `conversion`
package in Calico 3.29 to 3.32, and Cilium 1.20's manual.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from meshproof.analysis.policy.identity import TOPOLOGY_LABELS, is_identity_label
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Direction,
    Endpoint,
    Engine,
    EngineOptions,
    FieldPath,
    Policy,
    PolicyKind,
    PolicySnapshot,
)

DELEGATED_VERIFICATION = "config.cilium.io/delegate-source-ip-verification"
"""A namespace annotation that lets its pods turn off Cilium's check of their source address."""

CILIUM_SWITCHES = {
    PolicyKind.KUBERNETES_NETWORK_POLICY: "enable-k8s-networkpolicy",
    PolicyKind.CILIUM_NETWORK_POLICY: "enable-cilium-network-policy",
    PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY: "enable-cilium-clusterwide-network-policy",
    PolicyKind.CLUSTER_NETWORK_POLICY: "enable-k8s-cluster-network-policy",
}
"""The setting that turns each kind on. Only the last is off by default."""

NON_DEFAULT_DENY = "enable-non-default-deny-policies"
"""A Cilium setting. If it is false, 1.19.4 ignores `enableDefaultDeny`.

Earlier releases may also isolate a direction without rules.
"""

CILIUM_SETTINGS = (
    *("enable-policy", "policy-audit-mode", "policy-default-local-cluster", "policy-cidr-match-mode"),
    *("allow-localhost", "enable-host-firewall", "enable-sctp", "enable-l7-proxy", "enable-source-ip-verification"),
    *("labels", "label-prefix-file", NON_DEFAULT_DENY, *CILIUM_SWITCHES.values()),
)
FAILSAFE_SETTINGS = {Direction.INGRESS: "failsafeInboundHostPorts", Direction.EGRESS: "failsafeOutboundHostPorts"}
FELIX_SETTINGS = (
    *("defaultEndpointToHostAction", "workloadSourceSpoofing", "bpfEnforceRPF", "chainInsertMode"),
    *("allowIPIPPacketsFromWorkloads", "allowVXLANPacketsFromWorkloads"),
    *FAILSAFE_SETTINGS.values(),
    "bpfEnabled",
)

_SPOOFING = "a pod may use the source address of another"
_BYPASSES = {
    ("workloadSourceSpoofing", "any"): f"with the annotation allowedSourcePrefixes, {_SPOOFING}",
    ("bpfEnforceRPF", "disabled"): _SPOOFING,
    ("allowIPIPPacketsFromWorkloads", "true"): f"inside a tunnel, {_SPOOFING}",
    ("allowVXLANPacketsFromWorkloads", "true"): f"inside a tunnel, {_SPOOFING}",
    ("enable-source-ip-verification", "false"): _SPOOFING,
    (DELEGATED_VERIFICATION, "true"): f"with an annotation, {_SPOOFING}",
}
"""The effect on ingress policy, by key and normalized value."""

_BOOLEANS = {"1": "true", "t": "true", "0": "false", "f": "false"}
_DEFAULTS = {
    "enable-policy": "default",
    "policy-audit-mode": "false",
    "enable-source-ip-verification": "true",
    NON_DEFAULT_DENY: "true",
}
_CIDR_MATCH_MODES = {"nodes", "pods"}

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


def read_options(settings: Mapping[str, str], common: EngineOptions) -> EngineOptions:
    """Return a cluster's policy engine options: the mesh-wide `common` ones, overridden by its CNI's `settings`."""
    values = {key: _normalize(value) for key, value in settings.items()}
    version = _version(settings)
    local_by_default = values.get("policy-default-local-cluster") or str(not version or version >= (1, 19)).lower()
    return replace(
        common,
        default_endpoint_to_host_action=(
            settings.get("defaultEndpointToHostAction") or common.default_endpoint_to_host_action
        ),
        default_local_cluster=local_by_default == "true",
        enforcement_mode=values.get("enable-policy") or common.enforcement_mode,
        allow_localhost=values.get("allow-localhost") or common.allow_localhost,
        cidr_match_mode=",".join(re.findall(r"\w+", values.get("policy-cidr-match-mode", ""))),
        label_filter=settings["labels"] if _is_valid_filter(settings.get("labels")) else "",
        settings=values,
    )


def why_unenforced(snapshot: PolicySnapshot, pod: Endpoint) -> str:
    """Describe the Cilium setting, such as audit mode, that turns off policy enforcement for a pod; "" if none does."""
    options = snapshot.options_of(pod.cluster)
    if options.enforcement_mode == "never":
        return "Cilium runs with enable-policy=never"
    if options.settings.get("policy-audit-mode") == "true":
        return "Cilium runs with policy-audit-mode=true, and only logs what it would deny"
    return "the pod's endpoint has PolicyAuditMode enabled" if pod.audited else ""


def describe_bypasses(snapshot: PolicySnapshot, pod: Endpoint, direction: Direction) -> Iterator[str]:
    """Describe the ways in which traffic of a pod may pass although the rules deny it."""
    for network in pod.other_networks:
        yield f"{pod.namespace}/{pod.name} is attached to the network {network}, to which these policies do not apply"
    for key, value in snapshot.options_of(pod.cluster).settings.items():
        name, _, scope = key.partition("@")
        setting = f"{name}={value}" + (f" in {scope}" if scope else "")
        if (name, value) in _BYPASSES and direction is Direction.INGRESS:
            yield f"{setting}: {_BYPASSES[name, value]}"
        elif (name, value) == ("chainInsertMode", "append"):
            yield f"{setting}: other iptables rules can accept traffic before Calico's"


def describe_unknown_settings(snapshot: PolicySnapshot, pod: Endpoint) -> Iterator[str]:
    """Describe the settings of Cilium that may change the meaning of a pod's rules in a way that is not modelled."""
    if snapshot.engine is not Engine.CILIUM:
        return
    options = snapshot.options_of(pod.cluster)
    settings = options.settings
    unknown = {
        "enable-policy": options.enforcement_mode not in ("default", "always", "never"),
        "policy-cidr-match-mode": set(options.cidr_match_mode.split(",")) - {"", *_CIDR_MATCH_MODES},
        "labels": settings.get("labels") and not options.label_filter,
        "label-prefix-file": settings.get("label-prefix-file"),
        NON_DEFAULT_DENY: settings.get(NON_DEFAULT_DENY) == "false" and _version(settings) < (1, 19),
    }
    yield from (
        f"the setting {key}={settings[key]} is not modelled" for key, is_unknown in unknown.items() if is_unknown
    )
    for key, value in settings.items():
        name, _, scope = key.partition("@")
        if scope and name in CILIUM_SETTINGS and value != settings.get(name, _DEFAULTS.get(name)):
            yield f"{scope} overrides cilium-config with {name}={value}"
    if _version(settings) < (1, 19):
        for policy in (policy for policy in snapshot.policies if policy.cluster == pod.cluster):
            if policy.namespace in ("", pod.namespace) and TOPOLOGY_LABELS in str(policy.specs):
                yield f"{policy.path} uses {TOPOLOGY_LABELS} labels, which only some releases before 1.19 can match"


def _normalize(value: str) -> str:
    """Return a setting in lower case, with one spelling per boolean. Calico and Cilium accept several."""
    text = value.strip().lower()
    return _BOOLEANS.get(text, text)


def _version(settings: Mapping[str, str]) -> tuple[int, ...]:
    """Return Cilium's (major, minor), or () if it is unknown."""
    match = re.match(r"v?(\d+)\.(\d+)", settings.get("version", ""))
    return tuple(map(int, match.groups())) if match else ()


def _is_valid_filter(setting: str | None) -> bool:
    try:
        is_identity_label("", setting or "")
    except re.error:
        return False
    return bool(setting)


def why_ignored(snapshot: PolicySnapshot, policy: Policy) -> str:
    """Return the reason why the CNI of an observed cluster ignores a policy, or ""."""
    if policy.rejection:
        return f"it was rejected: {policy.rejection}"
    if snapshot.engine is Engine.CILIUM:
        if policy.kind not in CILIUM_SWITCHES:
            return NOT_IN_CILIUM
        switch, default = CILIUM_SWITCHES[policy.kind], "false" if policy.kind in TIERED_KINDS else "true"
        enabled = snapshot.options_of(policy.cluster).settings.get(switch) or default
        return "" if enabled == "true" else f"Cilium runs without {switch}"
    if snapshot.engine is Engine.CALICO and policy.kind in TIERED_KINDS - _calico_kinds(snapshot, policy.cluster):
        return (
            f"only Calico {_CALICO_RELEASES[policy.kind]} enforce this kind; the cluster's tiers show another release"
        )
    return ""


def _calico_kinds(snapshot: PolicySnapshot, cluster: str) -> set[PolicyKind]:
    tiers = {tier.name for tier in snapshot.tiers if tier.cluster == cluster}
    kinds = {kind for (kind, _), tier in CALICO_TIERS.items() if tier in tiers}
    # An upgrade to 3.32 leaves the tiers of the former kinds behind.
    return kinds & {PolicyKind.CLUSTER_NETWORK_POLICY} or kinds


def unsupported_by_calico(spec: Mapping[str, Any]) -> Iterator[FieldPath]:
    """Yield the paths of the fields in an Admin or Baseline policy's `spec` that Calico does not implement."""
    for direction in ("ingress", "egress"):
        for number, rule in enumerate(spec.get(direction) or ()):
            for key, field in (("to", "nodes"), ("to", "domainNames"), ("ports", "namedPort")):
                for index, peer in enumerate(rule.get(key) or ()):
                    if field in peer:
                        yield direction, number, key, index, field
