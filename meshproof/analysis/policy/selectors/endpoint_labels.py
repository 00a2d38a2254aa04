"""Compute the labels that Calico selectors match on, including implicit and inherited labels.

Namespace labels get the prefix `pcns.` and service account labels `pcsa.`. To prevent spoofing, Calico drops pod labels
with these prefixes and overwrites its own `projectcalico.org/` labels.
"""

from meshproof.analysis.policy.model import Endpoint, EndpointKind, NetworkSet, PolicySnapshot

NAMESPACE = "projectcalico.org/namespace"
ORCHESTRATOR = "projectcalico.org/orchestrator"
SERVICE_ACCOUNT = "projectcalico.org/serviceaccount"
NAME = "projectcalico.org/name"
NAMESPACE_PREFIX = "pcns."
ACCOUNT_PREFIX = "pcsa."
KUBERNETES = "k8s"

_INHERITED = (NAMESPACE_PREFIX, ACCOUNT_PREFIX)


def is_selectable(endpoint: Endpoint) -> bool:
    """Return whether an endpoint is a workload endpoint. Policy treats a hostNetwork pod as its node."""
    return endpoint.kind is EndpointKind.POD


def pod_labels(pod: Endpoint, snapshot: PolicySnapshot) -> dict[str, str]:
    """Return the explicit, inherited and implicit labels of a pod."""
    labels = _namespace_labels(pod.cluster, pod.namespace, snapshot)
    if pod.service_account:
        account = snapshot.service_accounts.get((pod.cluster, pod.namespace, pod.service_account), {})
        labels |= {f"{ACCOUNT_PREFIX}{key}": value for key, value in account.items()}
        labels[f"{ACCOUNT_PREFIX}{NAME}"] = pod.service_account
    labels |= {key: value for key, value in pod.labels.items() if not key.startswith(_INHERITED)}
    labels |= {NAMESPACE: pod.namespace, ORCHESTRATOR: KUBERNETES}
    if pod.service_account:
        labels[SERVICE_ACCOUNT] = pod.service_account
    return labels


def network_set_labels(network_set: NetworkSet, snapshot: PolicySnapshot) -> dict[str, str]:
    """Return the labels of a network set and its namespace. Network sets have no orchestrator label."""
    if not network_set.namespace:
        return dict(network_set.labels)
    inherited = _namespace_labels(network_set.cluster, network_set.namespace, snapshot)
    return inherited | dict(network_set.labels) | {NAMESPACE: network_set.namespace}


def _namespace_labels(cluster: str, namespace: str, snapshot: PolicySnapshot) -> dict[str, str]:
    labels = snapshot.namespaces.get((cluster, namespace), {})
    return {f"{NAMESPACE_PREFIX}{key}": value for key, value in labels.items()} | {
        f"{NAMESPACE_PREFIX}{NAME}": namespace
    }
