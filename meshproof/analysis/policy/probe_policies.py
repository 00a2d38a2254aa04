"""Recognize the network policies that `meshproof rbac` creates for a run's own pods.

Anyone can use these names, so they never exempt a policy from the evaluation of a flow.
"""

from itertools import count

from meshproof.model.plan import PolicyPlan

PROBES, TIMER = "meshproof-probes", "meshproof-outage-timer"
"""The names of the policies. An installation in another probe namespace appends that."""

DEFAULT_TIER_PREFIX = "default."
"""Calico stores a policy of its default tier under a name with this prefix."""


def is_probe_policy(path: str) -> bool:
    """Return whether a policy or rule path ("np/meshproof/meshproof-probes") names a policy of `meshproof rbac`."""
    match path.split("/"):
        case [_kind, _namespace, name, *_rule]:
            return name.removeprefix(DEFAULT_TIER_PREFIX).startswith((PROBES, TIMER))
    return False


UNDECLARED_PORT = 5432
"""The port that represents undeclared ports in tests that probe only a few; see `undeclared_port`."""


def undeclared_port(policy: PolicyPlan) -> int:
    """Return the first port from `UNDECLARED_PORT` on that no entry of `policy.allow` lists."""
    return next(port for port in count(UNDECLARED_PORT) if all(port not in flow.ports for flow in policy.allow))
