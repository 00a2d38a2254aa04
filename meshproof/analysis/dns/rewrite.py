"""Model the effect of the CoreDNS `rewrite` plugin on an A query (https://coredns.io/plugins/rewrite/).

Whether the response is rewritten back is observed by queries, not modeled.
"""

import re
from dataclasses import dataclass

from meshproof.analysis.parsers.corefile import Directive, ServerBlock, normalize_dns_name

_PATTERNS = {"exact": "^{}$", "prefix": "^{}", "suffix": "{}$", "substring": "{}"}
_ALWAYS, _NEVER = re.compile(""), re.compile("(?!)")


@dataclass(frozen=True)
class RewriteRule:
    """A rule that sets `field` to `value` if `pattern` matches the query name with its trailing dot."""

    field: str
    pattern: re.Pattern[str]
    stops: bool
    value: str = ""
    is_regex: bool = False

    def rename(self, match: re.Match[str]) -> str:
        """Return the new name. A regex rule replaces the whole name, the others only what they match."""
        name = _absolute(self.value)
        if not self.is_regex:
            return name.join(self.pattern.split(match.string))
        for number, group in enumerate((match[0], *match.groups(""))):
            name = name.replace(f"{{{number}}}", group)
        return name


def parse_rewrite(directive: Directive) -> RewriteRule | None:
    """Parse the inline or block form of a rule. Return None if its effect is not modeled."""
    words = [*directive.arguments, *(word for line in directive.block for word in (line.name, *line.arguments))]
    mode = words.pop(0).lower() if words and words[0].lower() in ("stop", "continue") else "stop"
    # Python would misread POSIX character classes, and the server's environment is unknown.
    if len(words) < 3 or any("[:" in word or "{$" in word for word in words):
        return None
    field, stops = words.pop(0).lower(), mode == "stop"
    if field == "edns0":
        return RewriteRule(field, _ALWAYS, stops)
    if field in ("type", "class") and words[0].upper() not in ("A", "IN"):
        return RewriteRule(field, _NEVER, stops)
    kind, text, value = ("exact", *words) if len(words) == 2 else (words[0].lower(), words[1], words[2])
    if field != "name" and not (field == "ttl" and value.isdigit()):
        return None
    try:
        pattern = re.compile(text if kind == "regex" else _PATTERNS[kind].format(re.escape(_absolute(text))))
    except (re.error, KeyError):
        return None
    return RewriteRule(field, pattern, stops, value, kind == "regex")


def rewrite_query(block: ServerBlock, name: str) -> tuple[str, int | None]:
    """Return the name that the block's later plugins see, and the TTL in seconds if a rule sets one."""
    ttl = None
    for rule in filter(None, map(parse_rewrite, block.all("rewrite"))):
        if match := rule.pattern.search(_absolute(name)):
            if rule.field == "name":
                name = normalize_dns_name(rule.rename(match))
            elif rule.field == "ttl":
                ttl = max(ttl or 0, int(rule.value))
            if rule.stops:
                break
    return name, ttl


def _absolute(name: str) -> str:
    """CoreDNS appends the dot to prefixes and substrings too, so they match only up to the end of a label."""
    return f"{name.lower().removesuffix('.')}."
