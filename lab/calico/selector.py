"""Parse Calico label selectors into predicates over labels.

The grammar follows Calico's documentation: `all()`, `global()`, `has(k)`, `k == 'v'`, `k != 'v'`, `k in {'a', 'b'}`,
`k not in {...}`, `k contains 'v'`, `k starts with 'v'`, `k ends with 'v'`, `!`, `&&`, `||` and parentheses. The checks
have a separate parser, so that a bug in one cannot mask the same bug in the other.
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from lark import Lark, LarkError, Tree

type Labels = Mapping[str, str]
type Predicate = Callable[[Labels], bool]

_GRAMMAR = r"""
    ?any: all ("||" all)*
    ?all: term ("&&" term)*
    ?term: "!" term -> negation
        | "(" any ")"
        | CALL -> call
        | _HAS KEY ")" -> has
        | KEY (EQUALITY | SUBSTRING) STRING -> comparison
        | KEY MEMBERSHIP "{" (STRING ("," STRING)* ","?)? "}" -> comparison
    CALL.2: /(all|global)\([ \t]*\)/
    _HAS.2: "has("
    KEY: /[A-Za-z0-9_.\/-]+/
    EQUALITY: "==" | "!="
    SUBSTRING: /(contains|(starts|ends)[ \t]*with)\b/
    MEMBERSHIP: /(not[ \t]*)?in\b/
    STRING: /'[^']*'|"[^"]*"/
    %ignore /[ \t]+/
"""

_COMPARISONS: Mapping[str, Callable[[str | None, list[str]], bool]] = {
    "==": lambda value, operands: value in operands,
    "in": lambda value, operands: value in operands,
    "!=": lambda value, operands: value not in operands,
    "notin": lambda value, operands: value not in operands,
    "contains": lambda value, operands: value is not None and operands[0] in value,
    "startswith": lambda value, operands: value is not None and value.startswith(operands[0]),
    "endswith": lambda value, operands: value is not None and value.endswith(operands[0]),
}


class CalicoSelectorError(ValueError):
    """A selector has a syntax error. The message quotes the selector."""


@cache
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

    def compile_tree(tree: Tree[Any]) -> Predicate:
        terms = [compile_tree(child) for child in tree.children if isinstance(child, Tree)]
        match tree.data, [str(child) for child in tree.children if not isinstance(child, Tree)]:
            case "any", _:
                return lambda labels: any(term(labels) for term in terms)
            case "all", _:
                return lambda labels: all(term(labels) for term in terms)
            case "call", [call]:
                return lambda labels: not scope_label or (scope_label in labels) == call.startswith("all")
            case "has", [key]:
                return lambda labels: prefix + key in labels
            case "comparison", [key, operator, *quoted]:
                compare, operands = _COMPARISONS["".join(operator.split())], [literal[1:-1] for literal in quoted]
                return lambda labels: compare(labels.get(prefix + key), operands)
        return lambda labels: not terms[0](labels)

    try:
        return compile_tree(_parser().parse(text.strip(" \t") or "all()"))
    except LarkError as error:
        raise CalicoSelectorError(f"selector {text!r}: {str(error).splitlines()[0]}") from None


@cache
def _parser() -> Lark:
    return Lark(_GRAMMAR, start="any", parser="lalr")
