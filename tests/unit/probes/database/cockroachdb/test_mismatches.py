"""A certificate, endpoint, statement or column that is not as expected costs only the checks that need it."""

import ssl

import pytest

from meshproof.model.verdict import Outcome
from meshproof.probes.database.cockroachdb import load, statements
from meshproof.provision.pki import CertificateAuthority
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble
from tests.unit.probes.database.cockroachdb.conftest import NODE_USAGES, adapter, served
from tests.unit.probes.database.cockroachdb.test_cockroachdb import outcomes


@pytest.fixture
def cluster(tmp_path):
    return ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")


def unmet(plan, database):
    return {name: each for name, each in outcomes(plan, database.observe()).items() if each is not Outcome.MET}


@pytest.mark.parametrize("is_roots", [True, False])
def test_health_does_not_depend_on_the_console_certificate(cluster, certificates, plan, tmp_path, is_roots):
    public = CertificateAuthority("public", tmp_path).issue("console", usages=NODE_USAGES[:1], folder=tmp_path)
    pair = certificates[1] if is_roots else public
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.certificate, pair.key)
    with served(cluster, certificates, console_context=context) as ports:
        database = adapter(plan, ports, certificates)
        assert unmet(plan, database) == {}
        assert statements.COUNTS not in cluster.executed
        assert (database.unhealthy_reason(), len(database.read_load())) == ("", 9)
        assert {statements.COUNTS, load.CPU} <= set(cluster.executed), "only a verified server permits an outage"
        cluster.nodes[4].ready = 503
        assert unmet(plan, database) == {"DB-FORM-004": Outcome.VIOLATED}


@pytest.mark.parametrize("status", [307, 401, 404])
def test_rejected_health_request(cluster, database, plan, status):
    cluster.nodes[4].ready = status
    assert unmet(plan, database) == {"DB-FORM-004": Outcome.INCONCLUSIVE}
