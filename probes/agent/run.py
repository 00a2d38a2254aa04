"""The run: a plan is read, its operations are done in order, the result is written."""

from __future__ import annotations

import json
import resource
import signal
import time
from typing import Any, BinaryIO

from probes.agent.authentication import enter
from probes.agent.batch import Loop
from probes.agent.capture import capture, send
from probes.agent.clocks import clock
from probes.agent.listeners import counters, listen, marked, stop
from probes.agent.monitor import hold, watch
from probes.agent.mtu import mtu
from probes.agent.netlink import kernel
from probes.agent.outcomes import OPEN
from probes.agent.port_listeners import account, doors
from probes.agent.port_scan import sweep
from probes.agent.probing import make_batch, probe
from probes.agent.resolver import dns, resolve
from probes.agent.sockets import CONTROL_TIMEOUT
from probes.agent.sysctl import read
from probes.agent.tls import tls
from probes.agent.transfer import transfer

MARK = b"\x1eRESULT "
HARD_STOP = 2.0  # seconds after the plan's deadline at which the kernel ends the agent

OPERATIONS = {
    "listen": listen,
    "counters": counters,
    "stop": stop,
    "wait_marks": marked,
    "probe": probe,
    "transfer": transfer,
    "tls": tls,
    "authenticate": enter,
    "kernel": kernel,
    "capture": capture,
    "send": send,
    "mtu": mtu,
    "read": read,
    "clock": clock,
    "dns": dns,
    "resolve": resolve,
    "watch": watch,
    "listen_ports": doors,
    "take_counters": account,
    "hold": hold,
    "port_scan": sweep,
}


def control_probe(control: Any) -> str:
    """Knock at the own listener: "" when it answers, else why the agent must not be believed."""
    if control is None:
        return ""
    batch = make_batch({"kind": "tcp", "targets": [control], "timeout": CONTROL_TIMEOUT})
    Loop().run([batch], time.monotonic() + CONTROL_TIMEOUT + 0.5)
    outcome = batch.outcome[0]
    return "" if outcome == OPEN else "own listener: %s, %s" % (outcome, batch.columns["detail"][0])


def run(plan: dict[str, Any]) -> dict[str, Any]:
    """Do a plan."""
    end = time.monotonic() + plan["deadline"]
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    before = control_probe(plan.get("control"))
    results = []
    for operation in plan["operations"]:
        try:
            results.append(OPERATIONS[operation["op"]](operation, end))
        except OSError as error:
            results.append({"error": "%s: %s" % (operation["op"], error)})
    after = control_probe(plan.get("control"))
    return {"control_failure": before or after, "operations": results}


def main(source: BinaryIO, sink: BinaryIO) -> None:
    """Read a plan, do it, write the result."""
    size = source.readline()
    while size and not size.strip().isdigit():  # said to the agent before, which had come to its end by then
        size = source.readline()
    plan = json.loads(source.read(int(size)))
    # Whatever happens to the one who asked, the agent does not stay.
    signal.setitimer(signal.ITIMER_REAL, plan["deadline"] + 2 * CONTROL_TIMEOUT + HARD_STOP)
    result = json.dumps(run(plan), separators=(",", ":")).encode()
    sink.write(MARK + b"%d " % len(result) + result + b"\n")
    sink.flush()
