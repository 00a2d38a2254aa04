"""Run batches of `cilium-dbg` commands in agent pods, and read Cilium's Kubernetes objects."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from http import HTTPStatus
from ipaddress import IPv4Address
from typing import TypeVar

from analysis.facts import Gap
from analysis.parsers.cilium import CiliumParseError, without_logs
from kube.cluster import Cluster, KubeObject
from kube.errors import ExecFailed, PodGone, ProbeError, suppress_status
from probes.runtime.cilium_api import AGENT_SELECTOR, cilium_namespace, namespace_of_agents
from probes.runtime.mesh import Mesh
from probes.runtime.permissions import CILIUM_GROUP

CONTAINER = "cilium-agent"
TIMED_OUT = 124
"""The exit code of `timeout` if it ended the command."""

T = TypeVar("T")

_PRELUDE = r"""
cilium=$(command -v cilium-dbg || command -v cilium) || { echo 'neither cilium-dbg nor cilium found' >&2; exit 127; }
query() {
  name=$1; shift
  printf '\036%s\n' "$name"
  { stderr=$("$@" 2>&1 1>&3); code=$?; } 3>&1
  printf '\n\036=%s %s\n' "$code" "$stderr"
}
"""
"""`query NAME COMMAND...` frames stdout, exit code and stderr. `$cilium` is the CLI: `cilium-dbg` since 1.15."""

_FRAME = re.compile(r"\x1e([^\n=][^\n]*)\n(.*?)\n\x1e=(\d+) ?(.*?)(?=\n\x1e|\Z)", re.DOTALL)


@dataclass(frozen=True)
class CliOutput:
    """The exit code and output of a command."""

    exit_code: int
    text: str
    error: str

    @property
    def summary(self) -> str:
        """The end of stderr, or else of stdout, on one line and without log lines."""
        message = " ".join((without_logs(self.error) or without_logs(self.text))[-300:].split())
        return message or ("timed out" if self.exit_code == TIMED_OUT else f"exit code {self.exit_code}")

    def read(self, parse: Callable[[str], T]) -> T:
        """Parse stdout. Raises ExecFailed if the command failed or its output is unrecognized."""
        if self.exit_code:
            raise ExecFailed(f"exit code {self.exit_code}: {self.summary}")
        try:
            return parse(self.text)
        except CiliumParseError as error:
            raise ExecFailed(str(error)) from error


@dataclass(frozen=True)
class AgentPod:
    """The cilium pod of a node."""

    region: str
    node: str
    pod: KubeObject


def cilium_pods(cluster: Cluster, selector: str = AGENT_SELECTOR, node: str | None = None) -> list[KubeObject]:
    """List running Cilium pods, by default the agents, optionally on one node. Raises ApiError."""
    filters = {"fieldSelector": f"spec.nodeName={node}"} if node else {}
    pods = cluster.items("/api/v1/pods", labelSelector=selector, **filters)
    namespace = namespace_of_agents(pods) if selector == AGENT_SELECTOR else cilium_namespace(cluster)
    return [
        pod
        for pod in pods
        if pod["metadata"]["namespace"] == namespace
        and pod.get("status", {}).get("phase") == "Running"
        and not pod["metadata"].get("deletionTimestamp")
    ]


def list_agents(cluster: Cluster, node: str | None = None) -> list[AgentPod]:
    """List the agents of a cluster or of one node. Raises ApiError."""
    return [AgentPod(cluster.region, pod["spec"]["nodeName"], pod) for pod in cilium_pods(cluster, node=node)]


def find_agent(cluster: Cluster, node: str) -> AgentPod:
    """Return a node's agent. Raises ProbeError if there is none or the request fails.

    This is polled for every node, so it uses a field selector instead of listing all agents.
    """
    agent = next(iter(list_agents(cluster, node)), None)
    if agent is None:
        raise PodGone(f"{cluster.region}: no running cilium pod on node {node}")
    return agent


def all_agents(mesh: Mesh, what: str) -> tuple[list[AgentPod], list[Gap]]:
    """Return the agents of all regions, and a gap with the subject `what` for each region without any."""
    pods: list[AgentPod] = []
    gaps: list[Gap] = []
    for region, agents in mesh.each_region(list_agents):
        if isinstance(agents, ProbeError):
            gaps.append(Gap(region, what, str(agents)))
        elif not agents:
            gaps.append(Gap(region, what, "no running cilium pod"))
        else:
            pods += agents
    return pods, gaps


def cilium_objects(cluster: Cluster, plural: str) -> list[KubeObject]:
    """List a Cilium resource in API version v2, falling back to v2alpha1. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return cluster.items(f"/apis/{CILIUM_GROUP}/v2/{plural}")
    return cluster.items(f"/apis/{CILIUM_GROUP}/v2alpha1/{plural}")


def config_map(cluster: Cluster, name: str) -> dict[str, str]:
    """Return the data of a ConfigMap in Cilium's namespace. Raises ApiError."""
    return cluster.get(f"/api/v1/namespaces/{cilium_namespace(cluster)}/configmaps/{name}").get("data") or {}


def ipcache_command(awk_filter: str) -> str:
    """Build a command that filters the ipcache with an awk script and keeps the header.

    The ipcache has an entry for every pod in the mesh, so it is filtered in the pod. All Cilium images contain awk.
    """
    rules = shlex.quote("NR == 1 { print; next }\n" + awk_filter)
    script = f'output=$("$0" bpf ipcache list) && printf "%s\\n" "$output" | awk {rules}'
    return f'sh -c {shlex.quote(script)} "$cilium"'


def ipcache_lookup_command(addresses: Iterable[IPv4Address]) -> str:
    """Build a command that prints the ipcache entries of these addresses."""
    prefixes = "".join(f" {address}/32 " for address in addresses)
    return ipcache_command(f'{{ split($1, key, "@") }} index("{prefixes}", " " key[1] " ")')


def query_agent(
    cluster: Cluster, agent: AgentPod, commands: Mapping[str, str], timeout: timedelta = timedelta(0)
) -> dict[str, CliOutput]:
    """Run named shell commands in an agent pod with a single exec, and return their results by name.

    The caller must quote external values in the commands. `timeout` is how long they may wait in total, in addition to
    the request timeout.

    Raises:
        ProbeError: the exec failed, its output is incomplete, or the pod has no Cilium CLI.
    """
    script = _PRELUDE + "".join(f"query {name} {command}\n" for name, command in commands.items())
    metadata = agent.pod["metadata"]
    completed = cluster.exec(
        metadata["namespace"], metadata["name"], ["/bin/sh", "-c", script], within=timeout, container=CONTAINER
    )
    outputs = split_outputs(completed.stdout.decode("utf-8", "replace"))
    if missing := commands.keys() - outputs.keys():
        stderr = completed.stderr[-300:].decode("utf-8", "replace").strip()
        raise ExecFailed(
            f"{cluster.region}/{metadata['name']}: no result for {', '.join(sorted(missing))}; "
            f"the shell exited with code {completed.exit_code}: {stderr or 'no error output'}"
        )
    return outputs


def split_outputs(output: str) -> dict[str, CliOutput]:
    """Split the framed output of an exec into results by command name."""
    return {name: CliOutput(int(code), text, error.strip()) for name, text, code, error in _FRAME.findall(output)}


def query_agents(
    mesh: Mesh, agents: list[AgentPod], commands: Mapping[str, str], read: Callable[[dict[str, CliOutput]], T]
) -> list[tuple[AgentPod, T | ProbeError]]:
    """Run the same commands in all agents, with one exec each.

    The output can be large, so each agent's results are passed to `read` on arrival and then discarded.
    """
    return mesh.each(
        agents, lambda agent: agent.region, lambda cluster, agent: read(query_agent(cluster, agent, commands))
    )
