"""Run the probe agent in a pod over exec and parse its result. `meshproof.probes.agent` describes the protocol."""

import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, Protocol, cast

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ExecFailed, ProbeError
from meshproof.kube.exec import ExecResult, StdoutHandler
from meshproof.kube.retries import RequestPolicy
from meshproof.logs import log_unparsed, timed
from meshproof.model.bugs import report_remote_bug
from meshproof.model.verdict import GapReason
from meshproof.probes.messages import AgentBug, AgentRequest, AgentResult, BatchResult, ColumnName, Response
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_bundle import COMMAND, agent_program, framed
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod

SIGNALLED = 128
"""The exit code above which a signal has ended the process."""

RESULT_MARK = b"\x1eRESULT "
BUG_MARK = b"\x1eBUG "
CLOCK_MARK = b"\x1eCLOCK\n"
"""The agent's request for the runner's time."""
ROUND_MARK = b"\x1eROUND "
"""Prefix of a sample that the "watch" and "hold" operations stream."""

MULTIPLEX_COMMAND = [*COMMAND, "multiplex"]
"""Serves concurrent requests until stdin closes, because an exec and an interpreter cost more than most requests."""


class AgentCrashed(ProbeError):  # noqa: N818
    """The agent could not start, or raised an exception. The message names the bug, or has the end of its stderr."""


class CommandExecutor(Protocol):
    """A cluster or vantage point that runs commands."""

    policy: RequestPolicy

    def exec(
        self,
        namespace: str,
        pod: str,
        command: list[str],
        *,
        within: timedelta,
        stdin: bytes = b"",
        on_stdout: StdoutHandler | None = None,
    ) -> ExecResult:
        """Run a command and wait for it to exit."""


@dataclass(frozen=True)
class AgentRun:
    """The result of one agent request.

    Attributes:
        operations: one result per operation, in request order.
        control_failure: why the control probe failed, which invalidates the results; "" if it passed.
        retries: the number of exec retries.
    """

    operations: tuple[Response, ...]
    control_failure: str
    retries: int


def run_agent(
    cluster: CommandExecutor,
    namespace: str,
    pod: str,
    operations: list[Operation[object]],
    *,
    within: timedelta | None = None,
    control: tuple[str, int, str] | None = None,
    enter: str | None = None,
    on_stdout: StdoutHandler | None = None,
) -> AgentRun:
    """Run operations in a pod. A request without a result is retried; a completed measurement never is.

    Probes that are unfinished after `within`, by default the request timeout, are inconclusive. `control` is the
    (address, port, identity) of a listener that must respond before and after the operations. `enter` is the address
    of a pod on the node, in whose network namespace they run.

    Raises:
        PodGone: the pod was deleted or has terminated.
        ExecFailed: the stream broke, or the agent was killed, on every attempt.
        AgentCrashed: the agent could not start, or raised an exception.
        DeadlineExceeded: no result arrived in time.
    """
    within = within or cluster.policy.timeout
    request: AgentRequest = {
        "deadline": within.total_seconds(),
        "control": control,
        "enter": enter,
        "operations": operations,
    }
    payload = framed(json.dumps(request).encode("ascii"))
    handler = reply_with_time if any(operation["op"] == "clock" for operation in operations) else on_stdout
    options: dict[str, Any] = {"on_stdout": handler} if handler else {}
    # "take_counters" resets what it reads: after a lost response, a retry would report that no packet arrived.
    idempotent = all(operation["op"] != "take_counters" for operation in operations)
    if isinstance(cluster, Cluster):  # it can reuse a running command; a vantage point cannot
        execute = partial(
            cluster.exec_persistent, namespace, pod, MULTIPLEX_COMMAND, preamble=agent_program(), stdin=payload
        )
    else:
        execute = partial(cluster.exec, namespace, pod, COMMAND, stdin=agent_program() + payload)
    attempts = 0

    def attempt() -> AgentResult:
        nonlocal attempts
        attempts += 1
        return read_result(pod, execute(within=within, **options))

    names = ", ".join(dict.fromkeys(operation["op"] for operation in operations))
    place = f"{cluster.region} agent {namespace}/{pod}" if isinstance(cluster, Cluster) else f"agent {pod}"
    with timed(f"{place} {names}") as entry:
        result = cluster.policy.call(attempt, idempotent=idempotent)
        errors = [operation["error"] for operation in result["operations"] if operation.get("error")]
        entry.result = result["control_failure"] or "; ".join(errors) or "ok"
    return AgentRun(tuple(result["operations"]), result["control_failure"], attempts - 1)


def run_probe(
    cluster: CommandExecutor, pod: ProbePod, operations: list[Operation[object]], *, within: timedelta | None = None
) -> AgentRun:
    """Run operations in a probe pod, with its own listener as the positive control.

    Raises:
        ProbeError: the pod is gone, the agent failed or timed out, or the control probe failed.
    """
    run = run_agent(
        cluster, pod.namespace, pod.name, operations, within=within, control=pod.self_check, enter=pod.enters
    )
    if run.control_failure:
        raise ProbeError(f"{pod.identity}: {run.control_failure}")
    return run


def run_operation[Result](
    cluster: CommandExecutor, pod: ProbePod, operation: Operation[Result], *, within: timedelta | None = None
) -> Result:
    """Run one agent operation in a probe pod, with a positive control, and return its result. Raises ProbeError."""
    return cast(Result, _checked(pod, run_probe(cluster, pod, [operation], within=within)))


def run_without_control[Result](
    cluster: CommandExecutor, pod: ProbePod, operation: Operation[Result], *, within: timedelta | None = None
) -> Result:
    """Run one agent operation in a probe pod, without a positive control, and return its result. Raises ProbeError.

    It is for operations that need no control, and for starting the listeners that controls use.
    """
    return cast(
        Result, _checked(pod, run_agent(cluster, pod.namespace, pod.name, [operation], within=within, enter=pod.enters))
    )


def _checked(pod: ProbePod, run: AgentRun) -> Response:
    result = run.operations[0]
    if "error" in result:
        raise ProbeError(f"{pod.identity}: {result['error']}")
    return result


def reply_with_time(output: bytes) -> bytes:
    """Return the reply to the agent's stdout `output`: the current Unix time as a line if it asks for that, or b""."""
    return b"%.6f\n" % time.time() if CLOCK_MARK in output else b""


def read_result(pod: str, completed: ExecResult) -> AgentResult:
    """Parse the last result that the probe agent printed on stdout. `pod` names the pod in error messages.

    Raises:
        ExecFailed: the result is missing or truncated, or a signal killed the agent.
        AgentCrashed: the agent exited with an error.
    """
    stderr = completed.stderr[-800:].decode("utf-8", "replace").strip()
    if completed.exit_code:
        _raise_if_bug(completed.stdout)
        log_unparsed("the agent", completed.stderr, f"{pod}: exit code {completed.exit_code}")
        kind = ExecFailed if completed.exit_code > SIGNALLED else AgentCrashed
        raise kind(f"{pod}: the agent exited with code {completed.exit_code}: {stderr or 'no error output'}")
    _before, mark, rest = completed.stdout.rpartition(RESULT_MARK)
    size, _space, body = rest.partition(b" ")
    if not mark or not size.isdigit():
        log_unparsed("the agent", completed.stdout, f"{pod}: no result")
        raise ExecFailed(f"{pod}: the agent exited without a result: {stderr or 'no error output'}")
    if len(body) < int(size):
        raise ExecFailed(f"{pod}: the result is truncated ({len(body)} of {int(size)} bytes)")
    result: AgentResult = json.loads(body[: int(size)])
    return result


def _raise_if_bug(stdout: bytes) -> None:
    description, complete, _rest = stdout.partition(BUG_MARK)[2].partition(b"\n")
    if complete:
        bug: AgentBug = json.loads(description)
        summary = report_remote_bug("the probe agent", **bug)
        raise AgentCrashed(f"{summary}; see run.log", GapReason.BUG)


def column(batch: BatchResult, name: ColumnName) -> list[Any]:
    """Return one field of a batch result, such as "outcome", as a list with one value per probe."""
    encoded = batch["columns"][name]
    values, index = encoded["values"], encoded["index"]
    return values * batch["count"] if index is None else [values[position] for position in index]


def first_try_rtts(batch: BatchResult) -> tuple[int, ...]:
    """Return the RTTs, in microseconds, of the probes that were answered without a retransmission."""
    rows = zip(batch["rtt_us"], column(batch, "sends"), strict=True)
    return tuple(rtt for rtt, sends in rows if rtt and sends == 1)


def start_port_listeners(
    cluster: Cluster,
    pod: ProbePod,
    name: str,
    ports: Mapping[str, Sequence[int]],
    *,
    ttl: timedelta,
) -> tuple[tuple[str, int], ...]:
    """Listen on `ports`, keyed by "tcp", "udp" or "sctp"; return those that were bound, as in ("TCP", 26257).

    The listeners record the probes that they receive. The agent's daemon is named "POD-NAME" and exits after `ttl`.

    Raises:
        ProbeError: the agent failed, or none of the requested TCP ports could be bound.
    """
    operation = ops.listen_ports(
        name=f"{pod.listener_name}-{name}",
        identity=pod.identity,
        address=str(pod.ip),
        tcp=list(ports.get("tcp", ())),
        udp=list(ports.get("udp", ())),
        sctp=list(ports.get("sctp", ())),
        lifetime=ttl.total_seconds(),
    )
    result = run_without_control(cluster, pod, operation)
    if ports.get("tcp") and not result["ports"]["tcp"]:
        raise ProbeError(f"{pod.identity}: no listener could be started: {next(iter(result['failed'].values()), '')}")
    return tuple((protocol.upper(), port) for protocol in ports for port in result["ports"][protocol])
