"""Tell a missing permission from the 403 of an API server that has just started and not yet loaded its RBAC rules."""

import re

from meshproof.kube.objects import KubeObject

SELF_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"

# Only the message distinguishes the authorizer's 403 from that of admission control.
_DENIAL = re.compile(
    r'("(?P<name>[^"]+)" is )?forbidden: User "[^"]*" cannot (?P<verb>\w+) '
    r'(path "(?P<path>[^"]+)"|resource "(?P<resource>[^"/]+)(/(?P<subresource>[^"]+))?" in API group "(?P<group>[^"]*)"'
    r'( in the namespace "(?P<namespace>[^"]+)")?)'
)


def review_of_denial(message: str) -> KubeObject | None:
    """Return the SelfSubjectAccessReview that asks about the access which a 403's `message` says was denied.

    The result is None if the message is not from the API server's authorizer.
    """
    if not (denial := _DENIAL.search(message)):
        return None
    attributes = {key: value for key, value in denial.groupdict().items() if value}
    spec = {"nonResourceAttributes" if denial["path"] else "resourceAttributes": attributes}
    return {"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec}
