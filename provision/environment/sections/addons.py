"""The environment file's `addons` section: add-ons to skip, and Helm chart overrides."""

from __future__ import annotations

from typing import Literal

from pydantic import Field, StrictBool

from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import FilePath

Addon = Literal["cni", "dns", "storage", "cockroachdb", "policy"]
ChartName = Literal["calico", "cilium", "cockroachdb"]


class AddonSettings(Section):
    """Exceptions to what the other sections imply. Attaching installs nothing and ignores this section."""

    skip: tuple[Addon, ...] = Field(default=(), description="add-ons that you install yourself", examples=[["storage"]])
    charts: dict[ChartName, FilePath] = Field(
        default_factory=dict,
        description="local Helm charts to use instead of the pinned ones",
        examples=[{"cilium": "cilium-1.18.12.tgz"}],
    )
    values: dict[ChartName, FilePath] = Field(
        default_factory=dict,
        description="Helm values files that override the generated values in every region",
        examples=[{"cockroachdb": "mirror.yaml"}],
    )
    license_file: FilePath | None = Field(
        default=None, description="a file with the CockroachDB licence key; without one, it throttles after 7 days"
    )
    bgp_password: StrictBool = Field(
        default=True, description="whether BGP sessions are signed (RFC 2385), which needs CONFIG_TCP_MD5SIG"
    )
