"""The syntax of Calico selectors: their tree, matching, canonical formatting and parsing.

The lexer is contextual because operators are not reserved words: `in == "x"` tests a label named `in`. Only spaces and
tabs are whitespace, so the trailing newline of a folded YAML block is a syntax error.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Any

from lark import Lark, Token, Transformer, UnexpectedCharacters, UnexpectedInput, UnexpectedToken, v_args

from meshproof.analysis.policy.sets import IntervalSet

type Labels = Mapping[str, str]
type Predicate = Callable[[Labels], bool]

_GRAMMAR = r"""
?start: disjunction
?disjunction: conjunction ("||" conjunction)*
?conjunction: negated ("&&" negated)*
?negated: BANG+ primary             -> negation
        | primary
?primary: "(" disjunction ")"
        | ALL                       -> all_call
        | GLOBAL                    -> global_call
        | HAS NAME ")"              -> has
        | NAME (EQUAL | NOT_EQUAL | CONTAINS | STARTS_WITH | ENDS_WITH) TEXT -> comparison
        | NAME (IN | NOT_IN) items  -> membership
items: "{" (TEXT ("," TEXT)* ","?)? "}"

BANG: "!"
EQUAL: "=="
NOT_EQUAL: "!="
ALL.1: /all\([ \t]*\)/
GLOBAL.1: /global\([ \t]*\)/
HAS.1: /has\(/
CONTAINS: /contains(?![A-Za-z0-9_.\/-])/
STARTS_WITH: /starts[ \t]*with(?![A-Za-z0-9_.\/-])/
ENDS_WITH: /ends[ \t]*with(?![A-Za-z0-9_.\/-])/
IN: /in(?![A-Za-z0-9_.\/-])/
NOT_IN: /not[ \t]*in(?![A-Za-z0-9_.\/-])/
NAME: /[A-Za-z0-9_.\/-]{1,512}(?![A-Za-z0-9_.\/-])/
TEXT: /'[^']*'|"[^"]*"/
%ignore /[ \t]+/
"""

_TERMINAL_NAMES = {
    "NAME": "a label key",
    "TEXT": "a quoted string",
    "HAS": "has(",
    "ALL": "all()",
    "GLOBAL": "global()",
    "BANG": "!",
    "EQUAL": "==",
    "CONTAINS": "contains",
    "STARTS_WITH": "starts with",
    "ENDS_WITH": "ends with",
    "IN": "in",
    "NOT_IN": "not in",
    "LPAR": "(",
    "RPAR": ")",
    "LBRACE": "{",
    "RBRACE": "}",
    "COMMA": ",",
    "$END": "end of input",
}
"""Display names of terminals for error messages."""


@dataclass(frozen=True)
class Selector:
    """A condition on the labels of one object. Equality is structural."""

    @cached_property
    def matches(self) -> Predicate:
        """A function that returns whether a mapping of labels matches this selector."""
        return _compile(self)

    @cached_property
    def canonical(self) -> str:
        """The selector as text in Calico's canonical form: double quotes, sorted sets, every group in parentheses."""
        return _canonical(self)

    def map_leaves(self, transform: Callable[[Selector], Selector]) -> Selector:
        """Return a copy with `transform` applied to every leaf."""
        return transform(self)


@dataclass(frozen=True)
class All(Selector):
    """Calico's selector `all()`, which matches everything."""


@dataclass(frozen=True)
class Global(Selector):
    """`global()`: always true, unless it is rewritten as part of a rule's namespaceSelector."""


@dataclass(frozen=True)
class LabelTest(Selector):
    """A test of one label."""

    key: str


@dataclass(frozen=True)
class Has(LabelTest):
    """`has(key)`: the label is present, even if empty."""


@dataclass(frozen=True)
class Comparison(LabelTest):
    """A comparison of a label value with a string."""

    text: str


class Equal(Comparison):
    """The selector `key == "text"`: the label has this value."""


class NotEqual(Comparison):
    """`key != "text"`; also matches if the label is absent."""


class Contains(Comparison):
    """The selector `key contains "text"`: the label's value has this substring."""


class StartsWith(Comparison):
    """The selector `key starts with "text"`: the label's value has this prefix."""


class EndsWith(Comparison):
    """The selector `key ends with "text"`: the label's value has this suffix."""


@dataclass(frozen=True)
class Membership(LabelTest):
    """A set membership test of a label value."""

    values: frozenset[str]


class In(Membership):
    """`key in {"a", "b"}`; the empty set matches nothing."""


class NotIn(Membership):
    """`key not in {"a", "b"}`; also matches if the label is absent."""


@dataclass(frozen=True)
class Within(LabelTest):
    """A numeric attribute of a flow, such as its port, is one of `numbers`. Not part of Calico's selector syntax."""

    numbers: IntervalSet


@dataclass(frozen=True)
class Not(Selector):
    """The selector `!term`, which matches if `term` does not."""

    term: Selector

    def map_leaves(self, transform: Callable[[Selector], Selector]) -> Selector:
        """Return a copy with `transform` applied to every leaf."""
        return Not(self.term.map_leaves(transform))


@dataclass(frozen=True)
class Group(Selector):
    """Terms joined by one Boolean operator."""

    terms: tuple[Selector, ...]

    def map_leaves(self, transform: Callable[[Selector], Selector]) -> Selector:
        """Return a copy with `transform` applied to every leaf."""
        return type(self)(tuple(term.map_leaves(transform) for term in self.terms))


class And(Group):
    """The selector `a && b`, which matches if all its terms do."""


class Or(Group):
    """The selector `a || b`, which matches if any of its terms does."""


_OPERATORS = {
    Equal: "==",
    NotEqual: "!=",
    Contains: "contains",
    StartsWith: "starts with",
    EndsWith: "ends with",
    In: "in",
    NotIn: "not in",
    And: " && ",
    Or: " || ",
}
_COMPARISONS = {_OPERATORS[kind]: kind for kind in (Equal, NotEqual, Contains, StartsWith, EndsWith)}


def _compile(selector: Selector) -> Predicate:
    match selector:
        case LabelTest():
            return _compile_label_test(selector)
        case Not(term):
            matches = term.matches
            return lambda labels: not matches(labels)
        case And(terms):
            tests = [term.matches for term in terms]
            return lambda labels: all(test(labels) for test in tests)
        case Or(terms):
            tests = [term.matches for term in terms]
            return lambda labels: any(test(labels) for test in tests)
    return lambda labels: True


def _compile_label_test(test: LabelTest) -> Predicate:
    match test:
        case Has(key):
            return lambda labels: key in labels
        case Equal(key, text):
            return lambda labels: labels.get(key) == text
        case NotEqual(key, text):
            return lambda labels: labels.get(key) != text
        case Contains(key, text):
            return lambda labels: (value := labels.get(key)) is not None and text in value
        case StartsWith(key, text):
            return lambda labels: (value := labels.get(key)) is not None and value.startswith(text)
        case EndsWith(key, text):
            return lambda labels: (value := labels.get(key)) is not None and value.endswith(text)
        case In(key, values):
            return lambda labels: labels.get(key) in values
        case NotIn(key, values):
            return lambda labels: labels.get(key) not in values
        case Within(key, numbers):
            return lambda labels: int(labels[key]) in numbers
    return lambda labels: True


def _canonical(selector: Selector) -> str:
    match selector:
        case Has(key):
            return f"has({key})"
        case Comparison(key, text):
            return f"{key} {_OPERATORS[type(selector)]} {_quoted(text)}"
        case Membership(key, values):
            return f"{key} {_OPERATORS[type(selector)]} {{{', '.join(map(_quoted, sorted(values)))}}}"
        case Not(term):
            return f"!{term.canonical}"
        case Group(terms):
            return f"({_OPERATORS[type(selector)].join(term.canonical for term in terms)})"
        case Global():
            return "global()"
    return "all()"


def conjoin(*terms: Selector) -> Selector:
    """Return the conjunction of the terms; `all()` if there are none."""
    return terms[0] if len(terms) == 1 else And(terms) if terms else All()


def leaves(selector: Selector) -> Iterator[Selector]:
    """Yield the leaf terms of a selector."""
    if isinstance(selector, Group):
        for term in selector.terms:
            yield from leaves(term)
    elif isinstance(selector, Not):
        yield from leaves(selector.term)
    else:
        yield selector


def conjuncts(selector: Selector) -> list[Selector]:
    """Return the terms that a selector joins with `&&`, at any depth; the selector itself if it is no conjunction."""
    return [part for term in selector.terms for part in conjuncts(term)] if isinstance(selector, And) else [selector]


def _quoted(text: str) -> str:
    return f"'{text}'" if '"' in text else f'"{text}"'


class SelectorError(ValueError):
    """A selector has a syntax error.

    Attributes:
        column: the 1-based position of the error in `text`.
        expected: the tokens that are valid there.
    """

    def __init__(self, text: str, column: int, expected: tuple[str, ...]) -> None:
        self.text = text
        self.column = column
        self.expected = expected
        found = repr(text[column - 1]) if column <= len(text) else "end of input"
        super().__init__(
            f"invalid selector {text!r} at column {column}: found {found}, expected {' or '.join(expected)}"
        )


@lru_cache(maxsize=16384)
def parse_selector(text: str) -> Selector:
    """Parse a selector. An empty or blank text is equivalent to `all()`.

    Raises:
        SelectorError: the syntax is invalid.
    """
    if not text.strip(" \t"):
        return All()
    try:
        selector: Selector = _parser().parse(text)  # type: ignore[assignment]  # the transformer makes a Selector
    except UnexpectedInput as error:
        raise SelectorError(text, _error_column(error, text), _expected(error)) from error
    return selector


def _error_column(error: UnexpectedInput, text: str) -> int:
    at_end = isinstance(error, UnexpectedToken) and error.token.type == "$END"
    return len(text) + 1 if at_end or error.pos_in_stream is None else error.pos_in_stream + 1


def _expected(error: UnexpectedInput) -> tuple[str, ...]:
    names: set[str] = set()
    if isinstance(error, UnexpectedCharacters):
        names = set(error.allowed or ())
    elif isinstance(error, UnexpectedToken):
        names = set(error.accepts or error.expected)
    return tuple(sorted({_terminal_name(name) for name in names - {"__IGNORE_0"}}))


@lru_cache(maxsize=1)
def _parser() -> Lark:
    return Lark(_GRAMMAR, parser="lalr", transformer=_SelectorBuilder())


def _terminal_name(name: str) -> str:
    """Return the display name of a terminal; for Lark's anonymous terminals, the pattern."""
    if name in _TERMINAL_NAMES:
        return _TERMINAL_NAMES[name]
    return next(str(terminal.pattern.value) for terminal in _parser().terminals if terminal.name == name)


@v_args(inline=True)
class _SelectorBuilder(Transformer):  # type: ignore[type-arg]
    """Builds `Selector` nodes from grammar rules."""

    def TEXT(self, token: Token) -> str:  # noqa: N802  lark calls it by the terminal's name
        return str(token)[1:-1]

    def NAME(self, token: Token) -> str:  # noqa: N802
        return str(token)

    def items(self, *items: str) -> frozenset[str]:
        return frozenset(items)

    def disjunction(self, *terms: Selector) -> Selector:
        return Or(terms)

    def conjunction(self, *terms: Selector) -> Selector:
        return And(terms)

    def negation(self, *parts: Any) -> Selector:
        """Return the selector after a run of `!`, negated if their number is odd, as Calico's parser does."""
        *bangs, term = parts
        selector: Selector = term
        return Not(selector) if len(bangs) % 2 else selector

    def all_call(self, token: Token) -> Selector:
        return All()

    def global_call(self, token: Token) -> Selector:
        return Global()

    def has(self, token: Token, key: str) -> Selector:
        return Has(key)

    def comparison(self, key: str, operator: Token, text: str) -> Selector:
        return _COMPARISONS[_terminal_name(operator.type)](key, text)

    def membership(self, key: str, operator: Token, items: frozenset[str]) -> Selector:
        return In(key, items) if operator.type == "IN" else NotIn(key, items)
