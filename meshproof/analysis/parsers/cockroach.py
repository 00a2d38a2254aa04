"""Parse the `cockroach start` command of a container."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from meshproof.analysis.parsers.shell import split_commands

PROGRAM = "cockroach"
STARTS = ("start", "start-single-node")
JOIN, STORE = "--join", "--store"
SHORT_FLAGS = {"-j": JOIN, "-s": STORE}
CLUSTER_NAME, PRINCIPAL_MAP = "--cluster-name", "--cert-principal-map"
DNS_SRV = "--experimental-dns-srv"
SWITCHES = (DNS_SRV, "--insecure", "--logtostderr", "--accept-sql-without-tls", "--disable-cluster-name-verification")
"""Common flags that do not take the next word as their value."""

WORKING_DIRECTORY, DEFAULT_STORE = PurePosixPath("/cockroach"), "cockroach-data"
NO_VOLUME = ""
"""The location of a store in memory or in the container's own file system."""

_REFERENCE = re.compile(r"\$\((\w+)\)|\$\{(\w+)\}|\$(\w+)")
"""A variable as Kubernetes expands it (group 1), or as a shell does."""


@dataclass(frozen=True)
class StartCommand:
    """A parsed `cockroach start` command.

    Attributes:
        verb: "start" or "start-single-node".
        flags: (name, value or "") in command order; a flag may repeat. A word that belongs to no flag has the name "".
    """

    verb: str
    flags: tuple[tuple[str, str], ...]

    def values(self, flag: str) -> list[str]:
        """Return the value of every occurrence of a flag."""
        return [value for name, value in self.flags if name == flag]

    def value(self, *flags: str) -> str:
        """Return the last value of any of these flags, or ""."""
        return next((value for name, value in reversed(self.flags) if name in flags), "")

    def enables(self, switch: str) -> bool:
        """Return whether a Boolean flag is on."""
        return bool(self.values(switch)) and self.value(switch).lower() in ("", "true", "t", "1")

    @property
    def computed_arguments(self) -> list[str]:
        """The substitutions, such as "$EXTRA_FLAGS", that may add flags when the pod starts."""
        return [word for word in self.values("") if word.startswith(("$", "`"))]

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
    """Return the environment variables in the join list and cluster name, unless the script reassigns them."""
    start = try_parse_start(command)
    text = ",".join([*start.join_addresses, start.value(CLUSTER_NAME)]) if start else ""
    used = {"".join(reference) for reference in _REFERENCE.findall(text)}
    assigned = set(re.findall(r"(\w+)\+?=", " ".join(command)))
    return tuple((name, value) for name, value in environment.items() if name in used - assigned)


def try_parse_start(command: Sequence[str]) -> StartCommand | None:
    """Like `parse_start_command`, but return None for a malformed script too."""
    try:
        return parse_start_command(command)
    except ValueError:
        return None


def expanded_start(command: Sequence[str], variables: Mapping[str, str]) -> StartCommand | None:
    """Like `parse_start_command`, with the variables substituted."""
    start, shell = parse_start_command(command), split_commands(command) != [list(command)]
    if start is None:
        return None
    return replace(
        start, flags=tuple((name, expand_variables(value, variables, shell=shell)) for name, value in start.flags)
    )


def locate_stores(command: Sequence[str], mounts: Sequence[tuple[str, str]]) -> Iterator[str | None]:
    """Yield for each --store its volume among the (name, path) mounts, `NO_VOLUME`, or None if that is unknown."""
    start = try_parse_start(command)
    for store in start.values(STORE) or [DEFAULT_STORE] if start else ():
        fields = (field.removeprefix("path=") for field in store.split(","))
        path = next((field for field in fields if "=" not in field), "/")
        if matches := [(len(at), name) for name, at in mounts if (WORKING_DIRECTORY / path).is_relative_to(at)]:
            yield max(matches)[1]
        else:  # a relative path may have another working directory
            yield NO_VOLUME if path.startswith("/") and "$" not in path else None


def _parse_flags(words: Sequence[str]) -> list[tuple[str, str]]:
    flags: list[tuple[str, str]] = []
    for word in words:
        name, equals, value = word.partition("=")
        if name.startswith("--") or name in SHORT_FLAGS:
            flags.append((SHORT_FLAGS.get(name, name), value if equals else ""))
        elif flags and not flags[-1][1] and flags[-1][0] not in SWITCHES:
            flags[-1] = (flags[-1][0], word)
        else:
            flags.append(("", word))
    return flags
