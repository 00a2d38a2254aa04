"""The sections `scope` and `waivers`: what a run must verify, and which violations are accepted."""

from __future__ import annotations

from pydantic import Field

from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import Day, Line, Word


class ScopeSettings(Section):
    """Changes to the default scope, which is everything that the file describes and that needs no opt-in."""

    include: tuple[Word, ...] = Field(
        default=(),
        description="requirements or areas that must be verified even if they need an opt-in, or all",
        examples=[["DB-SURV"]],
    )
    exclude: tuple[Word, ...] = Field(
        default=(), description="requirements or areas that need not be verified, or all", examples=[["SEC-TLS-008"]]
    )


class WaiverSettings(Section):
    """An accepted violation. It is reported as waived, never as met."""

    requirement: Word = Field(description="the requirement's id", examples=["NET-ROUTE-004"])
    object: Line = Field(
        description="the object in violation, as the report names it; * matches any text",
        examples=["cluster us-east-1"],
    )
    reason: Line = Field(description="why the violation is accepted", examples=["second reflector is on order"])
    owner: Line = Field(description="who accepts it", examples=["network-team"])
    expiry: Day = Field(description="the last day (UTC) on which the waiver is valid", examples=["2027-03-31"])
