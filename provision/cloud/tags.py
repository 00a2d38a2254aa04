"""The tags that mark cloud resources as managed by meshproof, or as opted in to outages."""

from collections.abc import Mapping

ENVIRONMENT_TAG, RUN_TAG, EXPIRES_TAG = "meshproof-environment", "meshproof-run", "meshproof-expires"
OUTAGES_TAG = "meshproof-outages"
"""Opts a resource in to outages; the value is the environment's name. It never permits deleting the resource."""


def run_name(tags: Mapping[str, str]) -> str:
    """Return the name that `up` gives to the resource group, or the VPCs, of the run with these tags."""
    return f"meshproof-{tags[ENVIRONMENT_TAG]}-{tags[RUN_TAG]}"


ROLLBACK_TAG = "meshproof-rollback"
"""Marks a resource that an outage has changed, until the rollback. Details are in tags with this prefix."""
