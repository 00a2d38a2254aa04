"""Determine a node's boot-time kernel settings from sysctl.d, modules-load.d and the k3s systemd units."""

import re
from pathlib import PurePosixPath

MODULE = "module br_netfilter"

SCRIPT = r"""
for file in /lib/sysctl.d/*.conf /usr/lib/sysctl.d/*.conf /usr/local/lib/sysctl.d/*.conf /etc/sysctl.d/*.conf \
    /etc/sysctl.conf /usr/lib/modules-load.d/*.conf /etc/modules-load.d/*.conf /etc/modules \
    /etc/systemd/system/k3s.service /etc/systemd/system/k3s-agent.service
do
    if [ -r "$file" ]; then printf '\036%s\n' "$file"; cat "$file"; fi
done
"""
"""Prints a record separator, the path and the content of each file. /run is skipped because it is volatile."""

_ASSIGNMENT = re.compile(r"^-?\s*([A-Za-z0-9_./*-]+)\s*=\s*(.*?)\s*$")
_ALIASES = {"net.ipv4.conf.all.forwarding": "net.ipv4.ip_forward"}
_SET_BY_K3S = {"net.ipv4.ip_forward": "1", "net.bridge.bridge-nf-call-iptables": "1", MODULE: "loaded"}
"""k3s applies these settings at startup."""


def parse_persistence(text: str) -> dict[str, str]:
    """Parse the output of `SCRIPT` into boot-time values by setting name.

    As in sysctl.d(5), a file in /etc masks one of the same name elsewhere, files apply in lexical order and the last
    assignment wins. /etc/sysctl.conf applies next, and k3s starts after all of them.
    """
    files: dict[str, str] = {}
    settings: dict[str, str] = {}
    by_services: dict[str, str] = {}
    for record in text.split("\x1e")[1:]:
        name, _newline, content = record.partition("\n")
        path = PurePosixPath(name)
        if path.parts[-2:-1] == ("sysctl.d",):
            files[path.name] = content
        elif path.name == "sysctl.conf":
            files["\uffff"] = content  # sorts last
        elif path.suffix == ".service":
            by_services = _SET_BY_K3S
        elif "br_netfilter" in (line.strip() for line in content.splitlines()):
            settings[MODULE] = "loaded"
    for name in sorted(files):
        for line in files[name].splitlines():
            if match := _ASSIGNMENT.match(line.strip()):
                # Slashes replace dots only if the first separator is a slash.
                key = match[1].replace("/", ".") if "/" in match[1].partition(".")[0] else match[1]
                settings[_ALIASES.get(key, key)] = match[2]
    return settings | by_services
