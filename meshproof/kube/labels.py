"""Labels and names that identify the Kubernetes objects created by a run."""

OWNED = "meshproof/owned"
"""The label of every object that meshproof creates. Its value is "true"."""

RUN = "meshproof/run"
"""The id of the run."""

ROLE = "meshproof/probe"
"""The kind of probe pod."""

OUTAGE = "meshproof/outage"
"""The name of the outage that a pod injects or ends."""

NOT_ADMITTED = "meshproof/not-admitted"
"""Marks a test pod that the network policies of `meshproof rbac` must not select."""

LEASE_NAMESPACE = "kube-system"
LEASE_NAME = "meshproof-disruption"
"""The Lease of the one disruptive run. It is the same for every environment file, and outlasts the probe namespace."""


def churn_prefix(run: str) -> str:
    """Return the prefix of the `RUN` label of the pods that a run creates to cause route churn."""
    return f"{run[:50]}-churn-"


POLICY_INTENT = "meshproof/policy-intent"
"""The annotation of the add-on's network policy that has, as JSON, the `policy` section from which it was generated."""
