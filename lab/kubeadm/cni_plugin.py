#!/usr/bin/python3 -IS
"""The CNI plugin (specification 1.0.0) of the simulated Calico and Cilium: pass each call to `mesh.CniServer`.

containerd runs this script several times for every pod. Importing `json`, `os` and `socket` would slow every call,
so it sends its environment as it is, and prints the reply as it is.
"""

import _socket
import sys

SOCKET = "/var/run/lab-cni/cni.sock"
VERSION = "1.0.0"
TRY_AGAIN_LATER = 11
"""The specification's error code for a transient condition."""


def main() -> int:
    """Forward this CNI call to the lab's CNI server, print its reply, and return 0, or 1 if the reply is an error."""
    try:
        with open("/proc/self/environ", "rb") as environment:  # noqa: PTH123 - no imports
            connection = _socket.socket(_socket.AF_UNIX)
            connection.connect(SOCKET)
            connection.sendall(environment.read())
            connection.shutdown(_socket.SHUT_WR)
        reply = connection.recv(1 << 16, _socket.MSG_WAITALL).decode()
    except OSError:
        reply = ""
    reply = reply or f'{{"cniVersion": "{VERSION}", "code": {TRY_AGAIN_LATER}, "msg": "no reply on {SOCKET}"}}'
    sys.stdout.write(reply)
    return int('"code":' in reply)


if __name__ == "__main__":
    sys.exit(main())
