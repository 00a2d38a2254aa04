"""Keep GlobalNetworkSets equal to the addresses of labelled pods in other clusters.

The first argument is a JSON list with, for each set: name, selector, namespaces, account (each empty for any), cidr,
servers (URLs) and credentials (see `request`). While a cluster cannot be reached, its sets stay as they are.

The second lists, for each other cluster's token: servers, credentials, account (the API path of its ServiceAccount),
secret (the path of the local Secret that is mounted as the credentials) and key (in that Secret).
"""

from __future__ import annotations

import itertools
import json
import socket
import sys
import threading
import time
from base64 import b64encode
from http.client import HTTPException
from ipaddress import ip_address, ip_network
from typing import Any
from urllib.parse import quote

from meshproof.provision.incluster.api import request

READY_PORT = 8081
"""Accepts connections once every set has been written, and every token renewed."""

TOKEN_LIFETIME_S = 7 * 24 * 3600
"""How long a cluster, or this program, can be down before the add-on must issue new tokens."""

RENEWAL_INTERVAL_S = 20 * 60
"""An API server may shorten a token's lifetime, but not to less than an hour."""

RETRY_INTERVAL_S = 10
_ERRORS = (OSError, HTTPException, ValueError, TypeError, KeyError)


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
        except _ERRORS as error:
            sys.stderr.write(f"{source['name']} from {server}: {error}\n")
            time.sleep(1)


def renew(token: dict[str, Any], renewed: threading.Event) -> None:
    """Use a remote cluster's token to request its successor, forever. Set `renewed` after each renewal.

    The successor goes into the Secret, where it outlives this pod. The kubelet updates the mounted file from there.
    """
    spec = {"expirationSeconds": TOKEN_LIFETIME_S}
    body = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
    for server in itertools.cycle(token["servers"]):
        try:
            reply = request("POST", f"{token['account']}/token", body, server=server, credentials=token["credentials"])
            successor = b64encode(reply["status"]["token"].encode()).decode()
            request("PATCH", token["secret"], {"data": {token["key"]: successor}})
        except _ERRORS as error:
            expired = "; run `meshproof provision addons` again" if getattr(error, "code", None) == 401 else ""
            sys.stderr.write(f"renewing {token['key']} at {server}: {error}{expired}\n")
            time.sleep(RETRY_INTERVAL_S)
        else:
            renewed.set()
            time.sleep(RENEWAL_INTERVAL_S)


def main(sources: list[dict[str, Any]], tokens: list[dict[str, Any]]) -> None:
    """Keep each GlobalNetworkSet and each token in its own thread, and serve the readiness probe once all succeeded."""
    succeeded = []
    for task, items in ((sync, sources), (renew, tokens)):
        for item in items:
            succeeded.append(threading.Event())
            threading.Thread(target=task, args=(item, succeeded[-1]), daemon=True).start()
    for event in succeeded:
        event.wait()
    with socket.create_server(("", READY_PORT)) as listener:
        while True:
            listener.accept()[0].close()


if __name__ == "__main__":
    main(json.loads(sys.argv[1]), json.loads(sys.argv[2]))
