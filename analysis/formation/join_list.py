"""Parse the `cockroach start` command of each StatefulSet and verify its --join list (DB-FORM-007)."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from analysis.core.formatting import check_file_first, format_list, pluralize
from analysis.core.plan import Plan
from analysis.core.suggestions import did_you_mean
from analysis.core.verdict import Finding, Verdict, conclude, not_applicable
from analysis.facts import Database, StatefulSet, Workloads
from analysis.facts.findings import gap_findings
from analysis.formation.members import (
    PlannedMember,
    database_of,
    database_region_gaps,
    is_stand_in,
    planned_members,
    stand_in_lacks,
)
from analysis.parsers.shell import split_commands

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
"""Optional in a join address, because a pod's DNS search list supplies them."""


@dataclass(frozen=True)
class StartCommand:
    """A parsed `cockroach start` command.

    Attributes:
        verb: "start" or "start-single-node".
        flags: (name, value or "") in command order; a flag may repeat.
    """

    verb: str
    flags: tuple[tuple[str, str], ...]

    def values(self, flag: str) -> list[str]:
        """Return the value of every occurrence of a flag."""
        return [value for name, value in self.flags if name == flag]

    @property
    def join_addresses(self) -> list[str]:
        """The entries of the join list."""
        return [entry.strip() for value in self.values(JOIN) for entry in value.split(",") if entry.strip()]


def parse_start_command(words: Sequence[str]) -> StartCommand | None:
    """Find and parse the start command in a container's command line; return None if there is none.

    Raises:
        ValueError: the shell script is malformed.
    """
    for command in split_commands(words):
        for index, word in enumerate(command[:-1]):
            if word.rpartition("/")[2].removesuffix(".sh") == PROGRAM and command[index + 1] in STARTS:
                return StartCommand(command[index + 1], tuple(_parse_flags(command[index + 2 :])))
        if command and command[0] in STARTS:  # the image's entrypoint runs cockroach
            return StartCommand(command[0], tuple(_parse_flags(command[1:])))
    return None


def expand_variables(text: str, variables: Mapping[str, str], *, shell: bool) -> str:
    """Substitute $(NAME), and with a shell $NAME and ${NAME} too. Unknown variables stay as they are written."""
    return _REFERENCE.sub(
        lambda reference: (
            variables.get("".join(reference.groups("")), reference[0]) if shell or reference[1] else reference[0]
        ),
        text,
    )


def join_variables(command: Sequence[str], environment: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the environment variables that the join list refers to, except those that the script reassigns."""
    start = _try_parse_start(command)
    used = {"".join(reference) for reference in _REFERENCE.findall(",".join(start.join_addresses))} if start else set()
    assigned = set(re.findall(r"(\w+)\+?=", " ".join(command)))
    return tuple((name, value) for name, value in environment.items() if name in used - assigned)


def store_volumes(stateful_set: StatefulSet) -> set[str]:
    """Return the names of the volumes that hold the node's stores (--store); empty unless all are known."""
    start = _try_parse_start(stateful_set.command)
    volumes = set()
    for store in start.values(STORE) or [DEFAULT_STORE] if start else ():
        fields = (field.removeprefix("path=") for field in store.split(","))
        path = WORKING_DIRECTORY / next((field for field in fields if "=" not in field), "/")
        mounts = [(len(mount), name) for name, mount in stateful_set.mounts if path.is_relative_to(mount)]
        if not mounts:
            return set()
        volumes.add(max(mounts)[1])
    return volumes


def _try_parse_start(command: Sequence[str]) -> StartCommand | None:
    try:
        return parse_start_command(command)
    except ValueError:
        return None


def _expanded_start(stateful_set: StatefulSet) -> StartCommand | None:
    start = parse_start_command(stateful_set.command)
    if start is None:
        return None
    variables, shell = (
        dict(stateful_set.variables),
        split_commands(stateful_set.command) != [list(stateful_set.command)],
    )
    return replace(
        start, flags=tuple((name, expand_variables(value, variables, shell=shell)) for name, value in start.flags)
    )


def _parse_flags(words: Sequence[str]) -> list[tuple[str, str]]:
    flags: list[tuple[str, str]] = []
    for word in words:
        name, equals, value = word.partition("=")
        if name.startswith("--") or name in SHORT_FLAGS:
            flags.append((SHORT_FLAGS.get(name, name), value if equals else ""))
        elif flags and not flags[-1][1]:
            flags[-1] = (flags[-1][0], word)
    return flags


def judge_join_lists(plan: Plan, workloads: Workloads, database: Database) -> Verdict:
    """DB-FORM-007: verify that every join list has only planned nodes and covers all regions."""
    names = {member.name.removesuffix(SUFFIXES[0]): member for member in planned_members(plan)}
    expected = f"every join list names planned nodes only, and at least {_joins_needed(plan)} of each region"
    if is_stand_in(database):
        return not_applicable(expected, stand_in_lacks("join list: its members use etcd for discovery"))
    violations: list[Finding] = []
    gaps = gap_findings(workloads.gaps, "stateful_sets")
    for stateful_set in workloads.stateful_sets:
        subject = f"{stateful_set.region}: StatefulSet {stateful_set.name}"
        try:
            start = _expanded_start(stateful_set)
        except ValueError as error:
            gaps.append(Finding(subject, "a valid shell command", str(error)))
            continue
        if start is None:
            gaps.append(Finding(subject, f"a command with `{PROGRAM} start`", _abbreviate_command(stateful_set)))
        elif unresolved := [entry for entry in start.join_addresses if "$" in entry]:
            gaps.append(Finding(subject, "a static join list", f"{unresolved[0]} is expanded when the pod starts"))
        else:
            violations += _check_join_list(plan, stateful_set, start, names)
    return conclude(
        expected=expected,
        examined=len(workloads.stateful_sets),
        what="join lists",
        violations=violations,
        gaps=gaps
        or database_region_gaps(
            plan, (stateful_set.region for stateful_set in workloads.stateful_sets), "its StatefulSet"
        ),
        remedy=check_file_first(
            "database.replicas, database.namespaces and database.service",
            f"set --join {','.join(names)} in every region",
        ),
    )


def _check_join_list(
    plan: Plan, stateful_set: StatefulSet, start: StartCommand, names: Mapping[str, PlannedMember]
) -> list[Finding]:
    subject = f"{stateful_set.region}: StatefulSet {stateful_set.name}"
    if start.verb != "start":
        observed = f"`{PROGRAM} {start.verb}`, which joins no cluster"
        return [Finding(subject, f"`{PROGRAM} start --join ...`", observed)]
    if not start.join_addresses:
        return [Finding(subject, "a join list", "no --join flag", "each pod waits to be initialised separately")]
    port = str(database_of(plan).sql_port)
    hosts: set[str] = set()
    errors: list[str] = []
    for entry in start.join_addresses:
        host, _, entry_port = entry.partition(":")
        name = next((host.removesuffix(suffix) for suffix in SUFFIXES if host.endswith(suffix)), host)
        if f"{host}.{stateful_set.namespace}" in names:  # the DNS search list appends the pod's namespace
            name = f"{host}.{stateful_set.namespace}"
        hosts.add(name)
        if name not in names:
            errors.append(f"{entry} is not a planned node{did_you_mean(name, names)}")
        elif entry_port not in ("", port):
            errors.append(f"{entry} does not use port {port}")
    needed, per_region = _joins_needed(plan), Counter(names[name].region for name in hosts & names.keys())
    missing = [name for name, member in names.items() if name not in hosts and per_region[member.region] < needed]
    findings = (
        [Finding(subject, "names of planned nodes only", "; ".join(errors), "a name is misspelt")] if errors else []
    )
    if missing:
        cause = "those names are misspelt" if errors else "the list was not updated when regions were added"
        findings.append(
            Finding(
                subject,
                f"{pluralize(needed, 'node')} of each region in --join",
                f"{format_list(missing)} missing",
                cause,
            )
        )
    return findings


def _joins_needed(plan: Plan) -> int:
    return min(JOINS_PER_REGION, database_of(plan).replicas)


def _abbreviate_command(stateful_set: StatefulSet) -> str:
    text = " ".join(stateful_set.command) or f"none (image {stateful_set.image})"
    return text if len(text) < 80 else f"{text[:77]}..."
