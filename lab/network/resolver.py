"""The upstream DNS resolver in the lab nodes' /etc/resolv.conf.

`python -m meshproof.lab.network.resolver NAME` resolves NAME to the egress target and returns NXDOMAIN for
all other names.
"""

import os
import sys

from meshproof.lab.runtime import netns
from meshproof.lab.topology import EGRESS, INTERNET, RESOLVER

RESOLV_CONF = f"nameserver {RESOLVER}\n"


def serve(name: str) -> None:
    """Replace this process with a dnsmasq in the `internet` network namespace that resolves only the host `name`.

    The answer is the address of the lab's egress target.
    """
    options = {
        "conf-file": os.devnull,
        "host-record": f"{name},{EGRESS.address}",
        "listen-address": str(RESOLVER),
        "local": "/#/",
        "group": "root",
        "user": "root",
    }
    flags = ("no-daemon", "no-resolv", "no-hosts", "bind-interfaces")
    argv = ["dnsmasq", *(f"--{key}={value}" for key, value in options.items()), *(f"--{flag}" for flag in flags)]
    program, *arguments = netns.command(INTERNET, argv)
    os.execvp(program, [program, *arguments])  # noqa: S606 - no shell needed


if __name__ == "__main__":
    serve(sys.argv[1])
