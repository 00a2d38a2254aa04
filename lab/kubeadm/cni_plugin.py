#!/usr/bin/python3 -IS
"""The CNI plugin (specification 1.0.0) of the simulated Calico and Cilium: pass each call to `mesh.CniServer`.

containerd runs this script on the node, so it uses only the standard library.
"""

import json
import os
import socket
import sys

SOCKET = "/var/run/lab-cni/cni.sock"
VERSION = "1.0.0"
TRY_AGAIN_LATER = 11
"""The specification's error code for a transient condition."""


def main() -> int:
    """Print the result or the error, and return the exit code."""
    result: dict[str, object] = {"supportedVersions": [VERSION]}
    if os.environ.get("CNI_COMMAND") != "VERSION":
        request = {name: value for name, value in os.environ.items() if name.startswith("CNI_")}
        try:
            with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as reply:
                connection.connect(SOCKET)
                connection.sendall(json.dumps(request).encode() + b"\n")
                result = json.loads(reply.readline())
        except (OSError, ValueError) as error:
            result = {"code": TRY_AGAIN_LATER, "msg": f"no reply on {SOCKET}: {error}"}
    json.dump({"cniVersion": VERSION, **result}, sys.stdout)
    return int("code" in result)


if __name__ == "__main__":
    sys.exit(main())
