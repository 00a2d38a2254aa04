"""Reading a cluster's API as its administrator, without the price of importing a client library."""

import http.client
import json
import ssl
from typing import Any
from urllib.parse import urlsplit

from meshproof.lab.runtime.identities import ADMIN, ClusterPki
from meshproof.lab.runtime.paths import LabFolder

_TIMEOUT_S = 5.0


class UnreadableError(Exception):
    """The API server did not respond, or responded with a status other than 200."""


class AdminReader:
    """A minimal read-only client for a lab cluster's Kubernetes API, authenticated as the administrator."""

    def __init__(self, folder: LabFolder, region: str, server: str) -> None:
        pki, url = ClusterPki(folder.pki / region), urlsplit(server)
        self.region = region
        self._server = server
        self._headers = {"Authorization": f"Bearer {pki.token(ADMIN)}", "Accept": "application/json"}
        self._connection = http.client.HTTPSConnection(
            url.hostname or "", url.port, timeout=_TIMEOUT_S, context=ssl.create_default_context(cafile=pki.ca)
        )

    def items(self, path: str) -> list[dict[str, Any]]:
        """Return the objects of the list at an API path.

        Raises:
            UnreadableError: there is no answer, or it is not 200.
        """
        try:
            self._connection.request("GET", path, headers=self._headers)
            response = self._connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            raise UnreadableError(f"{self.region}: the API server at {self._server} does not answer: {error}") from None
        if response.status != http.client.OK:
            text = body[:200].decode(errors="replace")
            raise UnreadableError(f"{self.region}: GET {path} gave {response.status}: {text}")
        return list(json.loads(body)["items"])
