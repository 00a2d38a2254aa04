"""The request policy, through the Kubernetes client and on a simulated clock."""

import ssl
import time
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from urllib3.exceptions import SSLError

from meshproof.kube.cluster import Cluster, is_refusal
from meshproof.kube.errors import ApiError, ApiNotListening, ApiUnreachable, DeadlineExceeded, ExecFailed
from meshproof.kube.retries import ATTEMPTS, RequestPolicy
from meshproof.model.verdict import GapReason
from meshproof.probes.runtime.agent_client import run_agent
from meshproof.provision.environment.file import load_environment
from meshproof.provision.outages import OutageError, lease
from meshproof.provision.providers.attach import cluster_handles
from tests.paths import ROOT

PODS = "/api/v1/namespaces/a/pods"
REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
REFUSED = ApiUnreachable("east", "GET /", 0, "connection refused")


@pytest.fixture(autouse=True)
def waits(monkeypatch):
    """The delays before retries. Only they advance the policy's clock."""
    delays = []
    monkeypatch.setattr(time, "sleep", delays.append)
    monkeypatch.setattr("meshproof.kube.retries.time", SimpleNamespace(monotonic=lambda: sum(delays)))
    return delays


@pytest.fixture
def api(make_api):
    with make_api() as double:
        double.objects = {path: {"metadata": {}} for path in (PODS, f"{PODS}/b", REVIEWS)}
        yield double


@pytest.fixture
def cluster(api, tmp_path):
    with closing(Cluster(api.handle(tmp_path))) as cluster:
        yield cluster


WRITES = [
    lambda cluster: cluster.create(PODS, {}),
    lambda cluster: cluster.update(PODS, {}),
    lambda cluster: cluster.patch(PODS, {}),
]
IDEMPOTENT = [
    lambda cluster: cluster.delete(PODS),
    lambda cluster: cluster.get(PODS),
    lambda cluster: cluster.text(PODS),
    lambda cluster: cluster.create(PODS, {}, dryRun="All"),
    lambda cluster: cluster.create(REVIEWS, {}),
]


@pytest.mark.parametrize("send", IDEMPOTENT + WRITES)
def test_throttled_request_waits_as_the_server_asks(api, cluster, waits, send):
    api.headers = {"Retry-After": "3"}
    api.responses = {path: [(429, {})] * 6 for path in (PODS, REVIEWS)}
    send(cluster)
    assert len(waits) == cluster.policy.retries == 6
    assert min(waits) >= 3


@pytest.mark.parametrize("send", IDEMPOTENT)
def test_idempotent_request_is_retried_after_a_server_error(api, cluster, send):
    api.responses = {path: [(500, {})] for path in (PODS, REVIEWS)}
    send(cluster)
    assert cluster.policy.retries == 1


@pytest.mark.parametrize("status", [502, 504])
@pytest.mark.parametrize("send", WRITES)
def test_write_that_may_have_acted_is_not_retried(api, cluster, send, status):
    api.responses[PODS] = [(status, {})]
    with pytest.raises(ApiError, match=str(status)):
        send(cluster)
    assert len(api.requests) == 1


def test_throttled_watch_is_retried(api, cluster):
    pod = {"metadata": {"resourceVersion": "2"}}
    api.responses[PODS] = [(429, {}), (200, {"type": "ADDED", "object": pod})]
    assert next(cluster.watch(PODS, within=timedelta(seconds=5), since="1")) == ("ADDED", pod)


@pytest.mark.parametrize(
    "run",
    [
        lambda cluster: cluster.exec("a", "b", ["true"], read_only=False),
        lambda cluster: cluster.start("a", "b", ["sh"]),
        lambda cluster: run_agent(cluster, "a", "b", [{"op": "take_counters"}]),
    ],
)
def test_throttled_exec_is_retried_until_the_timeout(api, cluster, waits, run):
    api.exec_status, api.headers = 429, {"Retry-After": "10"}
    with pytest.raises(ExecFailed, match=r"^us-east-1/b: exec refused with 429") as caught:
        run(cluster)
    assert caught.value.gap_reason is GapReason.UNOBSERVED
    assert list(map(int, waits)) == [10, 10, 10]


@pytest.mark.parametrize(("read_only", "execs"), [(True, ATTEMPTS), (False, 1)])
def test_truncated_exec_is_retried_if_read_only(api, cluster, read_only, execs):
    api.behave = api.finish(0, b"one\n")
    with pytest.raises(ExecFailed, match="incomplete output"):
        cluster.exec("a", "b", ["sh", "-c", "echo one; echo two"], read_only=read_only)
    assert len(api.execs) == execs


def test_the_file_sets_the_timeout_of_execs(api, waits, tmp_path):
    path = tmp_path / "prod.yaml"
    path.write_text((ROOT / "examples/environments/minimal.yaml").read_text() + "probes: {request_timeout: 55s}")
    timeout = cluster_handles(load_environment(path, kubeconfigs=False))[0].request_timeout
    api.exec_status, api.headers = 429, {"Retry-After": "20"}
    with closing(Cluster(replace(api.handle(tmp_path), request_timeout=timeout))) as cluster, pytest.raises(ExecFailed):
        cluster.exec("a", "b", ["true"])
    assert list(map(int, waits)) == [20, 20, 20]


def test_slow_exec_is_retried():
    assert RequestPolicy().call(Mock(side_effect=[DeadlineExceeded("slow"), "output"])) == "output"


def test_denial_is_an_observation():
    with pytest.raises(ApiError, match=r"^the Kubernetes API"):
        RequestPolicy().call(Mock(side_effect=ApiError("east", "GET /", 403, "forbidden")))


def attempts_until_given_up(policy, error=REFUSED):
    attempt = Mock(side_effect=error)
    with pytest.raises(ApiError):
        policy.call(attempt)
    return attempt.call_count


def test_outage_of_the_server_is_waited_for_once(waits):
    policy = RequestPolicy()
    assert attempts_until_given_up(policy) == 2, "it has never responded"
    policy.call(Mock())
    attempts_until_given_up(policy)
    assert sum(waits) >= policy.timeout.total_seconds()
    assert attempts_until_given_up(policy) == 2


def test_cancelled_run_does_not_wait_for_the_server():
    policy = RequestPolicy()
    policy.call(Mock())
    policy.cancel()
    assert attempts_until_given_up(policy) == ATTEMPTS


def test_throttled_request_is_not_waited_for_after_the_deadline_of_the_run():
    policy = RequestPolicy()
    policy.deadline = 0
    assert attempts_until_given_up(policy, ApiError("east", "GET /", 429, "", retry_after=1)) == ATTEMPTS


def test_excessive_retry_after_ends_the_request():
    assert attempts_until_given_up(RequestPolicy(), ApiError("east", "GET /", 429, "", retry_after=3600)) == 1


def denial(resource):
    message = (
        f'{resource} is forbidden: User "u" cannot create resource "{resource}" in API group "" in the namespace "a"'
    )
    return 403, {"message": message}


@pytest.mark.parametrize("send", [*IDEMPOTENT[:2], *WRITES])
def test_starting_server_that_forbids_everything_is_waited_for(api, cluster, send):
    cluster.policy.mark_available()
    api.responses[PODS] = [denial("pods")] * 7
    api.responses[REVIEWS] = [denial("selfsubjectaccessreviews")] * 6 + [(201, {"status": {"allowed": True}})]
    send(cluster)
    assert cluster.policy.retries == 7


def test_wait_for_a_booting_server_outlasts_its_first_denials(api, tmp_path):
    """As `meshproof heal` does after a power outage, with a client that has never had a response."""
    api.responses[lease.PATH] = [*[denial("leases")] * 7, (200, {"kind": "Lease"})]
    api.responses[REVIEWS] = [denial("selfsubjectaccessreviews")] * 7
    assert lease.read_lease(api.handle(tmp_path), within=lease.API_TIMEOUT) == {"kind": "Lease"}


def test_unconfirmed_denial_is_not_reported_as_a_missing_permission(api, tmp_path):
    api.responses = {lease.PATH: [denial("leases")] * 2, REVIEWS: [denial("selfsubjectaccessreviews")] * 2}
    with pytest.raises(OutageError, match="still starting"):
        lease.read_lease(api.handle(tmp_path))


def test_write_with_an_unconfirmed_denial_had_no_effect(api, cluster):
    api.responses = {PODS: [denial("pods")] * 2, REVIEWS: [denial("selfsubjectaccessreviews")] * 2}
    with pytest.raises(ApiError) as raised:
        cluster.create(PODS, {})
    assert is_refusal(raised.value)


@pytest.mark.parametrize("response", [denial("pods"), (403, {"message": 'pods "b" is forbidden: exceeded quota'})])
def test_real_denial_is_not_retried(api, cluster, response):
    api.responses = {PODS: [response], REVIEWS: [(201, {"status": {"allowed": False}})]}
    with pytest.raises(ApiError) as raised:
        cluster.create(PODS, {})
    assert (raised.value.gap_reason, cluster.policy.retries) == (GapReason.FORBIDDEN, 0)


@pytest.mark.parametrize("closed", [ssl.SSLEOFError, ssl.SSLZeroReturnError])
def test_server_that_closes_tls_connections_is_waited_for(cluster, monkeypatch, closed):
    cluster.policy.mark_available()
    responses = [*[SSLError(closed())] * (ATTEMPTS + 1), SimpleNamespace(status=200, data=b"{}")]
    monkeypatch.setattr("meshproof.kube.transport.Transport.request", Mock(side_effect=responses))
    assert cluster.get(PODS) == {}


def test_server_behind_a_proxy_is_waited_for(api, cluster):
    cluster.policy.mark_available()
    api.responses[PODS] = [(502, {})] * (ATTEMPTS + 1)
    assert cluster.get(PODS) == {"metadata": {}}


def test_unavailable_aggregated_api_is_not_waited_for(api, cluster):
    cluster.policy.mark_available()
    api.responses[PODS] = [(503, {})] * (ATTEMPTS + 1)
    with pytest.raises(ApiError, match="503"):
        cluster.get(PODS)


def test_write_that_was_never_sent_is_retried():
    attempt = Mock(side_effect=[ApiNotListening("east", "POST /", 0, "connection refused"), "created"])
    assert RequestPolicy().call(attempt, idempotent=False) == "created"
