"""Configuration files and container scripts for PowerDNS Recursor, the lab's substitute for CoreDNS.

It is the closest match in Debian: the longest zone wins even if a forwarded zone is inside an authoritative one, dead
upstreams cause SERVFAIL, it has a control socket, and it needs half of BIND's memory. Settings are passed as arguments
because the file format differs between versions.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from lab.dns.translation import RecursorConfig
from lab.runtime.polling import shell_wait_until

FOLDER = "var/run/coredns"
"""Relative to the root directory of both the node and the pod."""

COREFILE, CUSTOM = "Corefile", "custom"
ARGUMENTS, FORWARDS, RCODES_SCRIPT, CONFIG_ERROR, LOG = "arguments", "forwards", "rcodes.lua", "config-error", "log"
ZONES, SERVERS = "zones", "servers"
"""Directories with one file per authoritative zone, and one subdirectory per running server."""

RESTART_MARKER = "restart"
"""A marker in a server's directory: restart the server when it exits."""

_MOUNT_PATH = f"/{FOLDER}"

_CONSTANT_ARGUMENTS = {
    "allow-from": "0.0.0.0/0",
    "config-dir": _MOUNT_PATH,
    "daemon": "no",
    "disable-packetcache": "yes",
    "dnssec": "off",
    "forward-zones-file": f"{_MOUNT_PATH}/{FORWARDS}",
    "hint-file": "no",
    "local-address": "0.0.0.0",  # noqa: S104 - inside the pod
    "loglevel": "3",
    "lua-config-file": f"{_MOUNT_PATH}/recursor.lua",
    "max-mthreads": "256",
    "network-timeout": "2000",  # CoreDNS's upstream timeout
    "nothing-below-nxdomain": "no",
    "pdns-distributes-queries": "no",
    "root-nx-trust": "no",
    "security-poll-suffix": "",
    "serve-rfc1918": "no",
    "threads": "1",
    "write-pid": "no",
}

LUA_CONFIGURATION = "addAllowedAdditionalQType(pdns.SRV, {pdns.A}, {mode = pdns.AdditionalMode.ResolveImmediately})\n"
"""Add the A records of SRV targets to the additional section, as CoreDNS does."""

# As in CoreDNS, a reload empties the cache, and an invalid configuration is fatal only at start-up.
CONTAINER_SCRIPT = f"""\
cd {_MOUNT_PATH} || exit
dir=$PWD/{SERVERS}/$HOSTNAME
{shell_wait_until(f"test -s {ARGUMENTS} || test -s {CONFIG_ERROR}")}
mkdir -p "$dir"
tail -n 0 -F {LOG} 2>/dev/null & tail=$!
trap 'rm -rf "$dir"; kill $tail $server 2>/dev/null' EXIT
trap 'exit 143' TERM
until test -s {CONFIG_ERROR}; do
    pdns_recursor $(cat {ARGUMENTS}) "--socket-dir=$dir" & server=$!
    wait $server
    status=$?
    rm "$dir/{RESTART_MARKER}" 2>/dev/null || exit $status
done
cat {CONFIG_ERROR}
exit 1
"""

REAL_CONTAINER_SCRIPT = f"""\
cd {_MOUNT_PATH} || exit
{shell_wait_until(f"test -s {COREFILE}")}
exec coredns -conf {COREFILE}
"""
"""The entrypoint for a real CoreDNS."""


def files(translation: RecursorConfig) -> dict[str, str]:
    """Return the recursor's configuration files, except zone files, as {name: content}."""
    zones = ",".join(f"{zone}={_MOUNT_PATH}/{ZONES}/{zone}" for zone in translation.local)
    max_ttl = str(translation.cache_ttl_s)
    upstreams = {str(address) for targets in translation.forwarded.values() for address, _ in targets}
    arguments = {
        **_CONSTANT_ARGUMENTS,
        "auth-zones": zones,
        # Like CoreDNS, keep trying upstreams that timed out. Otherwise queries sent while the mesh converges would
        # cause SERVFAIL afterwards.
        "dont-throttle-netmasks": ",".join(sorted(upstreams)),
        "lua-dns-script": f"{_MOUNT_PATH}/{RCODES_SCRIPT}" if translation.rcodes else "",
        "max-cache-ttl": max_ttl,
        "max-negative-ttl": max_ttl,
    }
    return {
        "recursor.conf": "",  # required; also overrides the host's file
        "recursor.lua": LUA_CONFIGURATION,
        RCODES_SCRIPT: _rcodes_script(translation),
        FORWARDS: "".join(
            f"+{zone}={';'.join(f'{address}:{port}' for address, port in targets)}\n"
            for zone, targets in translation.forwarded.items()
        ),
        ARGUMENTS: "".join(f"--{name}={value}\n" for name, value in sorted(arguments.items())),
    }


def server_directories(folder: Path) -> Iterable[Path]:
    """Return the control socket directory of each running or starting server on a node."""
    return tuple((folder / SERVERS).glob("*"))


def control_command(command: str) -> tuple[str, ...]:
    """Return a rec_control command line to run in the server's directory, which keeps the socket path short."""
    return ("rec_control", "--config-dir=.", "--socket-dir=.", command)


def _rcodes_script(translation: RecursorConfig) -> str:
    """Render a Lua hook that returns a fixed RCODE for zones that are neither local nor forwarded."""
    zones: dict[str, str] = dict.fromkeys((*translation.local, *translation.forwarded), "false")
    zones |= {zone: f"pdns.{code}" for zone, code in translation.rcodes.items()}
    table = ", ".join(f'["{zone.rstrip(".")}."] = {code}' for zone, code in zones.items())
    return f"""\
local codes = {{ {table} }}
function preresolve(dq)
    local name = newDN(dq.qname:toString():lower())
    while codes[name:toString()] == nil and name:chopOff() do end
    local code = codes[name:toString()]
    if not code then return false end
    dq.rcode = code
    return true
end
"""
