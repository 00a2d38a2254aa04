"""Read the remote cluster configurations of the agents and of KVStoreMesh, and the connections of the latter.

An agent's are in the cilium-clustermesh Secret as mounted in its pod. Private keys never leave the pod; only their
presence is recorded.

KVStoreMesh, the default since Cilium 1.16, caches remote kvstores in the local one, to which agents then connect. The
real remote endpoints and their state are available only from the `kvstoremesh` container, whose image has no shell.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Any
from urllib.parse import urlsplit

import yaml
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import Certificate

from meshproof.analysis.parsers.cilium import CiliumParseError, RemoteStatus, parse_remotes
from meshproof.analysis.parsers.kvstoremesh import TroubleshootReport, parse_troubleshoot
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import Gap, RemoteClusterConfig
from meshproof.model.facts.federation import is_read_timeout
from meshproof.model.plan import mesh_name
from meshproof.polling import poll
from meshproof.probes.observers.cilium.api import CliOutput, cilium_pods
from meshproof.probes.observers.tls.certificates import load_certificates
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod

CONFIG_DIR = "/var/lib/cilium/clustermesh"
READ_SETTINGS = (
    f"sh -c 'cd {CONFIG_DIR} 2>/dev/null || exit 0; "
    'for file in *; do [ -f "$file" ] && [ -s "$file" ] || continue; printf "\\035%s\\n" "$file"; '
    'if grep -q "endpoints:" "$file"; then cat "$file"; '
    'else sed -n "/BEGIN CERTIFICATE/,/END CERTIFICATE/p" "$file"; fi; done\''
)
"""Prints the name of each non-empty file, then its content if it is an etcd configuration, or else its certificates."""

CREDENTIALS = {"trusted-ca-file": "ca", "cert-file": "certificate", "key-file": "key"}

SELECTOR = "k8s-app=clustermesh-apiserver"
CONTAINER = "kvstoremesh"
COMMAND = ("/usr/bin/clustermesh-apiserver", "kvstoremesh-dbg")
TROUBLESHOOT_TIMEOUT_S, BUSY_TIMEOUT_S = 5, 20
"""Seconds per remote cluster: the default of `troubleshoot --timeout`, and that of later attempts."""
BUSY_PERIOD, BUSY_INTERVAL = timedelta(minutes=2), timedelta(seconds=5)
"""For how long, and after what pause, a read that timed out is repeated."""

_LOCAL_KVSTORE = re.compile(r"clustermesh-apiserver\.[^.]+\.svc(\..+)?")
"""The Service name of the local kvstore."""

_DEPENDENT_PARTS = ("settings", "certificates", "trials", "connects", "contents")
"""The fields of `Federation` that depend on the KVStoreMesh configuration."""


@dataclass(frozen=True)
class KvstoreConfig:
    """A remote cluster configuration and the data needed to connect with it.

    Attributes:
        fact: the part of the configuration that is recorded in the facts.
        file: the path of the etcd configuration in the agent pod; empty if agents lack the credentials.
        ca_bundle: the trusted CA certificates (PEM); None if they cannot be read.
        content: the content of `file` if it must be created temporarily.
    """

    fact: RemoteClusterConfig
    file: str
    ca_bundle: str | None
    content: str = ""


def read_files(output: str) -> dict[str, str]:
    """Split the listing of an agent's clustermesh directory (output of `READ_SETTINGS`) into {file name: content}."""
    return dict(part.partition("\n")[::2] for part in output.split("\x1d")[1:])


def read_settings(agent: AgentPod, output: str) -> tuple[KvstoreConfig, ...]:
    """Parse the listing of an agent's clustermesh directory into one configuration per remote kvstore endpoint.

    Raises:
        CiliumParseError: an etcd configuration or a CA certificate is malformed.
    """
    files = read_files(output)
    aliases = host_aliases(agent.pod)
    configs: list[KvstoreConfig] = []
    for name, text in files.items():
        if "endpoints:" in text:
            configs += _parse_config(agent.region, name, text, files, aliases)
    return tuple(configs)


def host_aliases(pod: KubeObject) -> dict[str, tuple[IPv4Address, ...]]:
    """Return the IPv4 addresses in a pod's hostAliases by host name."""
    aliases: dict[str, tuple[IPv4Address, ...]] = {}
    for alias in pod["spec"].get("hostAliases") or ():
        if (address := parse_ipv4(alias["ip"])) is not None:
            for name in alias.get("hostnames") or ():
                aliases[name] = (*aliases.get(name, ()), address)
    return aliases


def resolve_endpoint(
    endpoint: str, aliases: Mapping[str, tuple[IPv4Address, ...]]
) -> tuple[str, int, tuple[IPv4Address, ...]]:
    """Return the host, port and known addresses of an etcd endpoint URL."""
    url = urlsplit(endpoint)
    host = url.hostname or ""
    literal = parse_ipv4(host)
    return host, url.port or 2379, (literal,) if literal is not None else aliases.get(host, ())


def _parse_config(
    region: str, remote: str, text: str, files: dict[str, str], aliases: dict[str, tuple[IPv4Address, ...]]
) -> Iterable[KvstoreConfig]:
    content = _load(remote, text)
    aliases = aliases | _inline_aliases(remote, content)
    file_names = {kind: PurePosixPath(str(content[key])).name for key, kind in CREDENTIALS.items() if content.get(key)}
    ca_bundle = files.get(file_names.get("ca", ""), "")
    try:
        load_certificates(ca_bundle)
    except ValueError as error:
        raise CiliumParseError(f"{CONFIG_DIR}/{file_names.get('ca')}: {error}") from error
    for endpoint in content.get("endpoints") or ():
        host, port, addresses = resolve_endpoint(str(endpoint), aliases)
        yield KvstoreConfig(
            RemoteClusterConfig(
                region=region,
                remote=remote,
                host=host,
                port=port,
                addresses=addresses,
                credentials=tuple(kind for kind, file in file_names.items() if file in files),
            ),
            f"{CONFIG_DIR}/{remote}",
            ca_bundle,
        )


def _inline_aliases(name: str, content: Mapping[str, Any]) -> dict[str, tuple[IPv4Address, ...]]:
    """Return the addresses by host name that the Helm chart, since 1.20, writes into an etcd configuration."""
    try:
        aliases = content.get("cilium-host-aliases") or ()
        return {alias["hostname"]: tuple(filter(None, map(parse_ipv4, alias["ips"]))) for alias in aliases}
    except (KeyError, TypeError) as error:
        raise CiliumParseError(f"{CONFIG_DIR}/{name}: cilium-host-aliases is not a list of hostname and ips") from error


def _load(name: str, text: str) -> dict[str, Any]:
    try:
        content = yaml.safe_load(text)
    except (yaml.YAMLError, ValueError) as error:  # its message quotes the line, which may have a password
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}" if mark else ""
        raise CiliumParseError(f"{CONFIG_DIR}/{name} is not valid YAML{where}") from None
    if not isinstance(content, dict):
        raise CiliumParseError(f"{CONFIG_DIR}/{name} is not an etcd client configuration")
    return content


@dataclass(frozen=True)
class KvstoreClients:
    """The clients that connect directly to remote kvstores.

    Attributes:
        settings: the configurations of KVStoreMesh where it is used, otherwise those of the agents.
        remotes: (region, status, error of a new connection) of each KVStoreMesh connection.
    """

    settings: tuple[KvstoreConfig, ...]
    remotes: tuple[tuple[str, RemoteStatus, str], ...] = ()
    gaps: tuple[Gap, ...] = ()


def observe_kvstore_clients(
    clusters: Clusters,
    settings: Sequence[KvstoreConfig],
    files: Mapping[str, Mapping[str, str]],
    cached_remotes: Collection[tuple[str, str]] = (),
) -> KvstoreClients:
    """Return the configurations that connect directly to remote kvstores: KVStoreMesh's if used, else the agents'.

    Args:
        clusters: the clusters.
        settings: the agents' remote cluster configurations.
        files: the contents of an agent's clustermesh directory, by region and file name.
        cached_remotes: (region, remote cluster) of connections that agents report as cached. These identify a cache in
            an external etcd.
    """
    names = {region.name: mesh_name(region) for region in clusters.fleet.plan.regions}
    cached = {
        config
        for config in settings
        if _LOCAL_KVSTORE.fullmatch(config.fact.host) or (config.fact.region, config.fact.remote) in cached_remotes
    }
    regions = sorted({config.fact.region for config in cached if config.fact.remote != names[config.fact.region]})
    direct = {config.fact: config for config in settings if config not in cached}
    remotes: list[tuple[str, RemoteStatus, str]] = []
    gaps: list[Gap] = []
    pods: list[tuple[str, KubeObject]] = []
    for region, replicas in clusters.each(regions, str, lambda cluster, _: cilium_pods(cluster, SELECTOR)):
        if isinstance(replicas, ProbeError) or not replicas:
            gaps.append(_kvstoremesh_gap(region, str(replicas or "no running clustermesh-apiserver pod")))
        else:
            pods += ((region, pod) for pod in replicas)
    for (region, pod), result in clusters.each(
        pods, lambda pair: pair[0], lambda cluster, pair: _query(clusters, cluster, pair[1])
    ):
        if isinstance(result, ProbeError):
            gaps.append(_kvstoremesh_gap(region, result))
            continue
        connections, reports = result
        remotes += ((region, connection, reports[connection.name].error) for connection in connections)
        for report in reports.values():
            upstream = tuple(_agent_configs(region, report, pod, files.get(region, {}), clusters.run_id))
            if problem := report.problem or ("" if upstream else "no endpoint reported"):
                gaps.append(Gap(region, f"KVStoreMesh configuration for {report.remote}", problem, _DEPENDENT_PARTS))
            else:
                direct |= {config.fact: config for config in upstream}
    return KvstoreClients(tuple(direct.values()), tuple(remotes), tuple(gaps))


def _kvstoremesh_gap(region: str, error: ProbeError | str) -> Gap:
    return Gap.of(region, "KVStoreMesh", error, ("remotes", *_DEPENDENT_PARTS))


def _query(
    clusters: Clusters, cluster: Cluster, pod: KubeObject
) -> tuple[tuple[RemoteStatus, ...], dict[str, TroubleshootReport]]:
    metadata = pod["metadata"]

    def run(timeout: timedelta, *arguments: str) -> CliOutput:
        command = [*COMMAND, *arguments]
        completed = cluster.exec(metadata["namespace"], metadata["name"], command, within=timeout, container=CONTAINER)
        return CliOutput(
            completed.exit_code,
            completed.stdout.decode("utf-8", "replace"),
            completed.stderr.decode("utf-8", "replace"),
        )

    connections = run(timedelta(0), "status", "-o", "json").read(parse_remotes)
    return connections, troubleshoot(
        clusters,
        lambda timeout, option: run(timeout, "troubleshoot", option),
        [connection.name for connection in connections],
    )


def troubleshoot(
    clusters: Clusters, run: Callable[[timedelta, str], CliOutput], remotes: Collection[str]
) -> dict[str, TroubleshootReport]:
    """Open a new connection to each remote kvstore, and return the reports by cluster name.

    A failure counts only if a longer attempt fails too, because the default timeout is short for a busy node.
    The timeout of a kvstore read cannot be raised, and the run's other probes can keep a node too busy to meet it.
    A read timeout is therefore reported only if it recurs throughout `BUSY_PERIOD`.

    Args:
        clusters: the run's clients. Cancelling them ends the retries.
        run: runs Cilium's `troubleshoot` command, given the time that it may take and its `--timeout` option.
        remotes: the clusters that the command must report on. It runs without a shell, so only their reports show
            that the output is complete.

    Raises:
        ProbeError: the command failed, or its output is unrecognized or incomplete.
    """

    def attempt(seconds: int) -> dict[str, TroubleshootReport]:
        output = run(len(remotes) * timedelta(seconds=seconds + 1), f"--timeout={seconds}s")
        reports = {report.remote: report for report in output.read(parse_troubleshoot)}
        if missing := sorted(set(remotes) - reports.keys()):
            raise ProbeError(f"troubleshoot does not report on {', '.join(missing)}")
        return reports

    history = {name: [report] for name, report in attempt(TROUBLESHOOT_TIMEOUT_S).items()}

    def is_finished() -> bool:
        return clusters.cancelled or all(map(_conclusive_report, history.values()))

    def repeat() -> None:
        for name, report in attempt(BUSY_TIMEOUT_S).items():
            if name in history:
                history[name].append(report)

    def repeat_while_busy() -> bool:
        if not is_finished():
            with suppress(ProbeError):  # an exec can fail on a busy node too; the earlier reports remain valid
                repeat()
        return is_finished()

    if not all(map(_conclusive_report, history.values())):
        repeat()
        poll(repeat_while_busy, within=BUSY_PERIOD, wait=BUSY_INTERVAL)
    return {
        name: _conclusive_report(reports) or max(reports, key=lambda report: is_read_timeout(report.error))
        for name, reports in history.items()
    }


def _conclusive_report(reports: Iterable[TroubleshootReport]) -> TroubleshootReport | None:
    """Return the final report of repeated attempts to connect to a kvstore: a success, or else the second failure.

    Read timeouts are ignored. Return None if there has been neither a success nor a second failure.
    """
    counted = [report for report in reports if not is_read_timeout(report.error)]
    return next((report for index, report in enumerate(counted) if index > 0 or not report.error), None)


def _agent_configs(
    region: str, report: TroubleshootReport, pod: KubeObject, files: Mapping[str, str], run_id: str
) -> Iterable[KvstoreConfig]:
    """Yield a kvstore configuration that an agent can use for each endpoint in KVStoreMesh's troubleshoot report.

    The report identifies certificates by serial number only, so they are looked up among the agent's files. Per-cluster
    certificates that only KVStoreMesh mounts cannot be used for access tests or verification.
    """
    certificates = {cert.serial_number: (name, cert) for name, text in files.items() for cert in _certificates(text)}
    trusted = [certificates[serial][1] for serial in sorted(report.ca_serials & certificates.keys())]
    client_file = next((certificates[serial][0] for serial in report.client_serials & certificates.keys()), None)
    for endpoint, resolved in report.endpoints:
        host, port, addresses = resolve_endpoint(endpoint, host_aliases(pod))
        fact = RemoteClusterConfig(
            region=region,
            remote=report.remote,
            host=host,
            port=port,
            addresses=addresses or resolved,
            credentials=("ca",) * bool(report.ca_serials) + ("certificate", "key") * bool(report.client_serials),
        )
        yield KvstoreConfig(
            fact,
            f"/tmp/meshproof-{run_id}-{report.remote}" if client_file else "",  # noqa: S108 - in the agent's pod
            "".join(cert.public_bytes(Encoding.PEM).decode("ascii") for cert in trusted) or None,
            _etcd_config(fact, report.reached, client_file) if client_file else "",
        )


def _certificates(text: str) -> list[Certificate]:
    try:
        return load_certificates(text)
    except ValueError:
        return []  # KVStoreMesh cannot be using a malformed file


def _etcd_config(fact: RemoteClusterConfig, reached: IPv4Address | None, certificate: str) -> str:
    """Build an etcd client configuration with an IP endpoint, because the agent's pod cannot resolve the host name.

    With an IP endpoint the client cannot verify the server, so the TLS probes verify its certificate instead. There is
    only one endpoint, because each clustermesh-apiserver replica has its own etcd, which lacks the others' leases.
    """
    host = reached if reached in fact.addresses else next(iter(fact.addresses), fact.host)
    file = f"{CONFIG_DIR}/{certificate}"
    return json.dumps(
        {
            "endpoints": [f"https://{host}:{fact.port}"],
            "cert-file": file,
            "key-file": file.removesuffix(".crt") + ".key",
            "insecure-skip-tls-verify": True,
        }
    )
