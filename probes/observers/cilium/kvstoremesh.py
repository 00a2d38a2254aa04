"""Read the remote cluster connections and configuration of KVStoreMesh, which is the default since Cilium 1.16.

KVStoreMesh caches remote kvstores in the local one, to which agents then connect. The real remote endpoints and their
state are available only from the `kvstoremesh` container, whose image has no shell.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import Certificate

from analysis.core.plan import mesh_name
from analysis.facts import Gap, RemoteSetting
from analysis.parsers.cilium import RemoteStatus, parse_remotes
from analysis.parsers.kvstoremesh import StoreReport, parse_report
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.observers.cilium.api import Answer, cilium_pods
from probes.observers.cilium.settings import FOLDER, StoreSetting, host_aliases, place_of
from probes.observers.tls.handshakes import fingerprint, load_certificates
from probes.runtime.mesh import Mesh

SELECTOR = "k8s-app=clustermesh-apiserver"
CONTAINER = "kvstoremesh"
COMMAND = ("/usr/bin/clustermesh-apiserver", "kvstoremesh-dbg")
OVERHEAD = timedelta(seconds=10)
REPORT_WITHIN = timedelta(seconds=6)
"""Per remote cluster; `troubleshoot` waits 5 s for an unresponsive kvstore."""

_OWN_STORE = re.compile(r"clustermesh-apiserver\.[^.]+\.svc(\..+)?")
"""The Service name of the local kvstore."""

_SETTINGS = ("settings", "certificates", "trials", "connects", "contents")
"""The fields of `Federation` that depend on the KVStoreMesh configuration."""


@dataclass(frozen=True)
class Readers:
    """The clients that connect directly to remote kvstores.

    Attributes:
        settings: the configurations of KVStoreMesh where it is used, otherwise those of the agents.
        remotes: (region, status) of each KVStoreMesh connection.
    """

    settings: tuple[StoreSetting, ...]
    remotes: tuple[tuple[str, RemoteStatus], ...] = ()
    gaps: tuple[Gap, ...] = ()


def observe_readers(
    mesh: Mesh,
    settings: Sequence[StoreSetting],
    files: Mapping[str, Mapping[str, str]],
    cached_remotes: Collection[tuple[str, str]] = (),
) -> Readers:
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
        if _OWN_STORE.fullmatch(config.fact.host) or (config.fact.region, config.fact.remote) in cached_remotes
    }
    regions = sorted({config.fact.region for config in cached if config.fact.remote != names[config.fact.region]})
    direct = dict.fromkeys(config for config in settings if config not in cached)
    remotes: list[tuple[str, RemoteStatus]] = []
    gaps: list[Gap] = []
    pods: list[tuple[str, KubeObject]] = []
    for region, replicas in mesh.each(regions, str, lambda cluster, _: cilium_pods(cluster, SELECTOR)):
        if isinstance(replicas, ProbeError) or not replicas:
            gaps.append(_unheard(region, str(replicas or "no running clustermesh-apiserver pod")))
        else:
            pods += ((region, pod) for pod in replicas)
    for (region, pod), result in mesh.each(pods, lambda item: item[0], lambda cluster, item: _ask(cluster, item[1])):
        if isinstance(result, ProbeError):
            gaps.append(_unheard(region, str(result)))
            continue
        connections, reports = result
        remotes += ((region, connection) for connection in connections)
        for report in reports:
            upstream = tuple(_settings(region, report, pod, files.get(region, {}), mesh.run_id))
            if problem := report.problem or ("" if upstream else "no endpoint reported"):
                gaps.append(Gap(region, f"KVStoreMesh configuration for {report.remote}", problem, _SETTINGS))
            else:
                direct |= dict.fromkeys(upstream)
    return Readers(tuple(direct), tuple(remotes), tuple(gaps))


def _unheard(region: str, reason: str) -> Gap:
    return Gap(region, "KVStoreMesh", reason, ("remotes", *_SETTINGS))


def _ask(cluster: Cluster, pod: KubeObject) -> tuple[tuple[RemoteStatus, ...], tuple[StoreReport, ...]]:
    metadata = pod["metadata"]

    def run(timeout: timedelta, *arguments: str) -> Answer:
        command = [*COMMAND, *arguments]
        completed = cluster.exec(metadata["namespace"], metadata["name"], command, within=timeout, container=CONTAINER)
        return Answer(
            completed.exit_code,
            completed.stdout.decode("utf-8", "replace"),
            completed.stderr.decode("utf-8", "replace"),
        )

    connections = run(OVERHEAD, "status", "-o", "json").read(parse_remotes)
    report_timeout = OVERHEAD + len(connections) * REPORT_WITHIN
    reports = run(report_timeout, "troubleshoot").read(parse_report)
    # The image has no shell that could mark the end of the output.
    if missing := sorted({entry.name for entry in connections} - {entry.remote for entry in reports}):
        raise ProbeError(f"{cluster.region}/{metadata['name']}: troubleshoot does not report on {', '.join(missing)}")
    return connections, reports


def _settings(
    region: str, report: StoreReport, pod: KubeObject, files: Mapping[str, str], run_id: str
) -> Iterable[StoreSetting]:
    """Convert a report to configurations that an agent can use.

    The report identifies certificates by serial number only, so they are looked up among the agent's files. Per-cluster
    certificates that only KVStoreMesh mounts cannot be used for access tests or verification.
    """
    certificates = {cert.serial_number: (name, cert) for name, text in files.items() for cert in _certificates(text)}
    trusted = [certificates[serial][1] for serial in sorted(report.authorities & certificates.keys())]
    client_file = next((certificates[serial][0] for serial in report.certificates & certificates.keys()), None)
    for endpoint, resolved in report.endpoints:
        host, port, addresses = place_of(endpoint, host_aliases(pod))
        fact = RemoteSetting(
            region=region,
            remote=report.remote,
            host=host,
            port=port,
            addresses=addresses or resolved,
            credentials=("ca",) * bool(report.authorities) + ("certificate", "key") * bool(report.certificates),
            trusted=tuple(map(fingerprint, trusted)),
        )
        yield StoreSetting(
            fact,
            f"/tmp/meshproof-{run_id}-{report.remote}" if client_file else "",  # noqa: S108 - in the agent's pod
            "".join(cert.public_bytes(Encoding.PEM).decode("ascii") for cert in trusted) or None,
            _client_settings(fact, client_file) if client_file else "",
        )


def _certificates(text: str) -> list[Certificate]:
    try:
        return load_certificates(text)
    except ValueError:
        return []  # KVStoreMesh cannot be using a malformed file


def _client_settings(fact: RemoteSetting, certificate: str) -> str:
    """Build an etcd client configuration with IP endpoints, because the agent's pod cannot resolve the host name.

    This rules out server verification here; the TLS probes verify the certificate instead.
    """
    hosts = [str(address) for address in fact.addresses] or [fact.host]
    file = f"{FOLDER}/{certificate}"
    return json.dumps(
        {
            "endpoints": [f"https://{host}:{fact.port}" for host in hosts],
            "cert-file": file,
            "key-file": file.removesuffix(".crt") + ".key",
            "insecure-skip-tls-verify": True,
        }
    )
