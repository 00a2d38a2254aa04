#!/usr/bin/env -S python3 -I -S
"""Forward a `cilium-dbg` or `cilium-health` command line to the node's agent and print the reply.

This script runs in the agent's pod, so it uses only the standard library.
"""

import json
import os
import socket
import sys

SOCKET = "/var/run/cilium/cilium.sock"


def main() -> int:
    """Send the command line to the node's Cilium agent, print its output and return its exit code; 1 if unreachable."""
    program = sys.argv[0].rpartition("/")[2]
    try:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(SOCKET)
            sock.sendall(json.dumps({"argv": [program, *sys.argv[1:]]}).encode() + b"\n")
            with sock.makefile("rb") as stream:
                reply = json.loads(stream.readline())
    except (OSError, ValueError) as error:
        reason = os.strerror(error.errno).lower() if isinstance(error, OSError) and error.errno else "no response"
        sys.stderr.write(
            f"Error: Cannot reach the agent: dial unix {SOCKET}: connect: {reason}\nIs the agent running?\n"
        )
        return 1
    sys.stdout.write(reply["out"])
    sys.stderr.write(reply["err"])
    return int(reply["code"])


if __name__ == "__main__":
    sys.exit(main())
