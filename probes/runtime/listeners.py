"""Start temporary TCP, UDP and SCTP listeners in a probe pod that record the probes they receive."""

from collections.abc import Mapping, Sequence
from datetime import timedelta

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.probes.runtime.agent_client import Operation, run_agent
from meshproof.probes.runtime.probe_pods import ProbePod


def start_port_listeners(
    cluster: Cluster,
    pod: ProbePod,
    name: str,
    ports: Mapping[str, Sequence[int]],
    *,
    ttl: timedelta,
) -> tuple[tuple[str, int], ...]:
    """Listen on `ports`, keyed by "tcp", "udp" or "sctp"; return those that were bound, as in ("TCP", 26257).

    The agent's daemon is named "POD-NAME" and exits after `ttl`.

    Raises:
        ProbeError: the agent failed, or none of the requested TCP ports could be bound.
    """
    operation: Operation = {
        "op": "listen_ports",
        "name": f"{pod.listener_name}-{name}",
        "identity": pod.identity,
        "address": str(pod.ip),
        **{protocol: list(numbers) for protocol, numbers in ports.items()},
        "lifetime": ttl.total_seconds(),
    }
    result = run_agent(cluster, pod.namespace, pod.name, [operation], enter=pod.enters).operations[0]
    if "error" in result:
        raise ProbeError(f"{pod.identity}: {result['error']}")
    if ports.get("tcp") and not result["ports"]["tcp"]:
        raise ProbeError(f"{pod.identity}: no listener could be started: {next(iter(result['failed'].values()), '')}")
    return tuple((protocol.upper(), port) for protocol in ports for port in result["ports"][protocol])
