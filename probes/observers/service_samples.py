"""Repeat requests to a Service or a replica from many source ports, because each flow takes only one backend."""

import secrets
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address
from itertools import cycle

from meshproof.analysis.dns.zones import DEFINITIVE_RCODES
from meshproof.analysis.reachability.partition import NOT_ATTEMPTED, NodePaths
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, ProbeOutcome, SampleKind, ServiceSample
from meshproof.model.formatting import grouped
from meshproof.probes.messages import BatchResult, BatchSpec, ProbeResult
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Batch, Measurement
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod

TIMEOUT_S = 3.0
SYN_LOST = "connected only after a second, with a retransmitted SYN"

FLOWS = {
    SampleKind.RESOLVER: 16,
    SampleKind.SERVER: 4,
    SampleKind.SERVER_OVER_TCP: 1,
    SampleKind.UPSTREAM: 4,
    SampleKind.DATABASE: 4,
}
REQUESTS = 6
"""The requests of one flow. It sends them in turn, to spare the server's buffer, and ends at its first failure."""

QUERY_FORMS = {"A": ("A", False), "A with EDNS": ("A", True), "AAAA": ("AAAA", True)}
"""The record type and the use of EDNS, which the UDP queries of a flow take in turn: as libc, then as Go."""


@dataclass(frozen=True)
class ServicePath:
    """A path from a node to a Service or one of its backends, to be sampled with repeated DNS or TCP requests.

    `batch` is the probe kind. "*" in a DNS `name` is a random label. `node_paths` are the node pairs it may cross.
    """

    sample: ServiceSample
    batch: str
    address: IPv4Address
    port: int
    name: str = ""
    node_paths: NodePaths = frozenset()


def sample_services(
    clusters: Clusters, pods: Iterable[ProbePod], paths: Iterable[ServicePath]
) -> tuple[tuple[ServiceSample, ...], list[Gap]]:
    """Send repeated requests on each path from its node's probe pod. Errors and unreachable paths become gaps."""
    planned = grouped((path.node_paths.isdisjoint(clusters.dead_paths), path) for path in dict.fromkeys(paths))
    batch: Batch[ServicePath, ServiceSample] = clusters.measurements.begin(
        planned.get(True, ()),
        describe=lambda path: Measurement(path, path.sample.source),
        passed=lambda sample: not sample.failures,
    )
    by_node = grouped((path.sample.source, path) for path in batch.pending)

    def run(cluster: Cluster, pod: ProbePod) -> list[ServiceSample]:
        within = timedelta(seconds=2 * REQUESTS * TIMEOUT_S)
        return sample_paths(partial(run_operation, cluster, pod, within=within), by_node[pod.region, pod.node])

    samples = list(batch.kept.values())
    gaps = list(dict.fromkeys(_not_sampled(path.sample) for path in planned.get(False, ())))
    senders = [pod for pod in pods if pod.node_key in by_node]
    to_database = any(path.sample.kind is SampleKind.DATABASE for path in batch.pending)
    # The database gets only as many clients at once as `each` allows.
    results = clusters.each(senders, lambda pod: pod.region, run) if to_database else clusters.each_client(senders, run)
    for pod, result in results:
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, f"samples from node {pod.node}", result, ("samples",), node=pod.node))
        else:
            samples += result
            batch.record(zip(by_node[pod.node_key], result, strict=True))
    return tuple(samples), gaps


def _not_sampled(sample: ServiceSample) -> Gap:
    return Gap.of_node(*sample.source, f"requests to {sample.target}", NOT_ATTEMPTED, ("samples",))


def sample_paths(
    agent: Callable[[Operation[ProbeResult]], ProbeResult], paths: Sequence[ServicePath]
) -> list[ServiceSample]:
    """Send repeated requests on each of a node's paths, and a second round on those that fail. Raises ProbeError.

    The second round has twice the flows, and waits twice as long, to tell a lost request from a busy server.
    """
    samples = {path: path.sample for path in paths}
    delayed = Counter[ServicePath]()
    for factor in (1, 2):
        flows = [path for path in paths for _ in range(FLOWS[path.sample.kind] * factor)]
        batches = [_batch(path, factor * TIMEOUT_S) for path in flows]
        results = agent(ops.probe(batches=batches))["batches"] if flows else ()
        errors: defaultdict[ServicePath, list[tuple[str, str]]] = defaultdict(list)
        for path, result in zip(flows, results, strict=True):
            errors[path] += _errors(path, result)
            delayed[path] += column(result, "syn_lost").count(True)
        for path, attempts in errors.items():
            if not attempts:
                raise ProbeError(f"the agent could not send a request to {path.sample.target}")
            rounds = (*samples[path].rounds, (sum(bool(error) for _, error in attempts), len(attempts)))
            samples[path] = replace(path.sample, rounds=rounds, error=samples[path].error or _summarize(attempts))
        paths = [path for path in paths if samples[path].failures]
    return [replace(sample, delayed=delayed[path]) for path, sample in samples.items()]


def _batch(path: ServicePath, timeout: float) -> BatchSpec:
    targets = [(str(path.address), path.port, path.name.replace("*", secrets.token_hex(4))) for _ in range(REQUESTS)]
    forms = list(QUERY_FORMS.values())
    return BatchSpec(kind=path.batch, targets=targets, window=1, max_failures=1, timeout=timeout, forms=forms)


def _errors(path: ServicePath, result: BatchResult) -> list[tuple[str, str]]:
    """Return (query form, error) for each conclusive request of a batch.

    The form, such as "AAAA", is "" except for DNS over UDP. The error is "" for a success.
    """
    forms = cycle(QUERY_FORMS if path.batch == "dns-udp" else [""])
    errors = []
    columns = column(result, "outcome"), column(result, "answer"), column(result, "syn_lost")
    for outcome, answer, syn_lost, form in zip(*columns, forms, strict=False):
        if syn_lost:
            errors.append((form, SYN_LOST))
        elif outcome == ProbeOutcome.OPEN.value:
            valid = DEFINITIVE_RCODES if path.sample.zone or form == "AAAA" else ("NOERROR", "")
            code = (answer or "").partition(" ")[0]
            errors.append((form, "" if code in valid else code))
        elif outcome != ProbeOutcome.INCONCLUSIVE.value:
            errors.append((form, outcome))
    return errors


def _summarize(errors: Sequence[tuple[str, str]]) -> str:
    """Return one of the requests' errors, or "", given (DNS query form, error) pairs.

    If some query forms, such as "AAAA", always failed and the others never did, the text also names a failing form.
    """
    error = max(error for _, error in errors)
    failing = {form for form, error in errors if error}
    working = {form for form, error in errors if not error}
    return f"{error}, only for {min(failing)}" if failing and working and failing.isdisjoint(working) else error
