"""Read the remote cluster connections and configuration of KVStoreMesh, which is the default since Cilium 1.16.

KVStoreMesh caches remote kvstores in the local one, to which agents then connect. The real remote endpoints and their
state are available only from the `kvstoremesh` container, whose image has no shell.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address

from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import Certificate

from meshproof.analysis.parsers.cilium import RemoteStatus, parse_remotes
from meshproof.analysis.parsers.kvstoremesh import TroubleshootReport, parse_troubleshoot
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, RemoteClusterConfig
from meshproof.model.plan import mesh_name
from meshproof.probes.observers.cilium.api import CliOutput, cilium_pods
from meshproof.probes.observers.cilium.settings import CONFIG_DIR, KvstoreConfig, host_aliases, resolve_endpoint
from meshproof.probes.observers.tls.certificates import load_certificates
from meshproof.probes.runtime.mesh import Mesh

SELECTOR = "k8s-app=clustermesh-apiserver"
CONTAINER = "kvstoremesh"
COMMAND = ("/usr/bin/clustermesh-apiserver", "kvstoremesh-dbg")
TROUBLESHOOT_TIMEOUT = timedelta(seconds=6)
"""Per remote cluster; `troubleshoot` waits 5 s for an unresponsive kvstore."""

_LOCAL_KVSTORE = re.compile(r"clustermesh-apiserver\.[^.]+\.svc(\..+)?")
"""The Service name of the local kvstore."""

_DEPENDENT_PARTS = ("settings", "certificates", "trials", "connects", "contents")
"""The fields of `Federation` that depend on the KVStoreMesh configuration."""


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
    mesh: Mesh,
    settings: Sequence[KvstoreConfig],
    files: Mapping[str, Mapping[str, str]],
    cached_remotes: Collection[tuple[str, str]] = (),
) -> KvstoreClients:
    """Replace agent configurations that point to a cache with those of the region's KVStoreMesh.

    Args:
        mesh: the clusters.
        settings: the agents' remote cluster configurations.
        files: the contents of an agent's clustermesh directory, by region and file name.
        cached_remotes: (region, remote cluster) of connections that agents report as cached. These identify a cache in
            an external etcd.
    """
    names = {region.name: mesh_name(region) for region in mesh.fleet.plan.regions}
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
    for region, replicas in mesh.each(regions, str, lambda cluster, _: cilium_pods(cluster, SELECTOR)):
        if isinstance(replicas, ProbeError) or not replicas:
            gaps.append(_kvstoremesh_gap(region, str(replicas or "no running clustermesh-apiserver pod")))
        else:
            pods += ((region, pod) for pod in replicas)
    for (region, pod), result in mesh.each(pods, lambda item: item[0], lambda cluster, item: _query(cluster, item[1])):
        if isinstance(result, ProbeError):
            gaps.append(_kvstoremesh_gap(region, result))
            continue
        connections, reports = result
        remotes += ((region, connection, reports[connection.name].error) for connection in connections)
        for report in reports.values():
            upstream = tuple(_agent_configs(region, report, pod, files.get(region, {}), mesh.run_id))
            if problem := report.problem or ("" if upstream else "no endpoint reported"):
                gaps.append(Gap(region, f"KVStoreMesh configuration for {report.remote}", problem, _DEPENDENT_PARTS))
            else:
                direct |= {config.fact: config for config in upstream}
    return KvstoreClients(tuple(direct.values()), tuple(remotes), tuple(gaps))


def _kvstoremesh_gap(region: str, error: ProbeError | str) -> Gap:
    return Gap.of(region, "KVStoreMesh", error, ("remotes", *_DEPENDENT_PARTS))


def _query(cluster: Cluster, pod: KubeObject) -> tuple[tuple[RemoteStatus, ...], dict[str, TroubleshootReport]]:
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
    return connections, troubleshoot(lambda timeout: run(timeout, "troubleshoot"), [each.name for each in connections])


def troubleshoot(run: Callable[[timedelta], CliOutput], remotes: Collection[str]) -> dict[str, TroubleshootReport]:
    """Open a new connection to each remote kvstore, and return the reports by cluster name.

    A failure counts only if a second attempt fails too, because the command's own timeout is short for a busy node.

    Args:
        run: runs a `troubleshoot` command that may take the given time.
        remotes: the clusters that it must report on. Without a shell, nothing else marks the end of the output.

    Raises:
        ProbeError: the command failed, or its output is unrecognized or incomplete.
    """

    def attempt() -> dict[str, TroubleshootReport]:
        output = run(len(remotes) * TROUBLESHOOT_TIMEOUT)
        reports = {report.remote: report for report in output.read(parse_troubleshoot)}
        if missing := sorted(set(remotes) - reports.keys()):
            raise ProbeError(f"troubleshoot does not report on {', '.join(missing)}")
        return reports

    first = attempt()
    succeeded = {name: report for name, report in first.items() if not report.error}
    return first if succeeded == first else attempt() | succeeded


def _agent_configs(
    region: str, report: TroubleshootReport, pod: KubeObject, files: Mapping[str, str], run_id: str
) -> Iterable[KvstoreConfig]:
    """Convert a report to configurations that an agent can use.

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

    This rules out server verification here; the TLS probes verify the certificate instead. There is only one
    endpoint: each clustermesh-apiserver replica has its own etcd, which does not know the leases of the others.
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
