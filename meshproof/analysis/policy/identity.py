"""Compute Cilium-style security identity labels for pods, nodes and external addresses.

A pod has its own labels plus labels for its namespace, service account and cluster. Other endpoints have a reserved
label: host, remote-node or world. Kubernetes NetworkPolicy is evaluated over the same labels, with `NAMESPACE_LABELS`
as the key prefix of a namespaceSelector.

Selectors see only the labels that are part of an identity. The source for these is `pkg/labelsfilter` of Cilium 1.20.
"""

import re
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any

from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, PolicySnapshot
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, Selector, exists, parse_label_selector
from meshproof.model.formatting import grouped

NAMESPACE = "io.kubernetes.pod.namespace"
NAMESPACE_LABELS = "io.cilium.k8s.namespace.labels."
CLUSTER = "io.cilium.k8s.policy.cluster"
SERVICE_ACCOUNT = "io.cilium.k8s.policy.serviceaccount"
RESERVED = "reserved:"
HOST = RESERVED + "host"
REMOTE_NODE = RESERVED + "remote-node"
API_SERVER = RESERVED + "kube-apiserver"
"""Set in addition to the reserved label of a node or an external address."""

WORLD = RESERVED + "world"

SPECIAL_ENTITIES = ("init", "health", "ingress", "unmanaged")
"""Cilium's reserved identities for endpoints inside a cluster that have no pod identity."""

ENTITIES = (
    *("all", "world", "world-ipv4", "world-ipv6", "cluster", "cluster-mesh", "host", "remote-node"),
    *(*SPECIAL_ENTITIES, "kube-apiserver", "none"),
)

_HOST_LABELS = {HOST: ""}
_REMOTE_NODE_LABELS = {REMOTE_NODE: ""}
_WORLD_LABELS = {family: {WORLD: "", f"{WORLD}-ipv{family}": ""} for family in (4, 6)}

TOPOLOGY_LABELS = "topology.kubernetes.io"
"""A label prefix that Cilium omits from identities since 1.19, and in late patch releases of earlier versions."""

_INCLUDED = (
    *("io.kubernetes.pod.namespace", "io.cilium.k8s.namespace.labels", "app.kubernetes.io"),
    *("io.cilium.k8s.policy.cluster", "io.cilium.k8s.policy.serviceaccount"),
)
_EXCLUDED = (
    *("io.kubernetes", "kubernetes.io", "k8s.io", TOPOLOGY_LABELS, "annotation", "etcd_node"),
    *("statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index", "controller-revision-hash"),
    *("batch.kubernetes.io/job-completion-index", "batch.kubernetes.io/controller-uid", "controller-uid"),
    *("pod-template-hash", "pod-template-generation"),
)
_BETA_LABELS = r".*beta\.kubernetes\.io"


class Identities:
    """Computes and caches the identity labels of endpoints."""

    def __init__(self, snapshot: PolicySnapshot) -> None:
        self._snapshot = snapshot
        self._pods: dict[int, tuple[Endpoint, Mapping[str, str]]] = {}

    def peer_labels(self, endpoint: Endpoint, subject: Endpoint, family: int = 4) -> Mapping[str, str]:
        """Return an endpoint's identity labels as the node of `subject` sees it: pod, host, remote-node or world."""
        reserved = _WORLD_LABELS[family]
        if endpoint.kind is EndpointKind.POD and not self.is_external(endpoint, subject):
            return self.pod_labels(endpoint)
        if not self.is_external(endpoint, subject):
            reserved = _HOST_LABELS if same_node(endpoint, subject) else _REMOTE_NODE_LABELS
        return {**reserved, API_SERVER: ""} if API_SERVER in endpoint.labels else reserved

    def is_external(self, endpoint: Endpoint, subject: Endpoint) -> bool:
        """Return whether the node of `subject` knows an endpoint only by its address."""
        unmeshed = self._snapshot.engine is Engine.CILIUM and not self._snapshot.options.meshed
        return endpoint.kind is EndpointKind.EXTERNAL or (unmeshed and endpoint.cluster != subject.cluster)

    def is_visible(self, key: str, cluster: str) -> bool:
        """Return whether policy selectors can match a label key in a cluster. Cilium ignores some keys."""
        snapshot = self._snapshot
        return snapshot.engine is not Engine.CILIUM or is_identity_label(key, snapshot.options_of(cluster).label_filter)

    def pod_labels(self, pod: Endpoint) -> Mapping[str, str]:
        """Return a pod's identity labels: its own, and those for its namespace, service account and cluster."""
        cached = self._pods.get(id(pod))
        if cached is None or cached[0] is not pod:
            cached = self._pods[id(pod)] = (pod, self._labels(pod))
        return cached[1]

    def cluster_name(self, cluster: str) -> str:
        """Return the Cluster Mesh name of a cluster."""
        return self._snapshot.options.cluster_names.get(cluster, cluster)

    def _labels(self, pod: Endpoint) -> Mapping[str, str]:
        namespace = self._snapshot.namespaces.get((pod.cluster, pod.namespace), {})
        labels = {
            **pod.labels,
            **{NAMESPACE_LABELS + key: value for key, value in namespace.items()},
            NAMESPACE: pod.namespace,
            CLUSTER: self.cluster_name(pod.cluster),
            **({SERVICE_ACCOUNT: pod.service_account} if pod.service_account else {}),
        }
        return {key: value for key, value in labels.items() if self.is_visible(key, pod.cluster)}


def same_node(first: Endpoint, second: Endpoint) -> bool:
    """Return whether two endpoints are on the same node."""
    return bool(first.node) and (first.cluster, first.node) == (second.cluster, second.node)


def build_pod_selector(namespaces: Mapping[str, Any] | None, pods: Mapping[str, Any] | None) -> Selector:
    """Combine a namespaceSelector and a podSelector into a selector that matches only pods."""
    return (exists(NAMESPACE), *parse_label_selector(namespaces, NAMESPACE_LABELS), *parse_label_selector(pods))


class PodIndex:
    """An inverted index from labels to pods."""

    def __init__(self, pods: Iterable[Endpoint], identities: Identities) -> None:
        self._pods = [(pod, identities.pod_labels(pod)) for pod in pods if pod.kind is EndpointKind.POD]
        self._by_label = grouped((pair, index) for index, (_, own) in enumerate(self._pods) for pair in own.items())

    def selected(self, selector: Selector) -> Iterable[Endpoint]:
        """Yield the matching pods in input order."""
        required = [requirement for requirement in selector if requirement.operator is LabelOperator.IN]
        by_label: list[list[int]] = [
            [index for value in term.values for index in self._by_label.get((term.key, value), ())] for term in required
        ]
        candidates = min(by_label, key=len) if by_label else range(len(self._pods))
        for index in sorted(candidates):
            pod, labels = self._pods[index]
            if all(requirement.matches(labels) for requirement in selector):
                yield pod


@cache
def is_identity_label(key: str, setting: str) -> bool:
    """Return whether a label key is part of identities, given the agent's `labels` setting.

    Each word of the setting is a regular expression for the start of a key, with an optional source and a "!" if it
    excludes. The longest inclusion must be longer than the shortest exclusion. With any inclusion in the setting,
    unmatched keys are excluded.

    Raises:
        re.error: a word is not a regular expression in Python's syntax.
    """
    words = [word.split(":", 1) if ":" in word else ["", word] for word in setting.split()]
    patterns = [pattern for source, pattern in words if source in ("", "k8s")]
    including = [*map(re.escape, _INCLUDED), *(pattern for pattern in patterns if not pattern.startswith("!"))]
    excluding = [
        *map(re.escape, _EXCLUDED),
        _BETA_LABELS,
        *(pattern[1:] for pattern in patterns if pattern.startswith("!")),
    ]
    included, excluded = (
        [match.end() for pattern in group if (match := re.match(pattern, key))] for group in (including, excluding)
    )
    if not excluded and all(pattern.startswith("!") for _, pattern in words):
        return True
    return max(included, default=0) > min(excluded, default=0)
