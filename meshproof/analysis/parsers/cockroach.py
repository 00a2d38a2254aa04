"""Parse the `cockroach start` command of a container, and the shell script around it without running anything."""

import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

SHELLS = ("sh", "bash", "dash", "ash")
ENTRY_POINT_SHELL = "shell"
"""With this argument cockroach.sh, the entrypoint of CockroachDB's image, passes the remaining ones to /bin/sh."""

_SEPARATORS = frozenset(";&|()<>\n")
_REDIRECTIONS = frozenset("<>")
_PLACEHOLDER = "\x00{}\x00"
"""Replaces a substitution during tokenization, because it may contain spaces, quotes and separators."""

PROGRAM = "cockroach"
STARTS = ("start", "start-single-node")
JOIN, STORE = "--join", "--store"
SHORT_FLAGS = {"-j": JOIN, "-s": STORE}
CLUSTER_NAME, PRINCIPAL_MAP = "--cluster-name", "--cert-principal-map"
DNS_SRV = "--experimental-dns-srv"
SWITCHES = (
    *(DNS_SRV, "--insecure", "--logtostderr", "--accept-sql-without-tls", "--disable-cluster-name-verification"),
    *("--unencrypted-localhost-http", "--accept-proxy-protocol-headers", "--redactable-logs", "--no-color"),
    *("--external-io-disable-http", "--external-io-disable-implicit-credentials", "--external-io-disabled"),
)
"""Common flags that do not take the next word as their value."""

WAL_FAILOVER, WAL_FAILOVER_VARIABLE = "--wal-failover", "COCKROACH_WAL_FAILOVER"
WORKING_DIRECTORY, DEFAULT_STORE = "/cockroach", "cockroach-data"
IN_MEMORY = "type=mem"

_PREFIXES = frozenset(
    {"if", "then", "elif", "else", "fi", "while", "until", "do", "done", "!"}
    | {"exec", "env", "tini", "dumb-init", "--"}
)
_PREPARATIONS = frozenset(
    {"export", "set", "ulimit", "umask", "echo", "printf", "sleep", "test", "[", "[[", "true"}
    | {"mkdir", "chmod", "chown", "cp", "cat", "getent", "nslookup"}
)
"""Commands that neither change the working directory, nor move or remove a store, nor set a variable unseen."""

_ASSIGNMENT = re.compile(r"(\w+)\+?=")

_REFERENCE = re.compile(r"\$\((\w+)\)|\$\{(\w+)\}|\$(\w+)")
"""A variable as Kubernetes expands it (group 1), or as a shell does."""


def split_commands(words: Sequence[str]) -> list[list[str]]:
    """Return the argv of each simple command in a `sh -c` script, or `[words]` if no shell is invoked.

    Substitutions such as "$(hostname -f)" and "${NAME}" are kept verbatim.

    Raises:
        ValueError: a quote or substitution is unterminated.
    """
    script = _script(words)
    return [list(words)] if script is None else [list(command) for command in _split_once(script)]


def _script(words: Sequence[str]) -> str | None:
    """Return the argument of a shell's -c option, which may be combined with others ("-ecx")."""
    shells = (*SHELLS, ENTRY_POINT_SHELL)
    # A wrapper such as env or tini may come first.
    first = next((index for index, word in enumerate(words) if word.rpartition("/")[2] in shells), len(words))
    for index, word in enumerate(words[first:], start=first):
        if word.startswith("-") and not word.startswith("--") and "c" in word:
            return words[index + 1] if index + 1 < len(words) else ""
    return None


@lru_cache(maxsize=256)
def _split_once(script: str) -> tuple[tuple[str, ...], ...]:
    """Return the words of each command of a shell script. Cached, as all pods of a StatefulSet have the same one."""
    return tuple(map(tuple, _split(script)))


def _split(script: str) -> Iterator[list[str]]:
    substitutions: list[str] = []
    text = _mask_substitutions(script.replace("\\\n", ""), substitutions)
    text = re.sub(r"#.*\n", "\\g<0>\n", text)  # shlex drops the newline that ends a comment, which joins two commands
    lexer = shlex.shlex(text, posix=True, punctuation_chars=";&|()<>\n")
    lexer.whitespace = " \t\r"
    lexer.whitespace_split = True
    lexer.commenters = "#"
    command: list[str] = []
    for token in lexer:
        if _REDIRECTIONS & set(token) and set(token) <= _SEPARATORS:
            next(lexer, None)  # the redirection's target
            if command and command[-1].isdigit():  # its file descriptor, as in "2>&1"
                command.pop()
        elif set(token) <= _SEPARATORS:
            if command:
                yield command
            command = []
        else:
            command.append(_restore_substitutions(token, substitutions))
    if command:
        yield command


def _mask_substitutions(text: str, substitutions: list[str]) -> str:
    """Return `text` with a placeholder for each shell substitution, and append the originals to `substitutions`."""
    out, index = [], 0
    while index < len(text):
        if text[index] == "\\":
            out.append(text[index : index + 2])
            index += 2
            continue
        end = _end_of_substitution(text, index)
        if end == index:
            out.append(text[index])
            index += 1
        else:
            out.append(_PLACEHOLDER.format(len(substitutions)))
            substitutions.append(text[index:end])
            index = end
    return "".join(out)


def _end_of_substitution(text: str, start: int) -> int:
    """Return the end offset of the substitution at `start`, or `start` if there is none."""
    if text[start] == "`":
        end = text.find("`", start + 1)
        if end < 0:
            raise ValueError("unterminated backquote")
        return end + 1
    opening = text[start : start + 2]
    if opening not in ("$(", "${"):
        return start
    brackets = {"$(": "()", "${": "{}"}[opening]
    depth = 0
    for index in range(start + 1, len(text)):
        depth += {brackets[0]: 1, brackets[1]: -1}.get(text[index], 0)
        if depth == 0:
            return index + 1
    raise ValueError(f"unterminated {opening}")


def _restore_substitutions(token: str, substitutions: Sequence[str]) -> str:
    parts = token.split("\x00")
    return "".join(substitutions[int(part)] if index % 2 else part for index, part in enumerate(parts))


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
    """Return (name, value) of the environment variables that `--join` and `--cluster-name` use.

    Variables that the container's shell script sets itself are left out.
    """
    used = join_references(command, {})
    return tuple((name, value) for name, value in environment.items() if name in used)


def join_references(command: Sequence[str], environment: Mapping[str, str]) -> set[str]:
    """Return the variables in `--join` and `--cluster-name` that neither `environment` nor the shell script sets."""
    start = try_parse_start(command)
    text = ",".join([*start.join_addresses, start.value(CLUSTER_NAME)]) if start else ""
    expanded = expand_variables(text, environment, shell=_script(command) is not None)
    used = {"".join(reference) for reference in _REFERENCE.findall(expanded)}
    return used.difference(_ASSIGNMENT.findall(" ".join(command)))


def try_parse_start(command: Sequence[str]) -> StartCommand | None:
    """Parse a container's `cockroach start` command; None if there is none, or if its script is malformed."""
    try:
        return parse_start_command(command)
    except ValueError:
        return None


def expanded_start(command: Sequence[str], variables: Mapping[str, str]) -> StartCommand | None:
    """Parse a container's `cockroach start` command and substitute the variables; None if there is none."""
    start, shell = parse_start_command(command), split_commands(command) != [list(command)]
    if start is None:
        return None
    return replace(
        start, flags=tuple((name, expand_variables(value, variables, shell=shell)) for name, value in start.flags)
    )


def store_paths(command: Sequence[str], variables: Mapping[str, str], *, working_directory: str | None) -> list[str]:
    """Return the absolute path, or `IN_MEMORY`, of each store and of a separate write-ahead log.

    Args:
        command: a container's command and args.
        variables: the literal values of its environment.
        working_directory: its workingDir; None for that of CockroachDB's image.

    Raises:
        ValueError: these do not determine the paths.
    """
    command = [expand_variables(word, variables, shell=False) for word in command]
    assigned = set(_ASSIGNMENT.findall(" ".join(command)))
    start = expanded_start(command, {name: value for name, value in variables.items() if name not in assigned})
    if start is None:
        raise ValueError("the container's command does not show `cockroach start`")
    if (programs := _programs(command)) not in ([PROGRAM], [start.verb]):
        raise ValueError(f"the container runs {', '.join(programs)}, and not just {PROGRAM}")
    if not all(re.fullmatch(r"--[\w-]*", name) for name, _ in start.flags):
        raise ValueError("an argument of `cockroach start` belongs to no flag, and may add one")
    default = f"${WAL_FAILOVER_VARIABLE}" if WAL_FAILOVER_VARIABLE in assigned else variables.get(WAL_FAILOVER_VARIABLE)
    failovers = start.values(WAL_FAILOVER) or [default or "disabled"]
    logs = [value for value in failovers if value.split(",")[0] not in ("among-stores", "disabled")]
    stores = start.values(STORE) or [DEFAULT_STORE]
    return [_store_path(store, working_directory or WORKING_DIRECTORY) for store in stores + logs]


def _programs(command: Sequence[str]) -> list[str]:
    """Return the programs that a container's command runs, except its shell and set-up commands such as `mkdir`."""

    def program(words: Sequence[str]) -> str:
        names = (posixpath.basename(word).removesuffix(".sh") for word in words if not _ASSIGNMENT.match(word))
        return next((name for name in names if name not in _PREFIXES), "")

    if program(command) not in (*SHELLS, ENTRY_POINT_SHELL, PROGRAM):
        return [program(command)]
    return [name for name in map(program, split_commands(command)) if name and name not in _PREPARATIONS]


def _store_path(store: str, working_directory: str) -> str:
    """Return the absolute path, or `IN_MEMORY`, of a `--store` value such as "attrs=ssd,path=/mnt/a"."""
    fields = [field.removeprefix("path=") for field in store.split(",")]
    if IN_MEMORY in fields:
        return IN_MEMORY
    paths = [field for field in fields if "=" not in field]
    if len(paths) != 1 or not re.fullmatch(r"[\w./=,:%+@-]+", store):
        raise ValueError(f"the store {store} is not a literal path")
    return posixpath.normpath(posixpath.join(working_directory, paths[0]))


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
