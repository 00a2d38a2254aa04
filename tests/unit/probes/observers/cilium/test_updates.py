"""The clients of the global Service wait for each cluster's backends, unless waiting cannot change the result."""

from base64 import b64encode
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.kube.errors import ProbeError
from meshproof.model.facts import LoadBalancingTrial
from meshproof.model.tier import Tier
from meshproof.probes.observers.cilium import updates
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.suites.control_plane import test_datastore

LOCAL, REMOTE = "us-east-1", "us-east-2"
POD = ProbePod(LOCAL, "n1", "meshproof", "probe", on_host=False)


def trial(*served, direct=(LOCAL, REMOTE), failed=0):
    return LoadBalancingTrial(LOCAL, "n1", (), direct, tuple((region, 1) for region in served), failed)


@pytest.fixture
def observe(make_cluster, make_mesh, monkeypatch, fake_clock):
    """Return a function from the results of successive rounds, of which the last repeats, to the facts and rounds."""

    def run(*results):
        rounds = []

        def connect(*_):
            rounds.append(results[min(len(rounds), len(results) - 1)])
            if isinstance(rounds[-1], ProbeError):
                raise rounds[-1]
            return rounds[-1]

        service = SimpleNamespace(objects={LOCAL: [], REMOTE: []}, gaps=())
        monkeypatch.setattr(updates, "connect_to_service", connect)
        monkeypatch.setattr(updates, "cilium_objects", lambda *_: [])
        mesh = make_mesh(make_cluster(LOCAL))
        return updates.observe_updates(mesh, ProbeSet("run", "meshproof", "", (POD,)), service), len(rounds)

    return run


def test_a_late_backend_counts(observe):
    facts, rounds = observe(trial(failed=9), trial(LOCAL), trial(REMOTE))
    assert (facts.balance, rounds) == ((trial(LOCAL, REMOTE),), 3)


def test_a_missing_backend_is_waited_for(observe):
    facts, rounds = observe(trial(LOCAL))
    assert facts.balance[0].served_by == ((LOCAL, 1),)
    assert rounds > 10


def test_an_unreachable_cluster_is_not_waited_for(observe):
    assert observe(trial(LOCAL, direct=(LOCAL,), failed=3))[1] == 1


def test_a_lost_pod_leaves_a_gap_and_no_trial(observe):
    facts, _ = observe(trial(LOCAL), ProbeError("the pod is gone"))
    assert (facts.balance, [gap.node for gap in facts.gaps]) == ((), ["n1"])


def certificate(start, end):
    """Return one in base64 DER that is valid between two days, counted from now."""
    key, name, now = Ed25519PrivateKey.generate(), x509.Name.from_rfc4514_string("CN=kvstore"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1)
    builder = builder.not_valid_before(now + timedelta(start)).not_valid_after(now + timedelta(end))
    return b64encode(builder.sign(key, None).public_bytes(Encoding.DER)).decode()


@pytest.mark.parametrize(
    ("kind", "days", "outcome", "text"),
    [
        ("NodePort", (-1, 364), "met", "2/2"),
        ("NodePort", (-345, 20), "met", "unless it is renewed"),
        ("NodePort", (-364, 1), "violated", "expires at"),
        ("NodePort", (-366, -1), "violated", "expired at"),
        ("NodePort", (1, 366), "violated", "not valid yet"),
        ("NodePort", None, "not-tested", "no pod reached"),
        ("LoadBalancer", (-366, -1), "violated", f"{LOCAL}: expired at"),
    ],
)
def test_the_dates_of_served_certificates(make_cluster, make_mesh, monkeypatch, kind, days, outcome, text):
    spec = {"type": kind, "clusterIP": "10.96.0.9", "ports": [{"port": 2379, "nodePort": 32379}]}
    agent = {"spec": {"hostAliases": [{"ip": "10.1.1.4", "hostnames": [f"{REMOTE}.mesh.cilium.io"]}]}}
    dialled = []

    def handshakes(_cluster, _pod, targets):
        dialled.extend(f"{target.address}:{target.port}" for target in targets)
        return {"targets": [{"chain": [certificate(*days)]} if days else {"outcome": "dropped"} for _ in targets]}

    monkeypatch.setattr(updates, "_service_spec", lambda _: spec)
    monkeypatch.setattr(updates, "_cilium_pods", lambda *_: [agent])
    monkeypatch.setattr(updates, "cilium_objects", lambda *_: [])
    monkeypatch.setattr(updates, "tls_operation", list)
    monkeypatch.setattr(updates, "run_operation", handshakes)
    mesh = make_mesh(make_cluster(LOCAL), make_cluster(REMOTE))
    facts = updates.observe_updates(
        mesh, ProbeSet("run", "meshproof", "", (POD,)), SimpleNamespace(objects={}, gaps=())
    )
    fleet = replace(mesh.fleet, tier=Tier.PROBES)
    verdict = test_datastore.test_served_certificates_are_current(fleet, fleet.plan, facts)

    assert dialled == ["10.1.1.4:32379"] * (kind == "NodePort") + ["10.96.0.9:2379"]
    assert dict(facts.aliases)[LOCAL] == (REMOTE,)
    assert verdict.outcome.value == outcome
    assert text in " ".join((verdict.observed, *verdict.remarks))
