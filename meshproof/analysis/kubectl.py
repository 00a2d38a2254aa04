"""Build the kubectl commands that a report prints as the correction of a finding."""

import json
from collections.abc import Mapping

import yaml

from meshproof.model.setup import Kubectl


def create_object(region: str, manifest: Mapping[str, object]) -> Kubectl:
    """Return the command that creates an object. Unlike `kubectl apply`, it cannot overwrite one of the same name."""
    return Kubectl(region, ("create", "-f", "-"), yaml.safe_dump(dict(manifest), sort_keys=False))


def patch_object(region: str, resource: str, name: str, patch: Mapping[str, object], namespace: str = "") -> Kubectl:
    """Return the command that applies a JSON merge patch (RFC 7386), in which a list replaces the present one."""
    scope = ("-n", namespace) if namespace else ()
    return Kubectl(region, (*scope, "patch", resource, name, "--type=merge", "-p", json.dumps(patch)))
