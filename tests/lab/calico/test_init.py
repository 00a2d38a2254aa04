"""`meshproof init` recovers a lab's design with the verifier's permissions."""

from meshproof.kube.authorization import SELF_REVIEWS
from meshproof.kube.transport import Transport
from meshproof.model.facts import POSTGRESQL
from tests.lab.drafts import assert_recovers_design, init


def test_recovers_calico_design(lab, tmp_path):
    drafted = assert_recovers_design(lab, tmp_path / "draft.yaml", "networks")

    assert drafted.database.engine == POSTGRESQL
    assert drafted.scope.exclude == (), "only the user may leave a question out"


def test_only_reads_and_requests_no_secret(lab, tmp_path, monkeypatch):
    requests, send = [], Transport.request

    def record(self, method, path, *arguments, **options):
        requests.append((method, path))
        return send(self, method, path, *arguments, **options)

    monkeypatch.setattr(Transport, "request", record)
    monkeypatch.delattr("meshproof.kube.cluster.ExecStream")
    assert init(lab, tmp_path / "draft.yaml") == 0
    # A review, which stores nothing, tells a missing permission from the 403 of an API server that is starting.
    assert {method for method, path in requests if path != SELF_REVIEWS} == {"GET"}
    assert not [path for _, path in requests if "secrets" in path]
