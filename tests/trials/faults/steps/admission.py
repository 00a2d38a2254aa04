"""Steps that keep a cluster from admitting new pods."""

from collections.abc import Callable

from meshproof.lab.admin import node_location
from meshproof.lab.topology import LabRegion
from tests.trials.faults.model import Create, NftFilter, Step
from tests.trials.faults.steps.node import chain

_API = "/apis/admissionregistration.k8s.io/v1"
_NEW_PODS = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
_WEBHOOK_PORT = 9443


def require_label(region: LabRegion, name: str) -> tuple[Step, ...]:
    """Return steps after which a ValidatingAdmissionPolicy refuses the pods that lack the label `team`."""
    policy = {
        "matchConstraints": {"resourceRules": [_NEW_PODS]},
        "validations": [
            {
                "expression": "has(object.metadata.labels) && 'team' in object.metadata.labels",
                "message": "every pod needs the label team",
            }
        ],
    }
    binding = {"policyName": name, "validationActions": ["Deny"]}
    return (
        _create(region, "ValidatingAdmissionPolicy", "validatingadmissionpolicies", name, spec=policy),
        _create(region, "ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", name, spec=binding),
    )


def fail_webhook(region: LabRegion, name: str) -> tuple[Step, ...]:
    """Return steps that block new pods with an admission webhook that refuses connections (`failurePolicy: Fail`)."""
    webhook = {
        "name": f"{name}.lab.test",
        "clientConfig": {"url": f"https://127.0.0.1:{_WEBHOOK_PORT}/"},
        "rules": [_NEW_PODS],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    kind = "ValidatingWebhookConfiguration"
    return (_create(region, kind, "validatingwebhookconfigurations", name, webhooks=[webhook]),)


def hang_webhook(region: LabRegion, name: str) -> tuple[Step, ...]:
    """Return steps that block new pods with an admission webhook that never responds (default timeout: 10 s)."""
    silence = NftFilter(node_location(region.nodes[0]), chain("input", f"tcp dport {_WEBHOOK_PORT} drop"))
    return (silence, *fail_webhook(region, name))


def _create(region: LabRegion, kind: str, resource: str, name: str, **fields: object) -> Create:
    manifest = {"apiVersion": _API.removeprefix("/apis/"), "kind": kind, "metadata": {"name": name}, **fields}
    return Create(region.name, f"{_API}/{resource}", manifest)


OBSTRUCTIONS: dict[str, Callable[[LabRegion, str], tuple[Step, ...]]] = {
    "admission-refuses": require_label,
    "admission-fails": fail_webhook,
    "admission-hangs": hang_webhook,
}
"""The functions that return the steps of each obstruction, by the name of the object that it creates."""
