"""Split a container's shell script into simple commands, without expanding or running anything."""

import shlex
from collections.abc import Iterator, Sequence

SHELLS = ("sh", "bash", "dash", "ash")
ENTRY_POINT_SHELL = "shell"
"""With this argument cockroach.sh, the entrypoint of CockroachDB's image, passes the remaining ones to /bin/sh."""

_SEPARATORS = frozenset(";&|()<>\n")
_REDIRECTIONS = frozenset("<>")
_PLACEHOLDER = "\x00{}\x00"
"""Replaces a substitution during tokenization, because it may contain spaces, quotes and separators."""


def split_commands(words: Sequence[str]) -> list[list[str]]:
    """Return the argv of each simple command in a `sh -c` script, or `[words]` if no shell is invoked.

    Substitutions such as "$(hostname -f)" and "${NAME}" are kept verbatim.

    Raises:
        ValueError: a quote or substitution is unterminated.
    """
    script = _script(words)
    return [list(words)] if script is None else list(_split(script))


def _script(words: Sequence[str]) -> str | None:
    """Return the argument of a shell's -c option, which may be combined with others ("-ecx")."""
    shells = (*SHELLS, ENTRY_POINT_SHELL)
    # A wrapper such as env or tini may come first.
    first = next((index for index, word in enumerate(words) if word.rpartition("/")[2] in shells), len(words))
    for index, word in enumerate(words[first:], start=first):
        if word.startswith("-") and not word.startswith("--") and "c" in word:
            return words[index + 1] if index + 1 < len(words) else ""
    return None


def _split(script: str) -> Iterator[list[str]]:
    substitutions: list[str] = []
    text = _mask_substitutions(script.replace("\\\n", ""), substitutions)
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
    """Replace each substitution with a placeholder and append the original to `substitutions`."""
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
