"""KVStoreMesh, the default since Cilium 1.16: each cluster copies the others' stores into its own, for its agents.

The agents are then told to find all other clusters in their own cluster's store. Where the others' stores are, and
whether they are reached, only the container `kvstoremesh` beside the own store knows. Its image has no shell, so it is
asked by its own command.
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
"""For each store that does not answer: the command gives it up after five seconds."""

_OWN_STORE = re.compile(r"clustermesh-apiserver\.[^.]+\.svc(\..+)?")
"""The name of the own cluster's store, as a Service."""

_SETTINGS = ("settings", "certificates", "trials", "connects", "contents")
"""What cannot be known of a cluster without its KVStoreMesh's settings."""


@dataclass(frozen=True)
class Readers:
    """Who reads the stores of other clusters, and how.

    Attributes:
        settings: how the stores are reached: by KVStoreMesh where there is one, else by the agents.
        remotes: the connections of the regions' KVStoreMesh.
    """

    settings: tuple[StoreSetting, ...]
    remotes: tuple[tuple[str, RemoteStatus], ...] = ()
    gaps: tuple[Gap, ...] = ()


def observe_readers(
    mesh: Mesh,
    settings: Sequence[StoreSetting],
    files: Mapping[str, Mapping[str, str]],
    copies: Collection[tuple[str, str]] = (),
) -> Readers:
    """Ask every KVStoreMesh that the agents' settings lead to.

    Args:
        mesh: the clusters.
        settings: what the agents were told.
        files: what lies beside the settings in an agent's pod, by region and name: the certificates in it.
        copies: regions, and clusters of whose store an agent there says that it reads a copy. Agents say so when they
            are connected, wherever the copy is.
    """
    names = {region.name: mesh_name(region) for region in mesh.fleet.plan.regions}
    cached = {
        one for one in settings if _OWN_STORE.fullmatch(one.fact.host) or (one.fact.region, one.fact.remote) in copies
    }
    regions = sorted({one.fact.region for one in cached if one.fact.remote != names[one.fact.region]})
    found = dict.fromkeys(one for one in settings if one not in cached)
    remotes: list[tuple[str, RemoteStatus]] = []
    gaps: list[Gap] = []
    pods: list[tuple[str, KubeObject]] = []
    for region, listed in mesh.each(regions, str, lambda cluster, _: cilium_pods(cluster, SELECTOR)):
        if isinstance(listed, ProbeError) or not listed:
            gaps.append(_unheard(region, str(listed or "no pod of clustermesh-apiserver runs there")))
        else:
            pods += ((region, pod) for pod in listed)
    for (region, pod), told in mesh.each(pods, lambda item: item[0], lambda cluster, item: _ask(cluster, item[1])):
        if isinstance(told, ProbeError):
            gaps.append(_unheard(region, str(told)))
            continue
        connections, reports = told
        remotes += ((region, connection) for connection in connections)
        for report in reports:
            reached = tuple(_settings(region, report, pod, files.get(region, {}), mesh.run_id))
            if problem := report.problem or ("" if reached else "no endpoint was told"):
                gaps.append(Gap(region, f"KVStoreMesh's settings for {report.remote}", problem, _SETTINGS))
            else:
                found |= dict.fromkeys(reached)
    return Readers(tuple(found), tuple(remotes), tuple(gaps))


def _unheard(region: str, reason: str) -> Gap:
    what = "KVStoreMesh, through which its agents know the other clusters"
    return Gap(region, what, reason, ("remotes", *_SETTINGS))


def _ask(cluster: Cluster, pod: KubeObject) -> tuple[tuple[RemoteStatus, ...], tuple[StoreReport, ...]]:
    """Its connections, and how it was told to make them. Raises ProbeError."""
    metadata = pod["metadata"]

    def ask(within: timedelta, *arguments: str) -> Answer:
        command = [*COMMAND, *arguments]
        done = cluster.exec(metadata["namespace"], metadata["name"], command, within=within, container=CONTAINER)
        return Answer(done.exit_code, done.stdout.decode("utf-8", "replace"), done.stderr.decode("utf-8", "replace"))

    connections = ask(OVERHEAD, "status", "-o", "json").read(parse_remotes)
    patience = OVERHEAD + len(connections) * REPORT_WITHIN
    reports = ask(patience, "troubleshoot").read(parse_report)
    # The image has no shell that could mark the end of the output.
    if missing := sorted({each.name for each in connections} - {each.remote for each in reports}):
        raise ProbeError(f"{cluster.region}/{metadata['name']}: troubleshoot does not report on {', '.join(missing)}")
    return connections, reports


def _settings(
    region: str, report: StoreReport, pod: KubeObject, files: Mapping[str, str], run_id: str
) -> Iterable[StoreSetting]:
    """The settings, such that an agent can act on them.

    Agents have the same certificates as KVStoreMesh, unless it was given some for one cluster alone. Those are known by
    their serial numbers only: nobody can use them, or verify by them, from outside.
    """
    certificates = {one.serial_number: (name, one) for name, text in files.items() for one in _certificates(text)}
    trusted = [certificates[number][1] for number in sorted(report.authorities & certificates.keys())]
    own = next((certificates[number][0] for number in report.certificates & certificates.keys()), None)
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
            f"/tmp/meshproof-{run_id}-{report.remote}" if own else "",  # noqa: S108 - in the agent's pod
            "".join(one.public_bytes(Encoding.PEM).decode("ascii") for one in trusted) or None,
            _client_settings(fact, own) if own else "",
        )


def _certificates(text: str) -> list[Certificate]:
    try:
        return load_certificates(text)
    except ValueError:
        return []  # a garbled file is not what KVStoreMesh uses


def _client_settings(fact: RemoteSetting, certificate: str) -> str:
    """An etcd client's settings for the store at its addresses: the agent's pod does not know its name.

    So the store's certificate cannot be verified on this way; it is at the store's doors.
    """
    places = [str(address) for address in fact.addresses] or [fact.host]
    file = f"{FOLDER}/{certificate}"
    return json.dumps(
        {
            "endpoints": [f"https://{place}:{fact.port}" for place in places],
            "cert-file": file,
            "key-file": file.removesuffix(".crt") + ".key",
            "insecure-skip-tls-verify": True,
        }
    )
