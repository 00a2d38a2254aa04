"""Stop or restart CoreDNS and recreate database pods through the Kubernetes API, while probing DNS resolution."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from analysis.dns.config import DEFINITIVE_RCODES, describe_dns_response, zone_of
from analysis.facts import DnsResponse, QueryPurpose
from analysis.formation.members import database_of
from probes.runtime.polling import poll
from provision.outages.replicas import deployment_scaled_to_zero

if TYPE_CHECKING:
    from kube.cluster import Cluster, KubeObject
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbePod
    from scenarios.pod_churn import Condition

RECREATE_TIMEOUT = timedelta(seconds=120)
RESOLVER_TIMEOUT = timedelta(seconds=5)
"""The time for which a resolver retries a query."""

QUERY_TIMEOUT_S = 2.0


class DnsOutage:
    """Disruptions of cluster DNS, and the conditions that observe their effect."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    def stopped(self, region: str) -> AbstractContextManager[None]:
        """Return a context that scales CoreDNS to zero, then restores it and waits for readiness.

        Raises:
            OutageError: scaling was rejected or timed out.
        """
        from probes.runtime.permissions import COREDNS_DEPLOYMENT, DNS_NAMESPACE

        return deployment_scaled_to_zero(self._mesh.fleet, region, DNS_NAMESPACE, COREDNS_DEPLOYMENT)

    def settle(self, observers: Sequence[ProbePod], condition: Condition, within: timedelta) -> None:
        """Wait up to `within` for the condition to hold at all observers, so that later checks find DNS recovered."""

        def holds_everywhere() -> bool:
            results = self._mesh.each(observers, lambda observer: observer.region, condition)
            return all(isinstance(result, tuple) and result[0] for _, result in results)

        poll(holds_everywhere, until=bool, within=within)

    def restart(self, region: str, *, only_one: bool = False) -> Condition:
        """Force-delete one or all CoreDNS pods, and return a condition: the original number is ready again."""
        from probes.runtime.permissions import DNS_NAMESPACE

        cluster = self._mesh.cluster(region)
        before = _coredns_pods(cluster)
        deleted = before[:1] if only_one else before
        for pod in deleted:
            cluster.delete(f"/api/v1/namespaces/{DNS_NAMESPACE}/pods/{pod['metadata']['name']}", grace_seconds=0)
        old = {pod["metadata"]["uid"] for pod in deleted}

        def condition(_cluster: Cluster, _observer: ProbePod) -> tuple[bool, str]:
            serving = [pod for pod in _coredns_pods(cluster) if _ready(pod) and pod["metadata"]["uid"] not in old]
            return len(serving) >= len(before), f"{len(serving)} of {len(before)} DNS servers are ready"

        return condition

    def recreate_member(self, region: str) -> tuple[str, IPv4Address, IPv4Address]:
        """Delete a region's highest-ordinal database pod and wait until its replacement has an IP address.

        Returns:
            (FQDN, old address, new address).

        Raises:
            ProbeError: the pod does not exist, an API request failed, or the replacement timed out.
        """
        from kube.errors import DeadlineExceeded, PodGone
        from probes.runtime.deploy import ipv4_of

        cluster = self._mesh.cluster(region)
        namespace, pod, name = self._last_member(region)
        before = self._find(region)
        old = ipv4_of(before) if before else None
        if before is None or old is None:
            raise PodGone(f"{region}: there is no pod {namespace}/{pod} with an address")
        cluster.delete(f"/api/v1/namespaces/{namespace}/pods/{pod}", grace_seconds=1)

        def address() -> IPv4Address | None:
            current = self._find(region)
            fresh = current is not None and current["metadata"]["uid"] != before["metadata"]["uid"]
            return ipv4_of(current) if current and fresh else None

        new = poll(address, until=lambda current: current is not None, within=RECREATE_TIMEOUT)
        if new is None:
            raise DeadlineExceeded(f"{region}: no new pod {pod} after {RECREATE_TIMEOUT.total_seconds():g} s")
        return name, old, new

    def member(self, region: str) -> tuple[str, IPv4Address | None]:
        """Return the FQDN and current address of the pod that `recreate_member` deletes."""
        from probes.runtime.deploy import ipv4_of

        current = self._find(region)
        return self._last_member(region)[2], ipv4_of(current) if current else None

    def _last_member(self, region: str) -> tuple[str, str, str]:
        """Return (namespace, name, FQDN) of a region's highest-ordinal database pod."""
        plan = self._mesh.fleet.plan
        database = database_of(plan)
        pod = f"{database.service}-{database.replicas - 1}"
        return database.namespace(region), pod, f"{pod}.{database.service}.{zone_of(plan, region)}"

    def _find(self, region: str) -> KubeObject | None:
        namespace, pod, _ = self._last_member(region)
        selector = f"metadata.namespace={namespace},metadata.name={pod}"
        return next(iter(self._mesh.cluster(region).items("/api/v1/pods", fieldSelector=selector)), None)

    def resolves_to(
        self, name: str, addresses: Collection[IPv4Address], timeout: timedelta = timedelta(0)
    ) -> Condition:
        """Return a condition: `name` resolves to exactly `addresses`, with retries until `timeout`."""

        def is_expected(response: DnsResponse) -> bool:
            return set(response.addresses) == set(addresses)

        return self._query_condition(lambda: [name], is_expected, timeout=timeout)

    def forwards_to(self, *regions: str) -> Condition:
        """Return a condition: queries for these regions' zones get a definitive response.

        Random names bypass caches. Queries are retried because one in flight to a terminating server is always lost.
        """
        plan = self._mesh.fleet.plan

        def names() -> list[str]:
            return [f"nonexistent-{secrets.token_hex(4)}.{zone_of(plan, region)}" for region in regions]

        return self._query_condition(
            names, lambda response: response.code in DEFINITIVE_RCODES, timeout=RESOLVER_TIMEOUT
        )

    def resolves_within_budget(self, *names: str) -> Condition:
        """Return a condition: every name resolves within `budgets.dns_answer`."""
        budget = self._mesh.fleet.plan.budgets.dns_answer.total_seconds()
        return self._query_condition(
            lambda: list(names), lambda response: bool(response.addresses) and response.seconds <= budget
        )

    def _query_condition(
        self,
        names: Callable[[], list[str]],
        is_expected: Callable[[DnsResponse], bool],
        *,
        timeout: timedelta = timedelta(0),
    ) -> Condition:
        from probes.observers.dns.resolution import DNS_PORT, DnsQuery, send_queries

        plan = self._mesh.fleet.plan

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            server = plan.region(observer.region).dns_address

            def resolve() -> list[DnsResponse]:
                queries = [
                    DnsQuery(server, DNS_PORT, observer.region, False, QueryPurpose.LOCAL, name, "") for name in names()
                ]
                return send_queries(cluster, observer, queries, timeout=QUERY_TIMEOUT_S)

            responses = poll(resolve, until=lambda batch: all(map(is_expected, batch)), within=timeout)
            failed = [response for response in responses if not is_expected(response)]
            return (
                not failed,
                f"{failed[0].name}: {describe_dns_response(failed[0])} after {failed[0].seconds:.1f} s"
                if failed
                else "",
            )

        return condition


def _coredns_pods(cluster: Cluster) -> list[KubeObject]:
    """List the CoreDNS pods, including terminating ones."""
    from probes.observers.dns.resolution import DNS_LABEL
    from probes.runtime.permissions import DNS_NAMESPACE

    pods = cluster.items("/api/v1/pods", labelSelector="=".join(DNS_LABEL))
    return [pod for pod in pods if pod["metadata"]["namespace"] == DNS_NAMESPACE]


def _ready(pod: KubeObject) -> bool:
    from probes.runtime.deploy import is_ready

    return is_ready(pod) and not pod["metadata"].get("deletionTimestamp")
