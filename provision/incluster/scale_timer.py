"""Scale a workload back up after a delay. Arguments: the path of its scale subresource, replicas, seconds.

With the path alone, verify by a dry run that this pod could do it.
"""

import sys
import time
from http.client import HTTPException

from meshproof.provision.incluster.api import request


def restore(path: str, replicas: int) -> None:
    """Scale to `replicas` if the workload is still at zero; retry until the API server accepts it."""
    while True:
        try:
            scale = request("GET", path)
            if not scale["spec"].get("replicas"):
                request("PUT", path, {**scale, "spec": {"replicas": replicas}})
        except (OSError, HTTPException) as error:
            sys.stderr.write(f"{path}: {error}\n")
            time.sleep(2)
        else:
            return


def main(path: str, replicas: str = "", seconds: str = "") -> None:
    """Run the timer, or the dry run."""
    if replicas:
        time.sleep(float(seconds))
        restore(path, int(replicas))
    else:
        scale = request("GET", path)
        del scale["metadata"]["resourceVersion"]
        request("PUT", f"{path}?dryRun=All", scale)


if __name__ == "__main__":
    main(*sys.argv[1:])
