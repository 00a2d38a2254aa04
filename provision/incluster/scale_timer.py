"""Scale a workload back up after a delay. Arguments: its API path, seconds, replicas, its UID and its generation.

With the path alone, verify by a dry run that this pod could do it.
"""

import sys
import time
from http import HTTPStatus
from http.client import HTTPException

from meshproof.provision.incluster.api import request


def restore(path: str, replicas: int, uid: str, generation: int) -> None:
    """Scale the workload at the API `path` to `replicas` if it is at zero and still has this UID.

    If its generation is no longer `generation`, log that it was edited. Raises OSError, also on 409 Conflict.
    """
    scale = request("GET", f"{path}/scale")  # first, so that its resourceVersion also protects the next request
    metadata = request("GET", path)["metadata"]
    if scale["spec"].get("replicas") or metadata["uid"] != uid:
        return
    request("PUT", f"{path}/scale", {**scale, "spec": {"replicas": replicas}})
    if metadata["generation"] != generation:
        sys.stderr.write(f"{path}: scaled back to {replicas}; it was edited during the outage\n")


def dry_run(path: str) -> None:
    """Verify with a dry run that this pod may read and scale the workload at the API `path`. Raises OSError."""
    request("GET", path)
    scale = request("GET", f"{path}/scale")
    del scale["metadata"]["resourceVersion"]
    request("PUT", f"{path}/scale?dryRun=All", scale)


def main(path: str, seconds: str = "", replicas: str = "", uid: str = "", generation: str = "") -> None:
    """Scale a workload back after `seconds`, with retries while it exists. Without `seconds`, do a dry run."""
    if not seconds:
        dry_run(path)
        return
    time.sleep(float(seconds))
    while True:
        try:
            restore(path, int(replicas), uid, int(generation))
        except (OSError, HTTPException) as error:
            sys.stderr.write(f"{path}: {error}\n")
            if getattr(error, "code", None) == HTTPStatus.NOT_FOUND:
                return
            time.sleep(2)
        else:
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
