"""Find what would scale a workload back during an outage.

Source: "Server-Side Apply" (field management) in the Kubernetes manual, and each tool's documentation of its labels.
"""

from collections.abc import Collection

from meshproof.kube.objects import KubeObject
from meshproof.model.preconditions import Established, PreconditionError

_ONE_OFF_MANAGERS = frozenset(
    {"helm", "Helm", "kubeadm", "meshproof", "terraform", "Terraform", "HashiCorp", "before-first-apply", "k9s"}
)
_ONE_OFF_PREFIXES = ("kubectl", "terraform-provider-", "pulumi-", "deploy@")
"""Field managers that act only when someone runs them. The last is k3s, when it starts."""

_MARKERS = {
    "argocd.argoproj.io/tracking-id": "argocd-controller",
    "argocd.argoproj.io/instance": "argocd-controller",
    "kustomize.toolkit.fluxcd.io/name": "kustomize-controller",
    "helm.toolkit.fluxcd.io/name": "helm-controller",
    "configmanagement.gke.io/managed": "configsync.gke.io",
}
"""The field manager behind a label or annotation. One that has adopted a workload may not manage a field of it yet."""

_SUSPEND = {
    "argocd-controller": "argocd app set APP --sync-policy none",
    "kustomize-controller": "flux suspend kustomization NAME",
    "helm-controller": "flux suspend helmrelease NAME",
}

_DEPLOYERS = {
    "argocd-controller": "Argo CD",
    "kustomize-controller": "Flux",
    "helm-controller": "Flux",
    "configsync.gke.io": "Config Sync",
}
_HELM_RELEASE = "meta.helm.sh/release-name"
_K3S_MANIFEST = "objectset.rio.cattle.io/owner-name"


def deployer_of(item: KubeObject) -> str:
    """Return the GitOps tool, Helm release or add-on manager that would apply an object again; or ""."""
    metadata = item["metadata"]
    markers = (metadata.get("labels") or {}) | (metadata.get("annotations") or {})
    managers = [entry.get("manager") for entry in metadata.get("managedFields") or ()]
    managers += (manager for key, manager in _MARKERS.items() if key in markers)
    if tool := next((tool for manager, tool in _DEPLOYERS.items() if manager in managers), ""):
        return tool
    if _HELM_RELEASE in markers:
        return f"the Helm release {markers[_HELM_RELEASE]}"
    if _K3S_MANIFEST in markers:
        return f"the k3s manifest {markers[_K3S_MANIFEST]}"
    return "the add-on manager" if markers.get("addonmanager.kubernetes.io/mode") == "Reconcile" else ""


def require_no_reconciler(
    subject: str, workload: KubeObject, *, suspended: Collection[str], operator_paused: bool
) -> Established:
    """Verify that no tool, such as Argo CD, would revert the scaling of a workload; return who manages it.

    Args:
        subject: the workload's name in messages.
        workload: a Deployment or StatefulSet, with its managedFields.
        suspended: the field managers that the user has declared as suspended.
        operator_paused: the outage stops the workload's controller, if it has one.

    Raises:
        PreconditionError: another manager may revert a change of its replicas.
    """
    metadata = workload["metadata"]
    if operator_paused and metadata.get("ownerReferences"):
        return Established("Managers", f"{subject}: its operator, which is paused first")
    # Whoever scales a workload takes spec.replicas over, but spec.selector stays with the tool that applied it.
    managers = {
        entry["manager"]
        for entry in metadata["managedFields"]
        if entry["fieldsV1"].get("f:spec", {}).keys() & {"f:replicas", "f:selector"}
    }
    if not managers:
        raise PreconditionError(f"it is unknown what manages {subject}", observed="its managedFields name nobody")
    markers = metadata.get("labels", {}) | metadata.get("annotations", {})
    managers.update(manager for key, manager in _MARKERS.items() if key in markers)
    if markers.get("addonmanager.kubernetes.io/mode") == "Reconcile":
        managers.add("kube-addon-manager")
    reconcilers = sorted(
        manager for manager in managers - _ONE_OFF_MANAGERS if not manager.startswith(_ONE_OFF_PREFIXES)
    )
    if active := [manager for manager in reconcilers if manager not in suspended]:
        steps = (f"run `{_SUSPEND[manager]}`" if manager in _SUSPEND else f"suspend {manager}" for manager in active)
        raise PreconditionError(
            "a reconciler might undo the outage",
            observed=f"{subject} is managed by {' and '.join(active)}",
            remedy=f"{' and '.join(steps)}, then set outages.suspended: [{', '.join(reconcilers)}]",
        )
    states = (
        f"{manager} ({'declared as suspended' if manager in reconcilers else 'does not reconcile'})"
        for manager in sorted(managers)
    )
    return Established("Managers", f"{subject}: {', '.join(states)}")
