"""The tags that mark cloud resources as managed by meshproof, or as opted in to outages."""

ENVIRONMENT_TAG, RUN_TAG, EXPIRES_TAG = "meshproof-environment", "meshproof-run", "meshproof-expires"
OUTAGES_TAG = "meshproof-outages"
"""Opts a resource in to outages; the value is the environment's name. It never permits deleting the resource."""

ROLLBACK_TAG = "meshproof-rollback"
"""Marks a resource that an outage has changed, until the rollback. Details are in tags with this prefix."""
