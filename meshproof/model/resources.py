"""Record what a run creates and deletes, so that its summary can name the difference."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from meshproof.logs import log


@dataclass(frozen=True)
class KubeResource:
    """A Kubernetes object, by region and API path. `owners` are its ownerReferences, in the form of `name`."""

    region: str
    path: str
    owners: tuple[str, ...] = field(default=(), compare=False)

    @property
    def name(self) -> str:
        """The type and the name, as for kubectl: "pods/a"."""
        return "/".join(self.path.split("/")[-2:])

    def __str__(self) -> str:
        return f"{self.region} {self.path}"


@dataclass(frozen=True)
class SqlDatabase:
    """A temporary database."""

    name: str

    def __str__(self) -> str:
        return f"SQL database {self.name}"


type Resource = KubeResource | SqlDatabase


@dataclass(frozen=True)
class ResourceEvent:
    """The log event that a run has deleted a resource or, if `deleted` is false, may have created it."""

    resource: Resource
    deleted: bool


@contextmanager
def creating(resource: Resource, *, is_refusal: Callable[[BaseException], bool]) -> Iterator[None]:
    """Log that the block creates a resource which needs cleanup.

    This is logged even if the block raises, unless `is_refusal` says that the server refused the creation.
    """
    refused = False
    try:
        yield
    except BaseException as error:
        refused = is_refusal(error)
        raise
    finally:
        if not refused:
            log.debug("needs cleanup: %s", resource, extra={"event": ResourceEvent(resource, deleted=False)})


def record_deletion(resource: Resource) -> None:
    """Record that the server has accepted the deletion of a resource, or does not have it."""
    log.debug("deleted: %s", resource, extra={"event": ResourceEvent(resource, deleted=True)})
