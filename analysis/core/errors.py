"""Exceptions that end a check as violated or inconclusive."""

from __future__ import annotations


class RequirementViolated(AssertionError):  # noqa: N818 - named for the verdict, like its siblings
    """The environment does not keep a promise. An AssertionError, so that every report calls it a failure."""


class RequirementInconclusive(Exception):  # noqa: N818
    """It could not be told whether a promise is kept. Not an AssertionError: reports call it broken, not failed."""
