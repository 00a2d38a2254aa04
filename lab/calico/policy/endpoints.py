"""Convert pods to Calico workload endpoints: IP, named ports, and labels including inherited ones."""

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Network

from meshproof.lab.calico.policy.compiler import Selectable
from meshproof.lab.calico.policy.objects import (
    ACCOUNT_LABEL,
    ACCOUNT_PREFIX,
    NAME_LABEL,
    NAMESPACE_LABEL,
    NAMESPACE_PREFIX,
    ORCHESTRATOR_LABEL,
)
from meshproof.lab.kube.objects import KubeObject

Labels = Mapping[str, str]
_FINISHED = ("Succeeded", "Failed")


def pod_endpoints(
    pods: Iterable[KubeObject], namespaces: Iterable[KubeObject], accounts: Iterable[KubeObject]
) -> Iterator[tuple[KubeObject, Selectable]]:
    """Yield (pod, endpoint) for each pod that is a workload endpoint."""
    by_namespace = {obj["metadata"]["name"]: inherited_labels(NAMESPACE_PREFIX, obj) for obj in namespaces}
    by_account = {
        (obj["metadata"]["namespace"], obj["metadata"]["name"]): inherited_labels(ACCOUNT_PREFIX, obj)
        for obj in accounts
    }
    for pod in pods:
        if not is_endpoint(pod):
            continue
        namespace, account = pod["metadata"]["namespace"], pod["spec"].get("serviceAccountName", "")
        endpoint = Selectable(
            nets=(IPv4Network(pod["status"]["podIP"]),),
            labels={
                **by_namespace.get(namespace, {}),
                **by_account.get((namespace, account), {}),
                **_pod_labels(pod, namespace, account),
            },
            ports=tuple(_named_ports(pod)),
        )
        yield pod, endpoint


def is_endpoint(pod: KubeObject) -> bool:
    """Return whether policy applies to a pod: it is scheduled, has an IP on the pod network and has not terminated."""
    status = pod.get("status") or {}
    return (
        not pod["spec"].get("hostNetwork")
        and bool(pod["spec"].get("nodeName"))
        and bool(status.get("podIP"))
        and status.get("phase") not in _FINISHED
    )


def policy_fields(pod: KubeObject) -> object:
    """Return the mutable pod fields that affect policy, for change detection."""
    address = pod["status"].get("podIP") if is_endpoint(pod) else None
    return address, pod["metadata"].get("labels"), pod["spec"].get("nodeName")


def inherited_labels(prefix: str, owner: KubeObject) -> dict[str, str]:
    """Return the prefixed labels, including the name label, that pods inherit from a Namespace or ServiceAccount."""
    labels = {**(owner["metadata"].get("labels") or {}), NAME_LABEL: owner["metadata"]["name"]}
    return {prefix + key: value for key, value in labels.items()}


def _pod_labels(pod: KubeObject, namespace: str, account: str) -> dict[str, str]:
    # A pod must not be able to forge inherited labels.
    labels = pod["metadata"].get("labels") or {}
    explicit = {key: value for key, value in labels.items() if not key.startswith((NAMESPACE_PREFIX, ACCOUNT_PREFIX))}
    implied = {NAMESPACE_LABEL: namespace, ORCHESTRATOR_LABEL: "k8s", **({ACCOUNT_LABEL: account} if account else {})}
    return {**explicit, **implied}


def _named_ports(pod: KubeObject) -> Iterator[tuple[str, str, int]]:
    for container in pod["spec"].get("containers") or ():
        for port in container.get("ports") or ():
            if port.get("name"):
                yield port["name"], port.get("protocol", "TCP").lower(), int(port["containerPort"])
