"""All that the judge decides about a run. `meshproof.reporting` puts it into words and files."""

from dataclasses import dataclass

from meshproof.judge.diagnosis.contradictions import Contradiction
from meshproof.judge.gate import Gate
from meshproof.judge.outlook import Outlook


@dataclass(frozen=True)
class Judgement:
    """The decision on a whole run.

    Attributes:
        gate: it has the results and their causes.
        bugs: the unexpected exceptions, one line each.
        stopped: why the run was stopped to protect the database, or "".
        database: None if the run has not looked at it.
        contradictions: where the control plane or the policies say otherwise than the probes.
    """

    gate: Gate
    exit_code: int
    bugs: tuple[str, ...] = ()
    stopped: str = ""
    database: Outlook | None = None
    contradictions: tuple[Contradiction, ...] = ()
