"""The options of a run, from which both `pytest suites/` and the `meshproof` command declare theirs."""

from dataclasses import dataclass
from enum import Enum, auto


class Takes(Enum):
    """What follows an option on the command line."""

    NOTHING = auto()
    VALUE = auto()
    OPTIONAL_VALUE = auto()
    DIRECTORY = auto()
    REPEATED_VALUE = auto()
    REPEATED_LIST = auto()
    """Values separated by commas."""


@dataclass(frozen=True)
class Option:
    """A command-line option of both pytest and the `meshproof` command.

    Only pytest applies `default`, because `meshproof` passes on just the options that the user gave.
    """

    summary: str
    takes: Takes = Takes.VALUE
    metavar: str | None = None
    choices: tuple[str, ...] = ()
    default: str | None = None

    @property
    def help(self) -> str:
        """The text for --help."""
        if self.takes in (Takes.REPEATED_VALUE, Takes.REPEATED_LIST):
            return f"{self.summary} Repeatable."
        return f"{self.summary}  [default: {self.default}]" if self.default else self.summary


OPTIONS = {
    "--env": Option(
        "The environment file or temporary lab to verify; by default, lab:aws-calico.", metavar="FILE|lab|lab:PROFILE"
    ),
    "--replay": Option("Evaluate the facts that --record saved. No environment is needed.", Takes.DIRECTORY, "DIR"),
    "--record": Option("Save the facts here, for a replay.", Takes.DIRECTORY, "DIR"),
    "--baseline": Option("Compare with this run or recording, not with the last pass.", Takes.DIRECTORY, "DIR"),
    "--requirement": Option(
        "Check only this requirement (NET-ADDR-005) or area (NET-ADDR).", Takes.REPEATED_VALUE, "ID|AREA"
    ),
    "--require-answers": Option(
        "Fail unless these are tested: routes, pods, mtu, dns, survival, ports.", Takes.REPEATED_LIST, "QUESTION,..."
    ),
    "--suite": Option("Also verify this folder, which is shaped like suites/AREA.", Takes.REPEATED_VALUE, "DIR"),
    "--rerun-failed": Option(
        "Check only what failed in the folder RUN, or in the environment's last run.", Takes.OPTIONAL_VALUE, "RUN"
    ),
    "--brief": Option("Hide pytest's own output, unless -v is given.", Takes.NOTHING),
    "--gate": Option("With all, advisories decide the exit code too.", choices=("must", "all"), default="must"),
    "--reports": Option("Where to write reports.", Takes.DIRECTORY, "DIR"),
    "--keep": Option("Leave the probe pods and the environment running.", Takes.NOTHING),
    "--allow-disruption": Option(
        "Run disruptive checks too. NAME is the environment's name. A lab always allows them.", metavar="NAME"
    ),
    "--outages": Option(
        "Inject a partition and the loss of the primary region or, with all, every mode in each region.",
        choices=("needed", "all"),
        default="needed",
    ),
    "--outage": Option(
        "Inject only this outage of `meshproof outage plan --outages all`.", Takes.REPEATED_VALUE, "NAME"
    ),
    "--region": Option("Verify only this region: its findings and its outages.", metavar="NAME"),
    "--node": Option("Report only the findings that concern this node. No disruption.", metavar="NAME"),
    "--accept-quorum-loss": Option(
        "Inject an outage although it makes this data unavailable.", Takes.REPEATED_VALUE, "DATABASE|system|all"
    ),
    "--port-scan": Option(
        "TCP ports to scan on database pods: none; a sample of 1,500; all 65,535 from their own nodes (ingress); "
        "or all between regions too, which takes minutes. Both need known room in the connection tables. "
        "auto is ingress where denied packets leave no state, and a sample elsewhere.",
        choices=("none", "sample", "auto", "ingress", "all"),
        default="auto",
    ),
    "--soak": Option("Hold idle connections for at least this long, like 10m.", metavar="DURATION"),
}
