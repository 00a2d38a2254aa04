"""Which measurements a repetition sends again."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from meshproof.model.changes import ClusterChange, Dependency
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Measurement, MeasurementCache
from tests.fixtures.double import fleet_of

PATH, SERVICE = Measurement("ping", ("east", "n1"), ("west", "n1")), Measurement("query", ("east", "n1"))


def change_in(region, minutes_ago=0, **fields):
    end = datetime.now(UTC) - timedelta(minutes=minutes_ago)
    return replace(ClusterChange(region, "a change", Dependency.NETWORK, end - timedelta(hours=1), end), **fields)


def measure(cache, result, measurement=PATH):
    """Return the result that stands. None is an inconclusive one."""
    batch = cache.begin([measurement], describe=lambda item: item, passed="passed".__eq__)
    batch.record((item, result) for item in batch.pending if result)
    return batch.kept.get(measurement, result)


@pytest.mark.parametrize(
    ("measurement", "first", "change", "expected"),
    [
        (PATH, "failed", {"region": "east"}, "sent"),
        (PATH, "failed", {"region": "west", "node": "n1", "node_only": True}, "sent"),
        (PATH, "failed", {"region": "west", "node": "n2", "node_only": True}, "failed"),
        (PATH, "failed", {"region": "third"}, "failed"),
        (PATH, "failed", {"region": "east", "minutes_ago": 30}, "failed"),
        (PATH, "failed", {"region": "east", "dependency": Dependency.SERVICES}, "failed"),
        (PATH, "passed", {"region": "east"}, "passed"),
        (PATH, None, {"region": "third"}, "sent"),
        (SERVICE, "failed", {"region": "third"}, "sent"),
    ],
)
def test_only_what_a_change_could_excuse_is_sent_again(measurement, first, change, expected):
    cache = MeasurementCache(Dependency.NETWORK)
    measure(cache, first, measurement)
    cache.prepare_repetition([change_in(**change)])
    assert measure(cache, "sent", measurement) == expected


def test_result_stands_until_a_change_is_reported_late():
    cache, results = MeasurementCache(Dependency.NETWORK), []
    measure(cache, "failed")
    for region in ("third", "third", "east"):
        cache.prepare_repetition([change_in(region)])
        results.append(measure(cache, "sent"))
    assert results == ["failed", "failed", "sent"]


def test_only_the_observer_gets_kept_results_and_it_can_be_cancelled():
    shared = Clusters(replace(fleet_of(), clusters=()), "run")
    both = shared, shared.with_measurements(MeasurementCache(Dependency.NETWORK))
    for clusters in both:
        measure(clusters.measurements, "passed")
        clusters.measurements.prepare_repetition([])
    shared.cancel()
    assert [(measure(clusters.measurements, "sent"), clusters.cancelled) for clusters in both] == [
        ("sent", True),
        ("passed", True),
    ]
