"""The agent's entry point: read a request, run its operations and write the result."""

from __future__ import annotations

import json
import resource
import signal
import time
from typing import Any, BinaryIO, Callable

from meshproof.probes.agent.authentication import authenticate
from meshproof.probes.agent.background import check
from meshproof.probes.agent.batch import EventLoop
from meshproof.probes.agent.bugs import BUG_MARK, ENVIRONMENT_ERRORS, describe_bug
from meshproof.probes.agent.capture import capture, send
from meshproof.probes.agent.clocks import clock
from meshproof.probes.agent.dial import dial
from meshproof.probes.agent.flow_routes import flow_routes
from meshproof.probes.agent.flows import flow_loss, hold_idle
from meshproof.probes.agent.heartbeat import heartbeat
from meshproof.probes.agent.listeners import counters, half_open, listen, stop, wait_marks
from meshproof.probes.agent.monitor import hold, watch
from meshproof.probes.agent.mtu import mtu
from meshproof.probes.agent.namespaces import enter_namespace, link_mtus
from meshproof.probes.agent.netlink import kernel, route_get
from meshproof.probes.agent.outcomes import OPEN
from meshproof.probes.agent.payloads import payloads
from meshproof.probes.agent.port_listeners import listen_ports, take_counters
from meshproof.probes.agent.port_scan import port_scan
from meshproof.probes.agent.probing import make_batch, probe
from meshproof.probes.agent.resolver import dns, resolve
from meshproof.probes.agent.routes import forwarding_table
from meshproof.probes.agent.sockets import CONTROL_TIMEOUT
from meshproof.probes.agent.sysctl import read_files
from meshproof.probes.agent.tls import tls
from meshproof.probes.agent.transfer import transfer
from meshproof.probes.messages import AgentRequest, AgentResult, Response, Target

RESULT_MARK = b"\x1eRESULT "
HARD_STOP = 2.0  # seconds of grace before SIGALRM terminates the agent

OPERATIONS: dict[str, Callable[[Any, float], Any]] = {
    "listen": listen,
    "counters": counters,
    "stop": stop,
    "wait_marks": wait_marks,
    "half_open": half_open,
    "probe": probe,
    "transfer": transfer,
    "tls": tls,
    "authenticate": authenticate,
    "kernel": kernel,
    "forwarding_table": forwarding_table,
    "capture": capture,
    "send": send,
    "mtu": mtu,
    "read": read_files,
    "clock": clock,
    "dns": dns,
    "resolve": resolve,
    "watch": watch,
    "listen_ports": listen_ports,
    "take_counters": take_counters,
    "hold": hold,
    "port_scan": port_scan,
    "flow_loss": flow_loss,
    "hold_idle": hold_idle,
    "heartbeat": heartbeat,
    "check": check,
    "payloads": payloads,
    "dial": dial,
    "route_get": route_get,
    "flow_routes": flow_routes,
    "link_mtus": link_mtus,
}


def control_probe(control: Target | None) -> str:
    """Test that probing works by connecting to the pod's own listener, `control`; return an error message or ""."""
    if control is None:
        return ""
    batch = make_batch({"kind": "tcp", "targets": [control], "timeout": CONTROL_TIMEOUT})
    EventLoop().run([batch], time.monotonic() + CONTROL_TIMEOUT + 0.5)
    outcome = batch.outcome[0]
    return (
        "" if outcome == OPEN else "control probe to the local listener: %s, %s" % (outcome, batch.columns["detail"][0])
    )


def run(request: AgentRequest) -> AgentResult:
    """Run a request's operations and return their results, with a self-test (`control_probe`) before and after.

    Raises ValueError, before anything runs, if an operation is unknown.
    """
    for operation in request["operations"]:
        if operation["op"] not in OPERATIONS:
            raise ValueError("unknown operation %r: expected one of %s" % (operation["op"], ", ".join(OPERATIONS)))
    deadline = time.monotonic() + request["deadline"]
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    try:
        if address := request.get("enter"):
            enter_namespace(address)
    except OSError as error:  # no operation may run: its probes would come from the node
        failure: Response = {"error": str(error)}
        return {"control_failure": str(error), "operations": [failure] * len(request["operations"])}
    before = control_probe(request.get("control"))
    results = []
    for operation in request["operations"]:
        try:
            results.append(OPERATIONS[operation["op"]](operation, deadline))
        except OSError as error:
            results.append({"error": "%s: %s" % (operation["op"], error)})
    after = control_probe(request.get("control"))
    return {"control_failure": before or after, "operations": results}


def main(source: BinaryIO, sink: BinaryIO) -> None:
    """Read one length-prefixed JSON request from `source`, run it, and write the result to `sink`."""
    request = json.loads(source.read(int(source.readline())))
    # Guarantees termination even if the runner is lost.
    signal.setitimer(signal.ITIMER_REAL, request["deadline"] + 2 * CONTROL_TIMEOUT + HARD_STOP)
    try:
        result = json.dumps(run(request), separators=(",", ":")).encode()
    except ENVIRONMENT_ERRORS:
        raise
    except Exception as error:
        # Not on stderr, which concurrent requests share and which may arrive after the exit code.
        sink.write(BUG_MARK + json.dumps(describe_bug(error)).encode() + b"\n")
        sink.flush()
        raise
    sink.write(RESULT_MARK + b"%d " % len(result) + result + b"\n")
    sink.flush()
