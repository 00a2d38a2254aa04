"""The result of a precondition of a disruption: it returns what it has established, or raises `PreconditionError`."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from meshproof.model.errors import MeshproofError


class Established(NamedTuple):
    """A verified precondition of a disruption, as text. `topic` is one word, such as "Store"."""

    topic: str
    text: str


class PreconditionError(MeshproofError):
    """A precondition is false or unknown. No fault was injected."""

    def __init__(self, what: str, *, observed: str = "", remedy: str = "") -> None:
        super().__init__(what + (f": {observed}" if observed else "") + (f"; {remedy}" if remedy else ""))
        self.what = what
        self.observed = observed
        self.remedy = remedy


@contextmanager
def reading(subject: str) -> Iterator[None]:
    """Turn an error from an absent or malformed field in the block into a PreconditionError about `subject`."""
    try:
        yield
    except KeyError as error:
        raise PreconditionError(f"{subject} cannot be evaluated", observed=f"{error} is absent") from error
    except (AttributeError, IndexError, TypeError, ValueError) as error:
        raise PreconditionError(f"{subject} cannot be evaluated", observed=f"a value is malformed ({error})") from error
