"""Recognize errors with which a healthy database refuses a request. They prove nothing about it or the network."""

from collections.abc import Iterable

THROTTLED = "concurrently open transactions"
"""The text in an error that tells licence throttling from an unlicensed feature, which has the same SQLSTATE."""

_GUARDRAIL = "a guardrail or limit of the server refused it: raise that for the user of database.access"
_REASONS = {
    "28": "the login was rejected: check database.access",
    "42501": "the user of database.access lacks a privilege",
    "0A000": "the server does not support this, for example in a virtual cluster",
    "XXC": "the cluster lacks a licence for this",
    **dict.fromkeys(("53300", "53400", "54", "P0003"), _GUARDRAIL),
}
"""The reason for a refusal by SQLSTATE or its prefix (PostgreSQL manual, appendix A; CockroachDB adds XXC)."""

MISMATCHES = ("42", "22", "0A", "3D", "3F")
"""The SQLSTATE classes of a statement whose syntax, values or names the server does not know."""


def with_sqlstate(message: str, code: str) -> str:
    """Append "(SQLSTATE 28P01)" to an error message, unless it has that already or there is no code."""
    suffix = f" (SQLSTATE {code})"
    return message + suffix if code and suffix not in message else message


def explain_refusal(message: str, code: str) -> str:
    """Return "REASON: MESSAGE" if the database refused on purpose (login, privilege, limit); otherwise "".

    `message` and `code` are the text and the SQLSTATE of the error.
    """
    reason = _reason(code)
    if code and THROTTLED in message:
        reason = "the cluster is throttled: install a licence, or allow its telemetry"
    return f"{reason}: {with_sqlstate(message, code)}" if reason else ""


def explain_rejection(message: str, code: str) -> str:
    """Return "REASON: MESSAGE" if the database refused a statement or does not know its syntax; otherwise "".

    `message` and `code` are the text and the SQLSTATE of the error. Do not use this for a statement that worked before
    an outage: the server evidently knows that syntax.
    """
    if (refusal := explain_refusal(message, code)) or not code.startswith(MISMATCHES):
        return refusal
    return f"meshproof's statement does not match this server (see `meshproof doctor`): {with_sqlstate(message, code)}"


def deciding_code(codes: Iterable[str]) -> str:
    """Return the SQLSTATE to report for several failed attempts; "" if none has one.

    That is the first code of a deliberate refusal (login, privilege, limit) or, without one, the first code.
    """
    return max(filter(None, codes), key=lambda code: bool(_reason(code)), default="")


def _reason(code: str) -> str:
    return next((reason for start, reason in _REASONS.items() if code.startswith(start)), "")
