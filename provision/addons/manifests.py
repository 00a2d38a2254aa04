"""Builders for Kubernetes objects."""

from base64 import b64encode
from collections.abc import Mapping
from typing import Any

from meshproof.kube.pods import with_settings
from meshproof.model.fleet import PodSettings

Manifest = dict[str, Any]

MANAGED = {"app.kubernetes.io/managed-by": "meshproof"}
RBAC_GROUP = "rbac.authorization.k8s.io"


def manifest(api_version: str, kind: str, name: str, namespace: str = "", **fields: Any) -> Manifest:
    """Build a Kubernetes object with these top-level `fields`. It is cluster-scoped if `namespace` is empty."""
    metadata = {"name": name, "labels": dict(MANAGED)} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}


def secret(name: str, namespace: str, data: Mapping[str, bytes]) -> Manifest:
    """Return an opaque Secret."""
    return manifest("v1", "Secret", name, namespace, data={key: b64encode(data[key]).decode() for key in data})


def deployment(
    name: str,
    namespace: str,
    pod: Manifest,
    settings: PodSettings | None = None,
    labels: Mapping[str, str] | None = None,
) -> Manifest:
    """Build a Deployment with one replica of the pod spec `pod`, and a termination grace period of 1 s."""
    selector = {"meshproof/addon": name}
    template = {
        "metadata": {"labels": {**selector, **(labels or {})}},
        "spec": pod | {"terminationGracePeriodSeconds": 1},
    }
    spec = {
        "selector": {"matchLabels": selector},
        "template": with_settings(template, settings) if settings else template,
    }
    return manifest("apps/v1", "Deployment", name, namespace, spec=spec)


def grant(name: str, namespace: str, account: tuple[str, str], rule: Manifest) -> list[Manifest]:
    """Build a Role with one `rule`, and its RoleBinding to the ServiceAccount `account`, given as (namespace, name).

    If `namespace` is empty, build a ClusterRole and a ClusterRoleBinding.
    """
    kind = "Role" if namespace else "ClusterRole"
    return [
        manifest(f"{RBAC_GROUP}/v1", kind, name, namespace, rules=[rule]),
        manifest(
            f"{RBAC_GROUP}/v1",
            f"{kind}Binding",
            name,
            namespace,
            roleRef={"apiGroup": RBAC_GROUP, "kind": kind, "name": name},
            subjects=[{"kind": "ServiceAccount", "namespace": account[0], "name": account[1]}],
        ),
    ]
