"""The environment file's `outages` section: opt-ins for fault injection."""

from __future__ import annotations

from typing import Literal

from pydantic import Field, StrictBool

from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import AwsAccount, AzureSubscription, Duration, Word


class CloudOutageSettings(Section):
    """Allow outages through the cloud's API, of resources with the tag meshproof-outages=NAME."""

    account: AwsAccount | None = Field(default=None, description="on AWS: the account ID, in quotes")
    subscription: AzureSubscription | None = Field(default=None, description="on Azure: the subscription ID")
    modes: tuple[Literal["isolation", "power"], ...] = Field(
        default=("isolation", "power"), description="isolation partitions a region; power stops its machines"
    )


class OutageSettings(Section):
    """How outages are injected. All require --allow-disruption."""

    partition_image: Word | None = Field(
        default=None,
        description="an image with sh, sleep and nft; opts in to partitioning a region with a privileged DaemonSet",
        examples=["registry.example.net/nftables:1.1"],
    )
    hold: Duration | None = Field(
        default=None,
        description="minimum duration of a region's outage; by default 60s for CockroachDB and none for the stand-in",
        examples=["90s"],
    )
    timer: StrictBool | None = Field(
        default=None,
        description="whether a Job restores what is scaled to zero if the runner is lost; default with attach",
    )
    cloud: CloudOutageSettings | None = Field(default=None, description="opts in to outages through the cloud's API")
