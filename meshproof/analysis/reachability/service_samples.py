"""Name the node or the replica at which repeated requests to a Service fail."""

from collections.abc import Iterable

from meshproof.analysis.reachability.localization import SIGNIFICANCE
from meshproof.model.facts import SampleKind, ServiceSample
from meshproof.model.formatting import grouped, qualify_name
from meshproof.model.plan import Plan
from meshproof.model.statistics import binomial_tail, upper_bound
from meshproof.model.subjects import ObjectRef
from meshproof.model.verdict import Finding

_CONFIDENCE = 0.95


def check_samples(plan: Plan, samples: Iterable[ServiceSample]) -> tuple[list[Finding], list[str]]:
    """Return (violations, warnings). A target is named if it fails for all its clients, and otherwise the client.

    The positive control is a response to the same kind of request in the same region, from any node or replica.
    """
    limit = 2 * plan.budgets.loss  # a request and its response
    groups = grouped(((sample.source[0], sample.kind, sample.zone), sample) for sample in samples)
    violations: list[Finding] = []
    warnings: list[str] = []
    broken_servers: set[str] = set()
    for (region, kind, _), group in sorted(groups.items(), key=lambda item: item[0][1] is not SampleKind.SERVER):
        if all(each.failures == each.trials for each in group):
            warnings.append(f"{region}: no positive control, so the nodes were not compared: {_describe(group[0])}")
            continue
        failing = [
            each
            for each in group
            if len(each.rounds) > 1
            and all(failures for failures, _ in each.rounds)
            and binomial_tail(each.failures, each.trials, limit) < SIGNIFICANCE
        ]
        warnings += (f"{qualify_name(x.source)}: {_describe(x)}" for x in group if x.failures and x not in failing)
        for target in dict.fromkeys(each.target for each in failing):
            clients, expected = [each for each in failing if each.target == target], f"at most {limit:.2%} failures"
            if len(clients) == sum(each.target == target for each in group) > 1:
                cause = "it, or one of its backends, is faulty or cannot reach its upstream"
                violations.append(Finding(ObjectRef(region, target), expected, _describe(clients[0]), cause))
                broken_servers |= {region} if kind is SampleKind.SERVER else set()
            elif kind is not SampleKind.RESOLVER or region not in broken_servers:  # the Service leads to that server
                cause = "a filter, packet loss or stale Service rules on this node"
                violations += (Finding(qualify_name(each.source), expected, _describe(each), cause) for each in clients)
    return violations, warnings


def describe_samples(samples: Iterable[ServiceSample]) -> str:
    """Return a suffix for `measured`, with the failure rate that the smallest sample rules out, or ""."""
    counts = [(each.failures, each.trials) for each in samples if each.failures < each.trials]
    bound = max((upper_bound(*each, _CONFIDENCE) for each in set(counts)), default=0)
    return f"; below {bound:.0%} failures on each of {len(counts)} paths" if counts else ""


def _describe(sample: ServiceSample) -> str:
    rounds = ", then ".join(f"{failures} of {trials}" for failures, trials in sample.rounds)
    zone = sample.zone and f" for the zone of {sample.zone}"
    return f"{rounds} requests to {sample.target}{zone} failed ({sample.error})"
