"""Keep test pods away from the Services, PodDisruptionBudgets and controllers that would select them by their labels.

Nothing in a pod's own manifest achieves that. A Service with `publishNotReadyAddresses`, as CockroachDB's headless one,
includes pods that are not Ready. A controller reference prevents adoption, but a PodDisruptionBudget that cannot
resolve it allows no disruption at all. So a pod is not created where anything would select it. Its own namespace is all
that counts: global (Cilium) and federated (Calico) Services get their backends from a Service in that namespace.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from meshproof.analysis.policy.selectors.label_selector import Selector, matches, parse_label_selector
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.kube.labels import OWNED
from meshproof.probes.runtime.permissions import POD_SELECTING


@dataclass(frozen=True)
class PodSelectors:
    """The pod selectors of the user's objects in one namespace, by "resource/name"."""

    region: str
    namespace: str
    selectors: Mapping[str, Selector]

    def refuse(self, labels: Mapping[str, str]) -> None:
        """Raise ProbeError if a Service, controller or disruption budget would select a pod with these labels."""
        if selecting := [name for name, selector in self.selectors.items() if matches(selector, labels)]:
            label_text = ",".join(f"{key}={value}" for key, value in labels.items() if not key.startswith("meshproof/"))
            raise ProbeError(
                f"{self.region}: {', '.join(selecting)} in namespace {self.namespace} would select a test pod with the "
                f"labels {{{label_text}}}; set probes.namespace and policy.namespace to a namespace of their own, "
                "and give the role client a label that only policies select"
            )


def pod_selectors(cluster: Cluster, namespace: str) -> PodSelectors:
    """List the pod selectors in a namespace. Raises ApiError, also on 403: an unread selector might match."""

    def list_objects(kind: tuple[str, str]) -> list[KubeObject]:
        group, resource = kind
        with suppress_status(HTTPStatus.NOT_FOUND):
            return cluster.items(f"{f'/apis/{group}' if group else '/api'}/v1/namespaces/{namespace}/{resource}")
        return []

    selectors = {}
    for (group, resource), objects in map_concurrently(list_objects, POD_SELECTING):
        for item in objects:
            selector = item["spec"].get("selector")
            if not group:  # core kinds have a plain map, which selects nothing when it is empty
                selector = {"matchLabels": selector} if selector else None
            if selector is not None and OWNED not in (item["metadata"].get("labels") or {}):
                selectors[f"{resource}/{item['metadata']['name']}"] = parse_label_selector(selector)
    return PodSelectors(cluster.region, namespace, selectors)
