"""Scan all TCP ports with the agent and with `nmap -sT`, and print the cost as JSON.

The target is behind a veth pair, and drops all ports but three. CPU time is that of each process, with its start.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile

from meshproof.kube.exec import ExecResult
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.supervisor import mount_private_trees
from meshproof.probes.observers.policy.ingress_scan import LOCAL_TIMEOUT_S
from meshproof.probes.observers.policy.port_scan import MAX_PORT, RATE
from meshproof.probes.runtime import agent_bundle, ops
from meshproof.probes.runtime.agent_client import read_result
from tests.trials.bench_commands import Timing, run_command

ADDRESS, OPEN_PORTS = "192.0.2.2", [8080, 26257, 41234]

_NETWORK = f"""
ip netns add target
ip link add eth0 up type veth peer name eth0 netns target
ip address add 192.0.2.1/24 dev eth0
ip -n target link set eth0 up
ip -n target address add {ADDRESS}/24 dev eth0
ip netns exec target nft 'table ip scan {{ counter syns {{ }}; chain input {{ type filter hook input priority 0;
    tcp flags syn counter name syns; tcp dport != {set(OPEN_PORTS)} drop; }}; }}'
"""


def _scan_with_agent() -> tuple[Timing, list[int]]:
    operation = ops.port_scan(
        address=ADDRESS, ports=[(1, MAX_PORT)], timeout=LOCAL_TIMEOUT_S, rate=RATE, control=(ADDRESS, OPEN_PORTS[0])
    )
    request = json.dumps({"deadline": 600, "operations": [operation]}).encode()
    with tempfile.NamedTemporaryFile(buffering=0) as stdin:
        stdin.write(agent_bundle.agent_program() + agent_bundle.framed(request))
        timing = run_command("sh", "-c", 'exec "$@" <"$0"', stdin.name, sys.executable, *agent_bundle.COMMAND[1:])
    (response,) = read_result("agent", ExecResult(0, timing.output.encode(), b""))["operations"]
    return timing, ops.port_scan.result(response)["accepted"]


def _scan_with_nmap() -> tuple[Timing, list[int]]:
    # nmap's CPU time grows with the attempts in flight, so a short timeout is in its favour.
    options = f"-sT -n -Pn -p- --max-retries 0 --min-rate {RATE} --max-rate {RATE} --max-rtt-timeout 100ms"
    timing = run_command("nmap", *options.split(), "--initial-rtt-timeout", "100ms", ADDRESS)
    return timing, [int(port) for port in re.findall(r"(\d+)/tcp +open", timing.output)]


def _take_syn_count() -> int:
    with netns.inside("target"):
        listing = json.loads(subprocess.check_output(["nft", "--json", "reset", "counters"]))
    return int(listing["nftables"][-1]["counter"]["packets"])


def main() -> None:
    """Time one port scan with the agent and one with nmap, and print the metrics as JSON.

    Exit with a message if a scan does not find exactly the open ports.
    """
    if os.getpid() != 1:
        sys.exit("this needs namespaces of its own: run `make bench ARGS='--only scan'`")
    mount_private_trees()
    subprocess.run(["sh", "-ec", _NETWORK], check=True)
    with netns.inside("target"):
        _listeners = [socket.create_server(("", port), backlog=1024) for port in OPEN_PORTS]
    socket.create_connection((ADDRESS, OPEN_PORTS[0]), timeout=30).close()  # waits for the link and for ARP
    _take_syn_count()
    sample: dict[str, float] = {}
    for name, scan in (("scan", _scan_with_agent), ("scan_nmap", _scan_with_nmap)):
        timing, found = scan()
        if found != OPEN_PORTS:
            sys.exit(f"{name} found the ports {found} instead of {OPEN_PORTS}")
        sample |= {f"{name}_s": timing.wall_s, f"{name}_cpu_s": timing.cpu_s, f"{name}_syns": _take_syn_count()}
    print(json.dumps(sample | {"scan_cpu_share": sample["scan_cpu_s"] / sample["scan_nmap_cpu_s"]}))


if __name__ == "__main__":
    main()
