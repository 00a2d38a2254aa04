"""The stand-in operator: keep one pod of a PodTemplate, under a new random name each time. Runs in a pod.

Arguments: the namespace and name of the PodTemplate. An API error ends the process, and the kubelet restarts it.
"""

import json
import os
import secrets
import signal
import ssl
import sys
import time
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def _request(namespace: str, path: str, body: bytes | None = None) -> Any:
    headers = {"Authorization": f"Bearer {(_ACCOUNT / 'token').read_text()}", "Content-Type": "application/json"}
    server, context = os.environ["KUBERNETES_SERVICE_HOST"], ssl.create_default_context(cafile=_ACCOUNT / "ca.crt")
    request = Request(f"https://{server}/api/v1/namespaces/{namespace}/{path}", body, headers)
    with urlopen(request, timeout=5, context=context) as response:  # noqa: S310 - always HTTPS
        return json.load(response)


def _run(namespace: str, name: str) -> None:
    source = _request(namespace, f"podtemplates/{name}")
    pod, uid = source["template"], source["metadata"]["uid"]
    owners = [{"apiVersion": "v1", "kind": "PodTemplate", "name": name, "uid": uid, "controller": True}]
    while True:
        # A terminating pod counts, because it still uses the volume.
        if not any(pod["metadata"].get("ownerReferences") == owners for pod in _request(namespace, "pods")["items"]):
            pod["spec"]["hostname"] = f"{name}-{secrets.token_hex(3)}"
            pod["metadata"] |= {"name": pod["spec"]["hostname"], "ownerReferences": owners}
            _request(namespace, "pods", json.dumps(pod).encode())
        time.sleep(1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # PID 1 has no default action
    _run(*sys.argv[1:])
