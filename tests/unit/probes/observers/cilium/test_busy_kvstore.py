"""A kvstore read that times out on a busy node is repeated once."""

from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.model.facts import AccessKind, AccessTrial, CredentialKind, DatastoreProbe, ProbeOutcome
from meshproof.probes.observers.cilium import kvstore


def access(*, read, write):
    results = {AccessKind.READ: read, AccessKind.WRITE: write}
    trials = (AccessTrial("west", "east", CredentialKind.REMOTE, *result) for result in results.items())
    return kvstore.KvstoreFacts(trials=tuple(trials))


@pytest.mark.parametrize(
    ("connection", "first", "repeated"),
    [
        (ProbeOutcome.OPEN, access(read=None, write=None), True),
        (ProbeOutcome.DROPPED, access(read=None, write=None), False),
        (ProbeOutcome.OPEN, access(read=False, write=False), False),
        (ProbeOutcome.OPEN, access(read=None, write=True), False),
    ],
)
def test_only_an_unexplained_timeout_is_repeated(monkeypatch, connection, first, repeated):
    second = access(read=True, write=False)
    probe = DatastoreProbe("east", "node", "west", IPv4Address("192.0.2.1"), 2379, connection)
    monkeypatch.setattr(kvstore, "_probe_endpoints", lambda *_: [kvstore.KvstoreFacts(connects=(probe,))])
    monkeypatch.setattr(kvstore, "_test_access", Mock(side_effect=[first, second]))
    assert kvstore.observe_kvstores(Mock(), Mock(), {}, (), 16).trials == (second if repeated else first).trials
