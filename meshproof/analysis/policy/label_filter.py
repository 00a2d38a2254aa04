"""Decide which labels Cilium puts into a security identity. Selectors cannot see the others.

The source is `pkg/labelsfilter` of Cilium 1.20.
"""

import re
from functools import cache

TOPOLOGY_LABELS = "topology.kubernetes.io"
"""A prefix that is excluded from 1.19, and in late patch releases of earlier versions."""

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
    including = [*map(re.escape, _INCLUDED), *(each for each in patterns if not each.startswith("!"))]
    excluding = [*map(re.escape, _EXCLUDED), _BETA_LABELS, *(each[1:] for each in patterns if each.startswith("!"))]
    included, excluded = (
        [match.end() for pattern in group if (match := re.match(pattern, key))] for group in (including, excluding)
    )
    if not excluded and all(pattern.startswith("!") for _, pattern in words):
        return True
    return max(included, default=0) > min(excluded, default=0)
