"""Errors of the probe runtime, in addition to those of `kube.errors`."""

from kube.errors import ProbeError


class MissingPermissions(ProbeError):  # noqa: N818 - a state of the cluster, told by name
    """The cluster does not allow what the probes need. The message names every missing rule."""


class AgentCrashed(ProbeError):  # noqa: N818
    """The agent ended without a result. The message holds the end of its standard error."""
