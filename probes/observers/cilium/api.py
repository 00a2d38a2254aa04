"""Run batches of `cilium-dbg` commands in agent pods, and read Cilium's Kubernetes objects."""

import re
import shlex
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import lru_cache
from http import HTTPStatus
from ipaddress import IPv4Address
from itertools import chain
from typing import Any, cast

from meshproof.analysis.parsers.cilium import CiliumParseError, without_logs
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ExecFailed, PodGone, ProbeError, suppress_status
from meshproof.logs import log_unparsed
from meshproof.model.facts import Gap
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AGENT_SELECTOR, AgentPod, cilium_namespace, namespace_of_agents
from meshproof.probes.runtime.permissions import CILIUM_GROUP
from meshproof.probes.runtime.tables import LINE_BREAK, SharedTable, reducing_command

CONTAINER = "cilium-agent"
TIMED_OUT = 124
"""The exit code of `timeout` if it ended the command."""


_PRELUDE = r"""
cilium=$(command -v cilium-dbg || command -v cilium) || { echo 'neither cilium-dbg nor cilium found' >&2; exit 127; }
query() {
  name=$1; shift
  printf '\036%s\n' "$name"
  { stderr=$("$@" 2>&1 1>&3); code=$?; } 3>&1
  printf '\n\036=%s %s\n' "$code" "$stderr"
}
table() {
  known=$1 rows=$2; shift 2
  output=$("$@") || { code=$?; printf %s "$output"; return $code; }
  printf '%s\n' "$output" | eval "$rows" | reduce "$known"
}
"""
"""`query NAME COMMAND...` frames stdout, exit code and stderr. `$cilium` is the CLI: `cilium-dbg` since 1.15."""

_FRAME = re.compile(r"\x1e([^\n=][^\n]*)\n(.*?)\n\x1e=(\d+) ?(.*?)(?=\n\x1e|\Z)", re.DOTALL)


@dataclass(frozen=True)
class CliOutput:
    """The exit code and output of a command in a Cilium pod.

    For a `Table` command, stdout is split into `parts`, which are parsed separately. If `confidential` is set, stdout
    is neither logged nor quoted, because redaction cannot find the credentials in a malformed file.
    """

    exit_code: int
    text: str
    error: str
    parts: tuple[str, ...] = ()
    confidential: bool = False

    @property
    def summary(self) -> str:
        """The end of stderr, or else of stdout, on one line and without log lines."""
        text = "" if self.confidential else self.text
        message = " ".join((without_logs(self.error) or without_logs(text))[-300:].split())
        if self.exit_code == TIMED_OUT:  # what it had printed by then may look like a success
            return f"timed out: {message}" if message else "timed out"
        return message or f"exit code {self.exit_code}"

    def read[T](self, parse: Callable[[str], T]) -> T:
        """Parse stdout. Raises ExecFailed if the command failed or its output is unrecognized."""
        if self.exit_code:
            raise ExecFailed(f"exit code {self.exit_code}: {self.summary}")
        try:
            if not self.parts:
                return parse(self.text)
            first, *others = (_parse_part(parse, part) for part in self.parts)
        except CiliumParseError as error:
            if not self.confidential:
                log_unparsed("cilium-dbg", "".join(self.parts) or self.text, error)
            raise ExecFailed(str(error)) from error
        if isinstance(first, dict):
            return cast(T, dict(chain(first.items(), *map(dict.items, others))))
        return cast(T, tuple(chain(first, *others)))


@lru_cache(maxsize=4096)
def _parse_part(parse: Callable[[str], Any], part: str) -> Any:
    return parse(part)


def _enclose_json(rows: str) -> str:
    if not rows.startswith("  "):  # an empty or unindented document is a single row
        return rows
    members = re.sub(r"\n(?=  [^] }])", ",\n", rows)
    return f"{{{members}}}" if rows.startswith('  "') else f"[{members}]"


_JSON_ROWS = rf"""sed -e '/^[][{{}}]$/d' -e 's/^\(  [^ ].*\),$/\1/' |
sed -e :join -e '$!N' -e 's/\n\(  [] }}]\)/{LINE_BREAK}\1/' -e 't join' -e P -e D"""


@dataclass(frozen=True)
class Table:
    """A Cilium CLI command with large output. Each Cilium agent sends only rows that no other agent has sent.

    Attributes:
        rows: a shell pipeline that turns the output into a line per row; by default, a row is a member of the CLI's
            indented JSON.
        enclose: wraps any subset of those lines so that the command's parser accepts them.
    """

    command: str
    rows: str = _JSON_ROWS
    enclose: Callable[[str], str] = _enclose_json

    def restore(self, shared: SharedTable[str], known: str, output: CliOutput) -> CliOutput:
        """Return `output` with a Cilium agent's full table in `parts`. Raises ExecFailed.

        The rows that the agent omitted, because their digests were in `known`, are taken from `shared`.
        """
        if output.exit_code:
            return output
        buckets = shared.read(known, output.text, lambda rows: [self.enclose(rows)] if rows.strip() else [])
        return replace(output, text="", parts=tuple(chain(*buckets)))


STATUS = {"status": '"$cilium" status -o json'}
NODE_LIST = Table('"$cilium" node list -o json')


def cilium_pods(cluster: Cluster, selector: str = AGENT_SELECTOR, node: str | None = None) -> list[KubeObject]:
    """List running Cilium pods, by default the agents, optionally on one node. Raises ApiError."""
    filters = {"fieldSelector": f"spec.nodeName={node}"} if node else {}
    pods = cluster.items("/api/v1/pods", labelSelector=selector, **filters)
    namespace = namespace_of_agents(cluster, pods) if selector == AGENT_SELECTOR else cilium_namespace(cluster)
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


def all_agents(clusters: Clusters, what: str) -> tuple[list[AgentPod], list[Gap]]:
    """Return the running Cilium agents of all regions, and a `Gap` for each region that has none or cannot be read.

    `what` names the facts that are then missing.
    """
    pods: list[AgentPod] = []
    gaps: list[Gap] = []
    for region, agents in clusters.observe_regions(list_agents, gaps, what).items():
        if not agents:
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


def ipcache_lookup_command(addresses: Iterable[IPv4Address]) -> str:
    """Build a command that prints the header of the ipcache and the entries of these addresses.

    The ipcache has an entry for every pod in the mesh, so it is filtered in the pod. All Cilium images contain awk.
    """
    prefixes = "".join(f" {address}/32 " for address in addresses)
    rules = shlex.quote(f'{{ split($1, key, "@") }} NR == 1 || index("{prefixes}", " " key[1] " ")')
    script = f'output=$("$0" bpf ipcache list) && printf "%s\\n" "$output" | awk {rules}'
    return f'sh -c {shlex.quote(script)} "$cilium"'


def query_agent(
    cluster: Cluster,
    agent: AgentPod,
    commands: Mapping[str, str | Table],
    timeout: timedelta = timedelta(0),
    shared: Mapping[str, SharedTable[str]] | None = None,
) -> dict[str, CliOutput]:
    """Run named shell commands in an agent pod with a single exec, and return their results by name.

    The caller must quote external values in the commands. `timeout` is how long they may wait in total, in addition to
    the request timeout. `shared` has, by name, what other agents of the region have sent.

    Raises:
        ProbeError: the exec failed, its output is incomplete, or the pod has no Cilium CLI.
    """
    shared = shared or {name: SharedTable() for name in commands}
    tables = {name: table for name, table in commands.items() if isinstance(table, Table)}
    known = {name: shared[name].known() for name in tables}
    lines = {**commands} | {
        name: f'table "$known{index}" {shlex.quote(table.rows)} {table.command}'
        for index, (name, table) in enumerate(tables.items())
    }
    script = _PRELUDE + "".join(f"query {name} {line}\n" for name, line in lines.items())
    command, stdin = reducing_command(script, list(known.values()))
    metadata = agent.pod["metadata"]
    completed = cluster.exec(
        metadata["namespace"], metadata["name"], command, within=timeout, stdin=stdin, container=CONTAINER
    )
    outputs = split_outputs(completed.stdout.decode("utf-8", "replace"))
    if missing := commands.keys() - outputs.keys():
        stderr = completed.stderr[-300:].decode("utf-8", "replace").strip()
        raise ExecFailed(
            f"{cluster.region}/{metadata['name']}: no result for {', '.join(sorted(missing))}; "
            f"the shell exited with code {completed.exit_code}: {stderr or 'no error output'}"
        )
    return outputs | {name: table.restore(shared[name], known[name], outputs[name]) for name, table in tables.items()}


def split_outputs(output: str) -> dict[str, CliOutput]:
    """Split the framed output of an exec into results by command name."""
    return {name: CliOutput(int(code), text, error.strip()) for name, text, code, error in _FRAME.findall(output)}


def query_agents[T](
    clusters: Clusters,
    agents: list[AgentPod],
    commands: Mapping[str, str | Table],
    read: Callable[[dict[str, CliOutput]], T],
) -> list[tuple[AgentPod, T | ProbeError]]:
    """Run the same commands in all agents, one exec each. Return (agent, result of `read` or ProbeError) for each.

    The output can be large, so each agent's results are passed to `read` on arrival and then discarded.
    """
    shared = {region: {name: SharedTable[str]() for name in commands} for region in clusters.regions}
    return clusters.each(
        agents,
        lambda agent: agent.region,
        lambda cluster, agent: read(query_agent(cluster, agent, commands, shared=shared[agent.region])),
    )
