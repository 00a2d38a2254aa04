"""Name and delete the CalicoNodeStatus objects of runs.

They have no namespace, so no Job can own them, and older releases of Calico remove their labels. Only the name shows
whose they are.
"""

import secrets
from datetime import UTC, datetime, timedelta
from http import HTTPStatus

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import suppress_status

RESOURCE = "caliconodestatuses"
API_VERSIONS = ("crd.projectcalico.org/v1", "projectcalico.org/v3")
"""The APIs of CalicoNodeStatus, by preference. The second is aggregated, so admission policies may not apply."""

NAME_PREFIX = "meshproof-"
ABANDONED_AFTER = timedelta(minutes=2)
"""The age at which a CalicoNodeStatus belongs to no concurrent run. A run keeps one only for seconds."""


def new_name() -> str:
    """Return a random name for a new CalicoNodeStatus."""
    return NAME_PREFIX + secrets.token_hex(6)


def collection(api_version: str) -> str:
    """Return the API path of the CalicoNodeStatus objects."""
    return f"/apis/{api_version}/{RESOURCE}"


def delete_abandoned(cluster: Cluster) -> str | None:
    """Delete the CalicoNodeStatus objects of killed runs. Return their API version; None if it is not served.

    Raises:
        ApiError: a request failed.
    """
    for api_version in API_VERSIONS:
        with suppress_status(HTTPStatus.NOT_FOUND):
            for status in cluster.items(collection(api_version)):
                name = status["metadata"]["name"]
                created = datetime.fromisoformat(status["metadata"]["creationTimestamp"])
                if name.startswith(NAME_PREFIX) and datetime.now(UTC) - created >= ABANDONED_AFTER:
                    cluster.delete(f"{collection(api_version)}/{name}")
            return api_version
    return None
