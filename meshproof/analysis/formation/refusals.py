"""Recognize errors with which a healthy database refuses a request. They prove nothing about it or the network."""

import re

THROTTLED = "concurrently open transactions"
"""Distinguishes licence throttling from an unlicensed feature, which has the same SQLSTATE."""

_SQLSTATE = re.compile(r"\(SQLSTATE (\w{5})\)")
_GUARDRAIL = "a guardrail or limit of the server refused it: raise that for the user of database.access"
_REASONS = {
    "28": "the login was rejected: check database.access",
    "42501": "the user of database.access lacks a privilege",
    "0A000": "the server does not support this, for example in a virtual cluster",
    "XXC": "the cluster lacks a licence for this",
    **dict.fromkeys(("53300", "53400", "54", "P0003"), _GUARDRAIL),
}
"""By SQLSTATE or its first characters (PostgreSQL manual, appendix A; CockroachDB adds class XXC)."""


def with_sqlstate(message: str, code: str) -> str:
    """Append "(SQLSTATE 28P01)" to an error message, unless it has that already or there is no code."""
    suffix = f" (SQLSTATE {code})"
    return message + suffix if code and suffix not in message else message


def explain_refusal(error: str) -> str:
    """Return an error text from `with_sqlstate` with its reason if it is a refusal, and otherwise ""."""
    if THROTTLED in error:
        return f"the cluster is throttled: install a licence, or allow its telemetry: {error}"
    codes = _SQLSTATE.findall(error)
    return next((f"{why}: {error}" for start, why in _REASONS.items() for code in codes if code.startswith(start)), "")
