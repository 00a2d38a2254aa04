"""Errors in accessing a cluster. None of them is evidence about the network under test."""

from contextlib import AbstractContextManager
from http import HTTPStatus

from meshproof.model.errors import ObservationError
from meshproof.model.verdict import GapReason


class ProbeError(ObservationError):
    """A request, command or probe could not be carried out. The message is fit for reports and holds no secret."""


class KubeconfigError(ProbeError):
    """A kubeconfig, or a credential that it refers to, cannot be used."""


class LoginError(KubeconfigError):
    """An exec plugin ran but gave no credential, as after a session has expired."""


class RequestError(ProbeError):
    """An API or exec request failed.

    Attributes:
        status: the HTTP status; 0 when there was no usable response.
        retry_after: the seconds in the response's `Retry-After` header; 0 without one.
        unconfirmed_denial: it is a 403 that no access review has confirmed, as from a server that is starting.
    """

    def __init__(self, message: str, status: int = 0, retry_after: int = 0) -> None:
        super().__init__(message)
        self.status, self.retry_after = status, retry_after
        self.unconfirmed_denial = False

    @property
    def transient(self) -> bool:
        """Whether the same request might succeed later."""
        if self.unconfirmed_denial:
            return True
        return self.status in (0, HTTPStatus.TOO_MANY_REQUESTS) or self.status >= HTTPStatus.INTERNAL_SERVER_ERROR


class ApiError(RequestError):
    """The Kubernetes API rejected a request, or did not respond.

    Attributes:
        request: method and path.
        reason: the server's message, or why there was none.
    """

    def __init__(self, region: str, request: str, status: int, reason: str, retry_after: int = 0) -> None:
        outcome = f"returned {status}" if status else "did not respond"
        super().__init__(f"the Kubernetes API of {region} {outcome}: {reason} ({request})", status, retry_after)
        self.region, self.request, self.reason = region, request, reason
        self.gap_reason = GapReason.FORBIDDEN if status == HTTPStatus.FORBIDDEN else None

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.region, self.request, self.status, self.reason), self.__dict__


class ApiUnreachable(ApiError):  # noqa: N818
    """The connection to the API server, or a proxy's connection to it, could not be opened, broke, or timed out."""


class ApiNotListening(ApiUnreachable):
    """The connection could not be opened, so the request was not sent."""


class ClusterUnreachable(ApiNotListening):
    """A request was not sent, because the run has marked the cluster as unreachable. It is never retried."""

    def __init__(self, region: str, lost: bool) -> None:
        reason = f"{region} is lost" if lost else f"the API server of {region} is unreachable"
        super().__init__(region, "not sent", 0, reason)
        self.args, self.lost = (reason,), lost
        self.gap_reason = None if lost else GapReason.UNOBSERVED  # a lost region is a violation, which explains gaps

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.region, self.lost)


class ApiTlsError(ApiError):
    """The TLS connection to the API server failed."""


class PodUnusable(ProbeError):  # noqa: N818
    """A probe pod cannot be used, for a reason that is known. The message is `reason`, followed by `next_check`."""

    def __init__(self, reason: str, next_check: str, gap_reason: GapReason | None = None) -> None:
        super().__init__(f"{reason}; {next_check}", gap_reason)
        self.reason, self.next_check = reason, next_check

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.reason, self.next_check, self.gap_reason)


class AdmissionError(PodUnusable):
    """Admission control refused a pod. `next_check` names the keys of the environment file to set."""


class KubeletUnreachable(PodUnusable):
    """The API server answers, but runs no command in a pod that its kubelet has just started."""


class NotRunning(ProbeError):  # noqa: N818
    """A request was not sent, because its kubelet or container is known to be down."""


class PodGone(ProbeError):  # noqa: N818
    """The pod of an exec was deleted or has terminated."""


class ExecFailed(RequestError):  # noqa: N818
    """The exec stream could not be opened, or broke before all output and the exit status arrived."""


class DeadlineExceeded(RequestError):  # noqa: N818
    """There was no result before the deadline."""


class suppress_status(AbstractContextManager[object]):  # noqa: N801
    """Like `contextlib.suppress`, for an `ApiError` with one of these HTTP statuses."""

    def __init__(self, *statuses: int) -> None:
        self._statuses = statuses

    def __exit__(self, _type: object, error: object, _traceback: object) -> bool:
        return isinstance(error, ApiError) and error.status in self._statuses
