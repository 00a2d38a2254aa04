"""Exceptions that end a check as violated or inconclusive."""

from __future__ import annotations


class RequirementViolated(AssertionError):  # noqa: N818 - named for the verdict, like its siblings
    """A requirement is violated."""


class RequirementInconclusive(Exception):  # noqa: N818
    """A requirement could not be verified."""
