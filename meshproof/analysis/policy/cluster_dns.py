"""Identify the pods of cluster DNS in the policy model."""

from collections.abc import Mapping

from meshproof.analysis.policy.model import Endpoint, PolicySnapshot

DNS_PORT = 53
DNS_LABEL = ("k8s-app", "kube-dns")
_CACHE_KEYS = ("k8s-app", "app", "app.kubernetes.io/name")
_CACHE_NAMES = ("node-local-dns", "nodelocaldns")


def dns_labels(snapshot: PolicySnapshot, cluster: str, namespace: str) -> Mapping[str, str]:
    """Return the labels of a cluster's DNS pods: k8s-app=kube-dns or, if no pod has it, their Service's selector.

    Policies conventionally select by `k8s-app` alone, so that label suffices if the Service uses it.
    """
    key, value = DNS_LABEL
    if not any(pod.cluster == cluster and pod.labels.get(key) == value for pod in snapshot.endpoints):
        for service in (
            candidate
            for candidate in snapshot.services
            if (candidate.cluster, candidate.namespace) == (cluster, namespace)
        ):
            marked = service.name == value or "kubernetes.io/cluster-service" in service.labels
            if marked and service.selector and any(port == DNS_PORT for *_, port in service.backends):
                return {key: service.selector[key]} if key in service.selector else service.selector
    return {key: value}


def dns_caches(snapshot: PolicySnapshot, cluster: str, namespace: str) -> dict[tuple[str, str], Endpoint]:
    """Return the NodeLocal DNSCache pods in the DNS Service's `namespace`, one per identifying (label key, value)."""
    pods = (pod for pod in snapshot.endpoints if (pod.cluster, pod.namespace) == (cluster, namespace))
    return {(key, pod.labels[key]): pod for pod in pods for key in _CACHE_KEYS if pod.labels.get(key) in _CACHE_NAMES}


def dns_pods(snapshot: PolicySnapshot, namespace: str) -> dict[str, Endpoint]:
    """Return one DNS pod per cluster, given the namespace of the DNS Service."""
    labels = {name: dns_labels(snapshot, name, namespace) for name in {pod.cluster for pod in snapshot.endpoints}}
    return {pod.cluster: pod for pod in snapshot.endpoints if labels[pod.cluster].items() <= pod.labels.items()}
