"""Recognize the network policies that `meshproof rbac` creates for a run's own pods.

Anyone can use these names, so they never exempt a policy from the evaluation of a flow.
"""

PROBES, TIMER = "meshproof-probes", "meshproof-outage-timer"
"""The names of the policies. An installation in another probe namespace appends that."""

DEFAULT_TIER_PREFIX = "default."
"""Calico stores a policy of its default tier under a name with this prefix."""


def is_probe_policy(path: str) -> bool:
    """Return whether a path is that of such a policy or of one of its rules: "np/meshproof/meshproof-probes"."""
    match path.split("/"):
        case [_kind, _namespace, name, *_rule]:
            return name.removeprefix(DEFAULT_TIER_PREFIX).startswith((PROBES, TIMER))
    return False
