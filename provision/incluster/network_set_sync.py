"""Keep GlobalNetworkSets equal to the addresses of labelled pods in other clusters.

The argument is a JSON list with, for each set: name, selector, namespaces, account (each empty for any), cidr, servers
(URLs) and credentials (see `request`). While a cluster cannot be reached, its sets stay as they are.
"""

from __future__ import annotations

import itertools
import json
import socket
import sys
import threading
import time
from http.client import HTTPException
from ipaddress import ip_address, ip_network
from typing import Any
from urllib.parse import quote

from meshproof.provision.incluster.api import request

READY_PORT = 8081
"""Accepts connections once every set has been written."""


def addresses(pods: list[Any], cidr: str) -> list[str]:
    """Return the IPs of the pods that have not terminated, as /32s. Addresses outside `cidr` are ignored.

    A remote cluster is trusted only for its own pod CIDR.
    """
    running = (pod["status"].get("podIP") for pod in pods if pod["status"].get("phase") not in ("Succeeded", "Failed"))
    return sorted({f"{address}/32" for address in running if address and ip_address(address) in ip_network(cidr)})


def _in_scope(pod: Any, source: dict[str, Any]) -> bool:
    in_namespace = not source["namespaces"] or pod["metadata"]["namespace"] in source["namespaces"]
    return in_namespace and source["account"] in ("", pod["spec"].get("serviceAccountName"))


def sync(source: dict[str, Any], written: threading.Event) -> None:
    """Keep one GlobalNetworkSet equal to the IPs of remote pods, forever. Set `written` after each update.

    `source` has the set's name, the remote API servers and their credentials, and the pods' selector and CIDR.
    """
    pods = f"/api/v1/pods?labelSelector={quote(source['selector'])}"
    for server in itertools.cycle(source["servers"]):
        remote = {"server": server, "credentials": source["credentials"]}
        try:
            while True:
                pod_list = request("GET", pods, **remote)
                members = [pod for pod in pod_list["items"] if _in_scope(pod, source)]
                patch = {"spec": {"nets": addresses(members, source["cidr"])}}
                request("PATCH", f"/apis/projectcalico.org/v3/globalnetworksets/{source['name']}", patch)
                written.set()
                version = pod_list["metadata"]["resourceVersion"]
                request("GET", f"{pods}&watch=1&timeoutSeconds=25&resourceVersion={version}", **remote)
        except (OSError, HTTPException, ValueError, TypeError) as error:
            sys.stderr.write(f"{source['name']} from {server}: {error}\n")
            time.sleep(1)


def main(sources: list[dict[str, Any]]) -> None:
    """Sync each GlobalNetworkSet in its own thread, and serve the readiness probe once all are written."""
    written = {source["name"]: threading.Event() for source in sources}
    for source in sources:
        threading.Thread(target=sync, args=(source, written[source["name"]]), daemon=True).start()
    for event in written.values():
        event.wait()
    with socket.create_server(("", READY_PORT)) as listener:
        while True:
            listener.accept()[0].close()


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
