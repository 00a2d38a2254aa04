"""Errors in accessing a cluster. None of them is evidence about the network under test."""

from __future__ import annotations

from contextlib import AbstractContextManager

FORBIDDEN = " returned 403: "
"""Part of the message of every `ApiError` for a denied request. Facts keep errors as text only."""


class ProbeError(Exception):
    """A request, command or probe could not be carried out. The message is fit for reports and holds no secret."""


class KubeconfigError(ProbeError):
    """A kubeconfig, or a credential that it refers to, cannot be used."""


class ApiError(ProbeError):
    """The Kubernetes API rejected a request, or did not respond.

    Attributes:
        request: method and path.
        status: the HTTP status; 0 when there was no usable response.
        reason: the server's message, or why there was none.
    """

    def __init__(self, region: str, request: str, status: int, reason: str) -> None:
        outcome = f"returned {status}" if status else "did not respond"
        super().__init__(f"the Kubernetes API of {region} {outcome}: {reason} ({request})")
        self.region, self.request, self.status, self.reason = region, request, status, reason

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.region, self.request, self.status, self.reason)


class ApiTlsError(ApiError):
    """The TLS connection to the API server failed."""


class AdmissionError(ProbeError):
    """Admission control refused a pod. The message names the keys of the environment file to set."""


class PodGone(ProbeError):  # noqa: N818
    """The pod of an exec was deleted or has terminated."""


class ExecFailed(ProbeError):  # noqa: N818
    """The exec stream could not be opened, or broke before all output and the exit status arrived."""


class DeadlineExceeded(ProbeError):  # noqa: N818
    """There was no result before the deadline."""


class suppress_status(AbstractContextManager[object]):  # noqa: N801
    """Like `contextlib.suppress`, for an `ApiError` with one of these HTTP statuses."""

    def __init__(self, *statuses: int) -> None:
        self._statuses = statuses

    def __exit__(self, _type: object, error: object, _traceback: object) -> bool:
        return isinstance(error, ApiError) and error.status in self._statuses
