"""The results of a run as Prometheus gauges (docs/reference/metrics.md)."""

from collections import Counter
from collections.abc import Iterator
from http.client import HTTPException

from prometheus_client import CollectorRegistry, Gauge, generate_latest, push_to_gateway

from meshproof.analysis.drift.model import CONFIGURATION, Category
from meshproof.kube.redaction import redact
from meshproof.model.facts import Mtu, PathPerformance, Tls
from meshproof.model.facts.objects import Purpose
from meshproof.reporting.errors import ReportError
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance

HELP = {
    "gate_passed": "1 if the exit code is 0.",
    "run_exit_code": "The exit code.",
    "run_timestamp_seconds": "When the facts were gathered; 0 if unknown.",
    "run_duration_seconds": "The duration of the run.",
    "requirements": "The number of requirements with this verdict.",
    "requirement_verdict": "1 for the verdict of each requirement.",
    "drift_changes": "The number of changes since the baseline.",
    "rto_seconds": "The downtime of a surviving region during an outage; +Inf if service did not resume.",
    "rtt_seconds": "The median round-trip time between pods.",
    "path_mtu_bytes": "The lowest path MTU between pods.",
    "certificate_expiry_timestamp_seconds": "The first expiry of a certificate that the database presents or trusts.",
}

Sample = tuple[str, dict[str, str], float]


def render_metrics(run: FinishedRun) -> str:
    """Return the content of metrics.prom. Values that were not measured have no sample."""
    return generate_latest(_registry(run)).decode()


def push_metrics(run: FinishedRun, url: str) -> None:
    """Replace the environment's metrics in a Pushgateway. Raises ReportError."""
    try:
        push_to_gateway(url, "meshproof", _registry(run), {"environment": run.compliance.environment.name})
    except (OSError, ValueError, HTTPException) as error:
        reason = "credentials in the URL are not supported" if "@" in url else error
        raise ReportError(redact(f"cannot push the metrics to {url}: {reason}")) from None


def _registry(run: FinishedRun) -> CollectorRegistry:
    registry = CollectorRegistry()
    gauges: dict[str, Gauge] = {}
    for name, labels, value in (*_results(run.compliance), *_measurements(run)):
        if name not in gauges:
            gauges[name] = Gauge(f"meshproof_{name}", HELP[name], ["environment", *labels], registry=registry)
        gauges[name].labels(environment=run.compliance.environment.name, **labels).set(value)
    return registry


def _results(compliance: Compliance) -> Iterator[Sample]:
    run = compliance.run
    gathered = (run.replay_of or run).start  # a replay must not silence a staleness alert
    yield "gate_passed", {}, run.exit == 0
    yield "run_exit_code", {}, run.exit
    yield "run_timestamp_seconds", {}, gathered.timestamp() if gathered else 0
    yield "run_duration_seconds", {}, (run.end - run.start).total_seconds()
    for area in compliance.areas:
        for verdict, number in area.counts.items():
            yield "requirements", {"area": area.id, "verdict": verdict}, number
    for row in compliance.requirements:
        yield "requirement_verdict", {"requirement": row.id, "level": row.level.value, "verdict": row.verdict.value}, 1
    if drift := compliance.drift:
        counts = Counter[str](change.category for change in drift.changes)
        counts.update(
            Category.POLICIES if edit.purpose is Purpose.POLICY else CONFIGURATION for edit in drift.edits or ()
        )
        for category in (*Category, CONFIGURATION):
            yield "drift_changes", {"category": category}, counts[category]
    for outage in compliance.outages:
        for impact in outage.service:
            if impact.budget_s is not None:
                labels = {"outage": outage.name, "region": impact.region, "operation": impact.work}
                yield "rto_seconds", labels, impact.rto_s if impact.resumed else float("inf")


def _measurements(run: FinishedRun) -> Iterator[Sample]:
    for pair in (run.facts("performance", PathPerformance) or PathPerformance(())).pairs:
        if pair.pod_rtt is not None:
            yield "rtt_seconds", {"source": pair.source_region, "target": pair.target_region}, pair.pod_rtt
    sizes: dict[tuple[str, str], list[int]] = {}
    for path in (run.facts("mtu", Mtu) or Mtu()).paths:
        if path.largest and not path.source.on_host:
            sizes.setdefault((path.source.region, path.target.region), []).append(path.largest)
    for (source, target), measured in sizes.items():
        yield "path_mtu_bytes", {"source": source, "target": target}, min(measured)
    tls = run.facts("tls", Tls)
    if tls and (in_use := [*tls.trusted_cas, *(cert for presented in tls.presented for cert in presented.chain)]):
        yield "certificate_expiry_timestamp_seconds", {}, min(cert.not_after for cert in in_use).timestamp()
