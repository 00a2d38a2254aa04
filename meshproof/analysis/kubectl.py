"""Build the kubectl commands of a fix, such that they cannot overwrite a later change."""

import json
from collections.abc import Mapping

import yaml

from meshproof.model.advice import Kubectl, Precondition


def create_object(region: str, manifest: Mapping[str, object]) -> Kubectl:
    """Return the command that creates an object. Unlike `kubectl apply`, it cannot overwrite one of the same name."""
    return Kubectl(region, ("create", "-f", "-"), stdin=yaml.safe_dump(dict(manifest), sort_keys=False))


def patch_object(
    region: str, resource: str, name: str, patch: Mapping[str, object], *, resource_version: str, namespace: str = ""
) -> tuple[Kubectl, ...]:
    """Return the command that applies a JSON merge patch (RFC 7386); none if `resource_version` is unknown.

    The API server refuses the patch with a conflict unless the object still has that version.
    """
    if not resource_version:
        return ()
    guarded = {"metadata": {"resourceVersion": resource_version}, **patch}
    return (Kubectl(region, ("patch", resource, name, "--type=merge", "-p", json.dumps(guarded)), namespace),)


def require_object(region: str, namespace: str, name: str, *, exists: bool) -> Precondition:
    """Return the precondition that an object exists, or does not. `name` is as `-o name` prints it: "pod/NAME"."""
    command = Kubectl(region, ("get", name, "--ignore-not-found", "-o", "name"), namespace)
    return Precondition(command, name if exists else "")
