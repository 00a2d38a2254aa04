"""DB-FORM: does every region's StatefulSet tell its nodes whom to join?"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from analysis.core.formatting import count, file_first, listed
from analysis.core.plan import Plan
from analysis.core.suggestions import did_you_mean
from analysis.core.verdict import Finding, Verdict, conclude, not_applicable
from analysis.facts import Database, StatefulSet, Workloads
from analysis.facts.findings import gap_findings
from analysis.formation.members import Member, database_of, is_stand_in, lacking, planned_members, untold
from analysis.parsers.shell import commands

PROGRAM = "cockroach"
STARTS = ("start", "start-single-node")
JOIN, STORE = "--join", "--store"
SHORT_FLAGS = {"-j": JOIN, "-s": STORE}
WORKING_DIRECTORY, DEFAULT_STORE = PurePosixPath("/cockroach"), "cockroach-data"

JOINS_PER_REGION = 2
"""The manual of `cockroach start` advises more than one node of each region, and against listing all nodes."""

_REFERENCE = re.compile(r"\$\((\w+)\)|\$\{(\w+)\}|\$(\w+)")
"""A variable as Kubernetes expands it (group 1), or as a shell does."""

SUFFIXES = (".svc.cluster.local", ".svc")
"""What a name may have besides; the search list of pods adds it where it is missing."""


@dataclass(frozen=True)
class Start:
    """How a node is started.

    Attributes:
        verb: "start", which joins others, or "start-single-node".
        flags: with their values, "" for none; a flag may occur several times.
    """

    verb: str
    flags: tuple[tuple[str, str], ...]

    def values(self, flag: str) -> list[str]:
        """What is said for that flag."""
        return [value for name, value in self.flags if name == flag]

    @property
    def joined(self) -> list[str]:
        """The entries of the join list."""
        return [entry.strip() for value in self.values(JOIN) for entry in value.split(",") if entry.strip()]


def read_start(words: Sequence[str]) -> Start | None:
    """How a container's command starts a node; None when it starts none.

    Raises:
        ValueError: its script cannot be read.
    """
    for command in commands(words):
        for place, word in enumerate(command[:-1]):
            if word.rpartition("/")[2].removesuffix(".sh") == PROGRAM and command[place + 1] in STARTS:
                return Start(command[place + 1], tuple(_flags(command[place + 2 :])))
        if command and command[0] in STARTS:  # the image's own entry point is the program
            return Start(command[0], tuple(_flags(command[1:])))
    return None


def expand(text: str, variables: Mapping[str, str], *, shell: bool) -> str:
    """Substitute $(NAME), and with a shell $NAME and ${NAME} too. Unknown variables stay as they are written."""
    return _REFERENCE.sub(
        lambda use: variables.get("".join(use.groups("")), use[0]) if shell or use[1] else use[0], text
    )


def join_variables(command: Sequence[str], environment: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """The variables that a command's join list refers to, but for those that its script assigns itself."""
    start = _readable_start(command)
    used = {"".join(use) for use in _REFERENCE.findall(",".join(start.joined))} if start else set()
    assigned = set(re.findall(r"(\w+)\+?=", " ".join(command)))
    return tuple((name, value) for name, value in environment.items() if name in used - assigned)


def store_volumes(found: StatefulSet) -> set[str]:
    """Names of the volumes that hold the node's stores (--store); empty unless that is known for all stores."""
    start = _readable_start(found.command)
    volumes = set()
    for store in start.values(STORE) or [DEFAULT_STORE] if start else ():
        fields = (field.removeprefix("path=") for field in store.split(","))
        path = WORKING_DIRECTORY / next((field for field in fields if "=" not in field), "/")
        holders = [(len(mount), name) for name, mount in found.mounts if path.is_relative_to(mount)]
        if not holders:
            return set()
        volumes.add(max(holders)[1])
    return volumes


def _readable_start(command: Sequence[str]) -> Start | None:
    try:
        return read_start(command)
    except ValueError:
        return None


def _expanded_start(found: StatefulSet) -> Start | None:
    """As `read_start`, with the variables of the join list substituted."""
    start = read_start(found.command)
    if start is None:
        return None
    variables, shell = dict(found.variables), commands(found.command) != [list(found.command)]
    return replace(start, flags=tuple((name, expand(value, variables, shell=shell)) for name, value in start.flags))


def _flags(words: Sequence[str]) -> list[tuple[str, str]]:
    flags: list[tuple[str, str]] = []
    for word in words:
        name, equals, value = word.partition("=")
        if name.startswith("--") or name in SHORT_FLAGS:
            flags.append((SHORT_FLAGS.get(name, name), value if equals else ""))
        elif flags and not flags[-1][1]:
            flags[-1] = (flags[-1][0], word)
    return flags


def judge_join_lists(plan: Plan, workloads: Workloads, database: Database) -> Verdict:
    """DB-FORM-007: the join list of every region names planned nodes only, and several of each region."""
    names = {member.name.removesuffix(SUFFIXES[0]): member for member in planned_members(plan)}
    expected = f"every join list names planned nodes only, and at least {_joins_needed(plan)} of each region"
    if is_stand_in(database):
        return not_applicable(expected, lacking("join list: its members find each other in etcd"))
    violations: list[Finding] = []
    gaps = gap_findings(workloads.gaps, "stateful_sets")
    for found in workloads.stateful_sets:
        subject = f"{found.region}: StatefulSet {found.name}"
        try:
            start = _expanded_start(found)
        except ValueError as error:
            gaps.append(Finding(subject, "a command that can be read", str(error)))
            continue
        if start is None:
            gaps.append(Finding(subject, f"a command with `{PROGRAM} start`", _shortened(found)))
        elif made := [entry for entry in start.joined if "$" in entry]:
            gaps.append(Finding(subject, "a join list that names its nodes", f"{made[0]} is made when the pod starts"))
        else:
            violations += _findings(plan, found, start, names)
    return conclude(
        expected=expected,
        examined=len(workloads.stateful_sets),
        what="StatefulSets",
        violations=violations,
        gaps=gaps or untold(plan, (found.region for found in workloads.stateful_sets), "its StatefulSet"),
        remedy=file_first(
            "database.replicas, database.namespaces and database.service",
            f"write --join {','.join(names)} in every region",
        ),
    )


def _findings(plan: Plan, found: StatefulSet, start: Start, names: Mapping[str, Member]) -> list[Finding]:
    """What is wrong with one join list: regions with too few entries, and entries that are no planned node."""
    subject = f"{found.region}: StatefulSet {found.name}"
    if start.verb != "start":
        observed = f"`{PROGRAM} {start.verb}`, which joins nobody"
        return [Finding(subject, f"`{PROGRAM} start --join ...`", observed)]
    if not start.joined:
        return [Finding(subject, "a join list", "it has none", "each pod waits to be initialised on its own")]
    port = str(database_of(plan).sql_port)
    given: set[str] = set()
    wrong: list[str] = []
    for entry in start.joined:
        host, _, told_port = entry.partition(":")
        name = next((host.removesuffix(suffix) for suffix in SUFFIXES if host.endswith(suffix)), host)
        if f"{host}.{found.namespace}" in names:  # the search list completes names of the own namespace
            name = f"{host}.{found.namespace}"
        given.add(name)
        if name not in names:
            wrong.append(f"{entry} is no node of the plan{did_you_mean(name, names)}")
        elif told_port not in ("", port):
            wrong.append(f"{entry} has another port than {port}")
    needed, listed_of = _joins_needed(plan), Counter(names[name].region for name in given & names.keys())
    missing = [name for name, member in names.items() if name not in given and listed_of[member.region] < needed]
    findings = (
        [Finding(subject, "names of planned nodes only", "; ".join(wrong), "a name is misspelt")] if wrong else []
    )
    if missing:
        cause = "those names are misspelt" if wrong else "the list was not extended with the regions"
        findings.append(
            Finding(subject, f"{count(needed, 'node')} of each region in --join", f"{listed(missing)} missing", cause)
        )
    return findings


def _joins_needed(plan: Plan) -> int:
    return min(JOINS_PER_REGION, database_of(plan).replicas)


def _shortened(found: StatefulSet) -> str:
    text = " ".join(found.command) or f"none (image {found.image})"
    return text if len(text) < 80 else f"{text[:77]}..."
