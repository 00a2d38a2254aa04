"""Apply the `probes` section to the pods that meshproof creates, and explain why a cluster refuses one."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import AdmissionError, ApiError
from meshproof.model.fleet import PodSettings

# A service mesh proxy accepts every connection itself, which hides denials, and keeps a Job from finishing.
NO_SIDECAR_LABELS = {
    "sidecar.istio.io/inject": "false",
    "istio.io/dataplane-mode": "none",
    "kuma.io/sidecar-injection": "disabled",
}
NO_SIDECAR_ANNOTATIONS = {"linkerd.io/inject": "disabled", "consul.hashicorp.com/connect-inject": "false"}

PROBE_RESOURCES = {"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"memory": "256Mi"}}
"""The default of `probes.resources`. It has no CPU limit: throttling would be measured as network latency."""

# Cluster Autoscaler keeps the node of a pod whose kind of controller it does not know.
SAFE_TO_EVICT = {"cluster-autoscaler.kubernetes.io/safe-to-evict": "true"}

# The first match applies. Webhooks and admission policies come first, because the rest of their message is free text.
_REMEDIES = {
    r"failed calling webhook": "check why that webhook fails, and whether it should cover this namespace",
    r"AdmissionPolicy 'meshproof-": "run `meshproof rbac FILE --apply` again, and exempt it from mutating webhooks",
    r"admission webhook|AdmissionPolicy": (
        "set what the policy requires (probes.labels, probes.image, probes.resources, probes.priority_class, "
        "probes.host_network), or exempt the namespace from it"
    ),
    r"violates PodSecurity": "label the namespace pod-security.kubernetes.io/enforce=privileged, or {unprivileged}",
    r"security context constraint": "let the verifier use an SCC that admits the pod, or {unprivileged}",
    r"no PriorityClass|insufficient quota to match": "set probes.priority_class to a class that the namespace may use",
    r"failed quota": "set probes.resources with every request and limit that the ResourceQuota requires",
    r"exceeded quota: meshproof-": "wait for other runs, or correct regions[].node_count and rerun `meshproof rbac`",
    r"exceeded quota": "raise the ResourceQuota, or reduce probes.resources or probes.per_node",
    r"(usage|ratio) per (Container|Pod)": "set probes.resources within the LimitRange of the namespace",
    r"is invalid.*\.resources": "correct probes.resources; a LimitRange supplies the limits that it omits",
    r"is invalid.*metadata\.labels": "correct probes.labels",
}
_UNPRIVILEGED = {
    "NET_ADMIN": "remove outages.partition_image",
    "SYS_ADMIN": "set probes.workload_access: none and, if the pod is still refused, probes.host_network: false",
    "NET_RAW": "set probes.host_network: false and probes.capture: false",
}

_PULL_FAILURES = frozenset({"ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull"})
_TRANSIENT_PULL = re.compile(
    r"QPS exceeded|too ?many ?requests|connection reset|unexpected EOF|Service Unavailable|Bad Gateway", re.IGNORECASE
)


def has_terminated(pod: KubeObject) -> bool:
    """Return whether a pod's containers have ended for good."""
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def with_settings(pod: KubeObject, settings: PodSettings) -> KubeObject:
    """Return a copy of a Pod or pod template with `settings` applied and sidecar injection turned off.

    The pod's own labels take precedence over the added ones.
    """
    metadata, spec = dict(pod["metadata"]), dict(pod["spec"])
    metadata["labels"] = dict(settings.labels) | NO_SIDECAR_LABELS | metadata.get("labels", {})
    metadata["annotations"] = NO_SIDECAR_ANNOTATIONS | SAFE_TO_EVICT | metadata.get("annotations", {})
    if settings.pull_secrets:
        names = [*(secret["name"] for secret in spec.get("imagePullSecrets", ())), *settings.pull_secrets]
        spec["imagePullSecrets"] = [{"name": name} for name in dict.fromkeys(names)]
    if settings.priority_class:
        spec["priorityClassName"] = settings.priority_class
    if settings.requests or settings.limits:
        resources = {"requests": dict(settings.requests), "limits": dict(settings.limits)}
        for key in spec.keys() & {"initContainers", "containers"}:
            spec[key] = [container | {"resources": resources} for container in spec[key]]
    return pod | {"metadata": metadata, "spec": spec}


def dry_run_pod(cluster: Cluster, namespace: str, template: KubeObject) -> KubeObject:
    """Submit a Pod or pod template to admission without storing it, and return the Pod as admitted.

    Raises:
        AdmissionError: it was refused.
        ApiError: the request failed for another reason.
    """
    metadata = template["metadata"] | {"name": "meshproof-dry-run", "namespace": namespace}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}
    with explained_refusal(pod):
        return cluster.create(f"/api/v1/namespaces/{namespace}/pods", pod, dryRun="All")


@contextmanager
def explained_refusal(pod: KubeObject) -> Iterator[None]:
    """Convert an ApiError in the block to AdmissionError, if admission control refused the Pod.

    The refusal is recognized by its message, because an RBAC denial has the status 403 too.
    """
    try:
        yield
    except ApiError as error:
        remedy = next((text for pattern, text in _REMEDIES.items() if re.search(pattern, error.reason)), None)
        if remedy is None:
            raise
        added = pod["spec"]["containers"][0].get("securityContext", {}).get("capabilities", {}).get("add", ())
        unprivileged = next((_UNPRIVILEGED[name] for name in added), "set probes.namespace to another namespace")
        reason = " ".join(re.sub(r'^pods "[^"]*" is forbidden: ', "", error.reason).split())
        refusal = f"namespace {pod['metadata']['namespace']} refused the pod: {reason}"
        raise AdmissionError(refusal, remedy.format(unprivileged=unprivileged)) from error


def pull_failure(pod: KubeObject, key: str = "probes.image") -> str:
    """Return why a pod cannot pull its image, with advice; "" if no pull failed or a retry is likely to succeed.

    `key` is the key of the environment file that sets the image.
    """
    status = pod.get("status", {})
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        waiting = (container.get("state") or {}).get("waiting") or {}
        if waiting.get("reason") in _PULL_FAILURES and not _TRANSIENT_PULL.search(waiting.get("message", "")):
            return (
                f"{waiting['reason']}: {waiting.get('message', 'no details')}; set {key} to an image that the nodes "
                f"can pull, or probes.pull_secret to a Secret in namespace {pod['metadata']['namespace']}"
            )
    return ""
