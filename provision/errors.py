"""User-facing provisioning errors with location, expected and observed values, cause and remedy."""

from collections.abc import Sequence
from typing import ClassVar

from meshproof.kube.redaction import redact
from meshproof.model.errors import MeshproofError


class ProvisionError(MeshproofError):
    """An environment could not be parsed, provisioned, reached or torn down.

    The CLI and the pytest plugin print `str(error)` without a traceback.

    Attributes:
        what: a one-sentence summary without a full stop.
        where: a file and line, a cluster or a command.
    """

    exit_code: ClassVar[int] = 4
    """The exit code of the command: the same as for pytest's usage error."""

    def __init__(
        self,
        what: str,
        *,
        where: str = "",
        expected: str = "",
        observed: str = "",
        cause: str = "",
        remedy: str = "",
    ) -> None:
        super().__init__(what)
        self.what = what
        self.where = where
        self.expected = expected
        self.observed = observed
        self.cause = cause
        self.remedy = remedy

    def __str__(self) -> str:
        """Format the summary and the non-empty details, with secrets redacted."""
        labelled = (
            ("expected", self.expected),
            ("observed", self.observed),
            ("likely", self.cause),
            ("remedy", self.remedy),
        )
        headline = f"{self.where}: {self.what}" if self.where else self.what
        return redact("\n".join([headline, *(f"  {label:<8}  {text}" for label, text in labelled if text)]))


class EnvironmentSpecError(ProvisionError):
    """The value of `--env` is neither a file nor a lab profile."""


class UnreachableError(ProvisionError):
    """Part of a valid environment is unreachable or denies access."""


class CompoundError(ProvisionError):
    """Several errors that are reported together."""

    def __init__(self, what: str, errors: Sequence[ProvisionError]) -> None:
        super().__init__(what)
        self.errors = tuple(errors)

    def __str__(self) -> str:
        """Format the summary, then every error."""
        return "\n".join([self.what, *(str(error) for error in self.errors)])
