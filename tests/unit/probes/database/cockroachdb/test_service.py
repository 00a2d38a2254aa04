"""The stop condition through the real adapter, also if every handshake with the HTTP port fails."""

import ssl
from contextlib import closing
from dataclasses import replace

import pytest

from meshproof.analysis.service.measure import Samples
from meshproof.gathering.stop_condition import Poll, ServiceSampler, StopCondition
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble
from tests.unit.probes.database.cockroachdb.conftest import adapter, served

pytestmark = pytest.mark.slow


def moved_to(at, samples):
    operations = [replace(op, invoked=at, completed=at) for op in samples.operations]
    return Poll(Samples(operations, [replace(sample, at=at) for sample in samples.ranges]))


@pytest.mark.parametrize("trusted", [True, False])
@pytest.mark.parametrize(
    ("nodes", "errors", "reason"),
    [
        ([], {}, ""),
        ([{"live": False, "leaders": 0}], {}, ""),
        ([{"leaders": 400, "tripped": 600}] * 9, {}, "ranges without a leader (up to 5400)"),
        ([{"live": False}] * 2, {}, "nodes that are not live (up to 2)"),
        ([], {"SELECT": ("XXUUU", "replica unavailable")}, "unavailable (errors: XXUUU 1)"),
    ],
)
def test_symptoms(tmp_path, monkeypatch, plan, certificates, trusted, nodes, errors, reason):
    if not trusted:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        monkeypatch.setattr("meshproof.probes.database.https.client_context", lambda _: context)
    cluster, condition = ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite"), StopCondition(plan)
    with (
        served(cluster, certificates) as ports,
        closing(ServiceSampler(plan, adapter(plan, ports, certificates), lambda _: (), lambda _: True)) as sampler,
    ):
        healthy = sampler.poll().samples
        cluster.errors = errors
        for node, change in zip(cluster.nodes, nodes, strict=False):
            vars(node).update(change)
        changed = sampler.poll().samples
    polls = {0: healthy, 10: changed, 60: changed}
    *_, last = (condition.evaluate(moved_to(at, samples), at) for at, samples in polls.items())
    assert (reason in last, bool(last)) == (True, bool(reason)), last
