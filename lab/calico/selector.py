"""Parse Calico label selectors into predicates over labels.

The grammar follows Calico's documentation: `all()`, `global()`, `has(k)`, `k == 'v'`, `k != 'v'`, `k in {'a', 'b'}`,
`k not in {...}`, `k contains 'v'`, `k starts with 'v'`, `k ends with 'v'`, `!`, `&&`, `||` and parentheses. The judges
have a separate parser, so that a bug in one cannot mask the same bug in the other.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import TypeAlias

Labels: TypeAlias = Mapping[str, str]
Predicate: TypeAlias = Callable[[Labels], bool]

_KEY = r"[A-Za-z0-9_./-]+"
_TOKEN = re.compile(
    rf"""[ \t]*(?:
      (?P<string>'[^']*'|"[^"]*")
    | (?P<symbol>==|!=|&&|\|\||[!(){{}},])
    | (?P<word>{_KEY})
    )""",
    re.VERBOSE,
)
_CALL = re.compile(r"(all|global)\([ \t]*\)|has\(")
_OPERATOR = re.compile(r"(?:(contains|in)|(starts|ends)[ \t]*(with)|(not)[ \t]*(in))(?![A-Za-z0-9_./-])")


class CalicoSelectorError(ValueError):
    """A selector has a syntax error. The message quotes the selector and the offending token."""


def parse_selector(text: str, *, prefix: str = "", scope_label: str = "") -> Predicate:
    """Parse a selector. As in Calico, an empty selector is equivalent to `all()`.

    Args:
        text: the selector.
        prefix: prepended to every key, to match labels inherited from a Namespace or ServiceAccount.
        scope_label: a label that `all()` requires and `global()` requires to be absent, which distinguishes
            namespaced from global resources. If empty, both match everything.

    Raises:
        CalicoSelectorError: the syntax is invalid.
    """
    return _SelectorParser(text, prefix, scope_label).parse()


def _match_all(_labels: Labels) -> bool:
    return True


class _SelectorParser:
    """A recursive descent parser with one method per grammar rule."""

    def __init__(self, text: str, prefix: str, scope_label: str) -> None:
        self._text = text
        self._prefix = prefix
        self._scope_label = scope_label
        self._position = 0

    def parse(self) -> Predicate:
        if not self._text.strip(" \t"):
            return self._all()
        predicate = self._any_of()
        if not self._at_end():
            raise self._error("end of input")
        return predicate

    def _at_end(self) -> bool:
        return not self._text[self._position :].strip(" \t")

    def _peek(self) -> re.Match[str] | None:
        return _TOKEN.match(self._text, self._position)

    def _error(self, expected: str) -> CalicoSelectorError:
        if self._at_end():
            return CalicoSelectorError(f"selector {self._text!r}: expected {expected}, found end of input")
        token = self._peek()
        if token is None:
            return CalicoSelectorError(f"selector {self._text!r}: cannot parse {self._text[self._position :]!r}")
        return CalicoSelectorError(f"selector {self._text!r}: expected {expected}, found {token.group().strip()}")

    def _accept(self, symbol: str) -> bool:
        token = self._peek()
        if token is None or token["symbol"] != symbol:
            return False
        self._position = token.end()
        return True

    def _expect(self, symbol: str) -> None:
        if not self._accept(symbol):
            raise self._error(repr(symbol))

    def _any_of(self) -> Predicate:
        terms = [self._all_of()]
        while self._accept("||"):
            terms.append(self._all_of())
        return terms[0] if len(terms) == 1 else lambda labels: any(term(labels) for term in terms)

    def _all_of(self) -> Predicate:
        terms = [self._not()]
        while self._accept("&&"):
            terms.append(self._not())
        return terms[0] if len(terms) == 1 else lambda labels: all(term(labels) for term in terms)

    def _not(self) -> Predicate:
        if self._accept("!"):
            inner = self._not()
            return lambda labels: not inner(labels)
        if self._accept("("):
            inner = self._any_of()
            self._expect(")")
            return inner
        return self._call() or self._comparison()

    def _call(self) -> Predicate | None:
        self._skip_whitespace()
        token = _CALL.match(self._text, self._position)
        if token is None:
            return None
        self._position = token.end()
        if token[1]:
            return self._all() if token[1] == "all" else self._global()
        key = self._key()
        self._expect(")")
        return lambda labels: key in labels

    def _all(self) -> Predicate:
        scope_label = self._scope_label
        return (lambda labels: scope_label in labels) if scope_label else _match_all

    def _global(self) -> Predicate:
        scope_label = self._scope_label
        return (lambda labels: scope_label not in labels) if scope_label else _match_all

    def _comparison(self) -> Predicate:
        key = self._key()
        if self._accept("=="):
            value = self._string()
            return lambda labels: labels.get(key) == value
        if self._accept("!="):
            value = self._string()
            return lambda labels: labels.get(key) != value
        match self._operator():
            case "in":
                values = self._strings()
                return lambda labels: labels.get(key) in values
            case "not in":
                values = self._strings()
                return lambda labels: labels.get(key) not in values
            case "contains":
                value = self._string()
                return lambda labels: key in labels and value in labels[key]
            case "starts with":
                value = self._string()
                return lambda labels: key in labels and labels[key].startswith(value)
            case _:
                value = self._string()
                return lambda labels: key in labels and labels[key].endswith(value)

    def _operator(self) -> str:
        self._skip_whitespace()
        token = _OPERATOR.match(self._text, self._position)
        if token is None:
            raise self._error("an operator")
        self._position = token.end()
        return " ".join(filter(None, token.groups()))

    def _skip_whitespace(self) -> None:
        while self._text[self._position : self._position + 1] in (" ", "\t"):
            self._position += 1

    def _key(self) -> str:
        token = self._peek()
        if token is None or token["word"] is None:
            raise self._error("a label key")
        self._position = token.end()
        return self._prefix + token["word"]

    def _string(self) -> str:
        token = self._peek()
        if token is None or token["string"] is None:
            raise self._error("a quoted value")
        self._position = token.end()
        return token["string"][1:-1]

    def _strings(self) -> frozenset[str]:
        self._expect("{")
        values = set()
        while not self._accept("}"):
            values.add(self._string())
            if not self._accept(","):
                self._expect("}")
                break
        return frozenset(values)
