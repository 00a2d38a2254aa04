"""Errors of the probe runtime, in addition to those of `meshproof.kube.errors`."""

from meshproof.kube.errors import ProbeError


class MissingPermissions(ProbeError):  # noqa: N818
    """RBAC denies permissions that the probes need. The message lists them."""


class AgentCrashed(ProbeError):  # noqa: N818
    """The agent could not start, or raised an exception. The message includes the end of its stderr."""
