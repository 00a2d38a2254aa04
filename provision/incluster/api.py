"""A minimal in-pod Kubernetes API client. `python_container` inlines this source in place of its import."""

import json
import os
import ssl
import urllib.request
from pathlib import Path
from typing import Any

SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount/"


def request(method: str, path: str, body: Any = None, *, server: str = "", credentials: str = SERVICE_ACCOUNT) -> Any:
    """Send a Kubernetes API request, and return the response's first JSON document; None if it is empty.

    For a Kubernetes watch request, that is the first event.

    Args:
        method: the HTTP method. PATCH sends a JSON merge patch.
        path: the URL path, with its query string.
        body: JSON data.
        server: a URL; by default the pod's own API server, by address, because DNS may be down.
        credentials: the common path prefix of the files "token" and "ca.crt".

    Raises:
        OSError: an error status, or no response for 30 s.
    """
    server = server or "https://{KUBERNETES_SERVICE_HOST}:{KUBERNETES_SERVICE_PORT}".format_map(os.environ)
    headers = {
        "Authorization": "Bearer " + Path(credentials + "token").read_text(encoding="ascii").strip(),
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
        "User-Agent": "meshproof",  # it becomes the field manager, and an unknown one refuses the next outage
    }
    data = None if body is None else json.dumps(body).encode()
    context = ssl.create_default_context(cafile=credentials + "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # on from Python 3.13; the CAs of older clusters fail it
    message = urllib.request.Request(server + path, data, headers, method=method)  # noqa: S310 - always https
    with urllib.request.urlopen(message, timeout=30, context=context) as response:  # noqa: S310
        return json.loads(response.readline() or "null")
