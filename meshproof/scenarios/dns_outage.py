"""Stop or restart CoreDNS and recreate database pods through the Kubernetes API, while probing DNS resolution."""

import os
import secrets
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address

from meshproof.analysis.dns.zones import DEFINITIVE_RCODES, describe_dns_response, shared_zone
from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import list_database_pods
from meshproof.kube.errors import DeadlineExceeded, PodGone, ProbeError
from meshproof.kube.objects import is_ready
from meshproof.model import disruption
from meshproof.model.facts import DnsResponse, QueryPurpose
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import RegionPlan
from meshproof.model.preconditions import PreconditionError
from meshproof.polling import poll
from meshproof.probes.observers.dns.discovery import find_cluster_dns
from meshproof.probes.observers.dns.resolution import DnsQuery, send_queries
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ipv4_of, restart_count
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.provision.outages.components import plan_database_pod_deletion, plan_pod_deletion, plan_scale_down
from meshproof.scenarios.disruptor import RECOVERY_TIMEOUT, Disruptor
from meshproof.scenarios.pod_churn import Condition

RECREATE_TIMEOUT = timedelta(seconds=120)
RESOLVER_TIMEOUT = timedelta(seconds=5)
"""The time for which a resolver retries a query."""

QUERY_TIMEOUT_S = 2.0

MAX_LOAD_PER_CORE = 2
"""The load average above which the time that a lab's pods need to start says nothing about them."""


class DnsOutage:
    """Disruptions of cluster DNS, and the conditions that observe their effect."""

    def __init__(self, clusters: Clusters, disruptor: Disruptor) -> None:
        self._clusters = clusters
        self._disruptor = disruptor

    def stopped(self, region: str) -> AbstractContextManager[None]:
        """Return a context that scales CoreDNS to zero, then restores it and waits for readiness.

        Raises:
            RequirementInconclusive: scaling was refused or failed.
        """
        dns = self._clusters.fleet.plan.dns
        steps = partial(plan_scale_down, self._clusters.fleet, region, dns.namespace, dns.deployment)
        return self._disruptor.applied(disruption.STOP_DNS, [region], steps, self._require_ready_servers)

    def unaffected_servers(self, region: str) -> list[str]:
        """Return NAMESPACE/NAME of the DNS pods that `stopped` would leave running."""
        dns = self._clusters.fleet.plan.dns
        names = ("{namespace}/{name}".format(**pod["metadata"]) for pod in self._servers(region))
        return [name for name in names if not name.startswith(f"{dns.namespace}/{dns.deployment}-")]

    def _servers(self, region: str) -> tuple[KubeObject, ...]:
        return find_cluster_dns(
            self._clusters.cluster(region), self._clusters.fleet.plan.region(region).dns_address
        ).pods

    def _require_ready_servers(self) -> None:
        """Wait until the DNS pods of all clusters are Ready. Raises PreconditionError on timeout.

        All clusters are checked because their DNS pods may fail in the same way.
        """

        def unready() -> list[str]:
            return [
                f"{region}/{pod['metadata']['name']}"
                for region in self._clusters.regions
                for pod in self._servers(region)
                if not is_ready(pod) and not _has_left(pod)
            ]

        if names := poll(unready, until=lambda names: not names, within=RECOVERY_TIMEOUT):
            raise PreconditionError(f"no fault was injected: DNS pods are not Ready: {format_list(names)}")

    def settle(self, observers: Sequence[ProbePod], condition: Condition, within: timedelta) -> None:
        """Wait up to `within` for the condition to hold at all observers, so that later checks find DNS recovered."""

        def holds_everywhere() -> bool:
            results = self._clusters.each(observers, lambda observer: observer.region, condition)
            return all(isinstance(result, tuple) and result[0] for _, result in results)

        poll(holds_everywhere, until=bool, within=within)

    def restart(self, region: str, *, only_one: bool = False) -> Condition:
        """Force-delete all CoreDNS pods of a region, or with `only_one` the first.

        Return a condition that holds once the region has as many Ready CoreDNS pods as it had pods before. It
        raises ProbeError while a lab lacks the CPU to start them, and if that has made them miss `budgets.dns_change`.
        """
        before = self._servers(region)
        deleted = before[:1] if only_one else before
        steps = partial(plan_pod_deletion, self._clusters.fleet.cluster(region), deleted, grace_seconds=0)
        declared = disruption.DELETE_DNS_POD if only_one else disruption.DELETE_ALL_DNS_PODS
        self._disruptor.apply(declared, [region], steps, self._require_ready_servers)
        old = {pod["metadata"]["uid"] for pod in deleted}
        due = time.monotonic() + self._clusters.fleet.plan.budgets.dns_change.total_seconds()
        shortage = ""

        def condition(_cluster: Cluster, _observer: ProbePod) -> tuple[bool, str]:
            nonlocal shortage
            new = [pod for pod in self._servers(region) if pod["metadata"]["uid"] not in old]
            serving = sum(map(_is_serving, new))
            if serving < len(before):
                shortage = "" if any(map(_has_crashed, new)) else self._cpu_shortage()
            elif time.monotonic() < due:
                shortage = ""
            if shortage:
                raise ProbeError(f"the lab lacks the CPU to start its DNS pods in time: {shortage}")
            return serving >= len(before), f"{serving} of {len(before)} DNS servers are ready"

        return condition

    def _cpu_shortage(self) -> str:
        """Describe the load of this host if the clusters are a lab on it and it is overloaded; otherwise return ""."""
        load, cores = os.getloadavg()[0], os.cpu_count() or 1
        is_short = self._clusters.fleet.provider == "lab" and load > MAX_LOAD_PER_CORE * cores
        return f"its host has a load average of {load:.0f} on {pluralize(cores, 'core')}" if is_short else ""

    def recreate_member(self, region: str) -> tuple[str, IPv4Address, IPv4Address]:
        """Delete a region's first database pod and wait until its replacement has an IP address.

        Returns:
            (FQDN, old address, new address).

        Raises:
            ProbeError: the pod does not exist, an API request failed, or the replacement timed out.
            RequirementInconclusive: the deletion was refused or failed.
        """
        before = self._members(region)
        name, old = self._first_record(region, before)
        if old is None:
            raise PodGone(f"{region}: no pod with an address has the name {name}")
        steps = partial(plan_database_pod_deletion, self._clusters.fleet, region)
        self._disruptor.apply(disruption.DELETE_DATABASE_POD, [region], steps)
        known = {pod["metadata"]["uid"] for pod in before}

        def replacements() -> list[KubeObject]:  # an operator may choose a new name
            return [pod for pod in self._members(region) if pod["metadata"]["uid"] not in known and ipv4_of(pod)]

        timeout = self._clusters.fleet.plan.budgets.extend(RECREATE_TIMEOUT)
        name, new = self._first_record(region, poll(replacements, until=bool, within=timeout))
        if new is None:
            raise DeadlineExceeded(f"{region}: no new database pod after {timeout.total_seconds():g} s")
        return name, old, new

    def member(self, region: str) -> tuple[str, IPv4Address | None]:
        """Return the FQDN and IP address of a region's first database pod.

        If the region has fewer database pods than planned, return a wildcard name and None.
        """
        pods = self._members(region)
        complete = len(pods) >= database_of(self._clusters.fleet.plan).replicas_in(region)
        return self._first_record(region, pods if complete else ())

    def _first_record(self, region: str, pods: Sequence[KubeObject]) -> tuple[str, IPv4Address | None]:
        name, address = (pods[0]["metadata"]["name"], ipv4_of(pods[0])) if pods else ("*", None)
        return database_of(self._clusters.fleet.plan).pod_fqdn(region, name), address

    def _members(self, region: str) -> list[KubeObject]:
        database = database_of(self._clusters.fleet.plan)
        pods = list_database_pods(self._clusters.cluster(region), database)
        return sorted(pods, key=lambda pod: pod["metadata"]["name"])

    def resolves_to(
        self, name: str, addresses: Collection[IPv4Address], timeout: timedelta = timedelta(0)
    ) -> Condition:
        """Return a condition: `name` resolves to exactly `addresses`, with retries until `timeout`."""

        def is_expected(response: DnsResponse) -> bool:
            return set(response.addresses) == set(addresses)

        return self._query_condition(lambda _client: [name], is_expected, timeout=timeout)

    def forwards_to(self, *regions: str) -> Condition:
        """Return a condition: queries for these regions' zones get a definitive response.

        Random names bypass caches. Queries are retried because one in flight to a terminating server is always lost.
        """
        plan = self._clusters.fleet.plan

        def names(_client: RegionPlan) -> list[str]:
            return [f"nonexistent-{secrets.token_hex(4)}.{shared_zone(plan, region)}" for region in regions]

        return self._query_condition(
            names, lambda response: response.code in DEFINITIVE_RCODES, timeout=RESOLVER_TIMEOUT
        )

    def resolves_within_budget(self) -> Condition:
        """Return a condition: a local name and `dns.external_name` resolve within `budgets.dns_answer`."""
        budget = self._clusters.fleet.plan.budgets.dns_answer.total_seconds()
        return self._query_condition(
            lambda client: list(filter(None, (client.api_service_name, self._clusters.fleet.plan.dns.external_name))),
            lambda response: bool(response.addresses) and response.seconds <= budget,
        )

    def _query_condition(
        self,
        names: Callable[[RegionPlan], list[str]],
        is_expected: Callable[[DnsResponse], bool],
        *,
        timeout: timedelta = timedelta(0),
    ) -> Condition:
        plan = self._clusters.fleet.plan

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            client = plan.region(observer.region)

            def resolve() -> list[DnsResponse]:
                queries = [
                    DnsQuery(
                        server=client.resolver,
                        port=DNS_PORT,
                        server_region=observer.region,
                        direct=False,
                        purpose=QueryPurpose.LOCAL,
                        name=name,
                        region="",
                    )
                    for name in names(client)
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


def _has_left(pod: KubeObject) -> bool:
    """Return whether a pod is terminating, or was evicted and is never going to be Ready."""
    return "deletionTimestamp" in pod["metadata"] or pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def _has_crashed(pod: KubeObject) -> bool:
    states = (container.get("state") or {} for container in pod.get("status", {}).get("containerStatuses") or ())
    return restart_count(pod) > 0 or any("terminated" in state for state in states)


def _is_serving(pod: KubeObject) -> bool:
    return is_ready(pod) and not pod["metadata"].get("deletionTimestamp")
