"""Cluster DNS that goes and comes back, database pods that are recreated; and what pods find by name meanwhile.

All of it is done through the Kubernetes API, so that it is the same in a lab and on a cluster of yours.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from analysis.dns.config import ANSWERED, told, zone_of
from analysis.facts import DnsAnswer, Purpose
from analysis.formation.members import database_of
from probes.runtime.polling import poll
from provision.outages.replicas import deployment_away

if TYPE_CHECKING:
    from kube.cluster import Cluster, KubeObject
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbePod
    from scenarios.pod_churn import Look

BACK_WITHIN = timedelta(seconds=120)
PATIENCE = timedelta(seconds=5)
"""So long a resolver asks again before it gives a name up."""

TIMEOUT_S = 2.0


class Nameservers:
    """The DNS servers of the clusters, and their database pods."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    def lost(self, region: str) -> AbstractContextManager[None]:
        """While this lasts, nothing serves that cluster's DNS; afterwards as many servers are ready as before.

        Raises:
            OutageError: the API refused, or servers did not go or come back in time.
        """
        from probes.runtime.permissions import COREDNS_DEPLOYMENT, DNS_NAMESPACE

        return deployment_away(self._mesh.fleet, region, DNS_NAMESPACE, COREDNS_DEPLOYMENT)

    def settle(self, observers: Sequence[ProbePod], look: Look, within: timedelta) -> None:
        """Wait until all observers see it, or time is over: whoever comes next is to find what was taken away."""

        def all_see() -> bool:
            seen = self._mesh.each(observers, lambda observer: observer.region, look)
            return all(isinstance(told, tuple) and told[0] for _, told in seen)

        poll(all_see, until=bool, within=within)

    def restart(self, region: str, *, only_one: bool = False) -> Look:
        """Delete the pods that serve a cluster's DNS, or one of them, at once and without a grace.

        Returns:
            A look whether as many others are ready as there were before.
        """
        from probes.runtime.permissions import DNS_NAMESPACE

        cluster = self._mesh.cluster(region)
        before = _servers(cluster)
        gone = before[:1] if only_one else before
        for pod in gone:
            cluster.delete(f"/api/v1/namespaces/{DNS_NAMESPACE}/pods/{pod['metadata']['name']}", grace_seconds=0)
        old = {pod["metadata"]["uid"] for pod in gone}

        def look(_cluster: Cluster, _observer: ProbePod) -> tuple[bool, str]:
            serving = [pod for pod in _servers(cluster) if _ready(pod) and pod["metadata"]["uid"] not in old]
            return len(serving) >= len(before), f"{len(serving)} of {len(before)} DNS servers are ready"

        return look

    def recreate_member(self, region: str) -> tuple[str, IPv4Address, IPv4Address]:
        """Delete the last database pod of a region and wait until another one has its name and an address.

        Returns:
            Its full name, the address that it had, and the one that it has.

        Raises:
            ProbeError: there is none, the API refused, or it did not come back in time.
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
            found = self._find(region)
            fresh = found is not None and found["metadata"]["uid"] != before["metadata"]["uid"]
            return ipv4_of(found) if found and fresh else None

        new = poll(address, until=lambda found: found is not None, within=BACK_WITHIN)
        if new is None:
            raise DeadlineExceeded(f"{region}: no new pod {pod} after {BACK_WITHIN.total_seconds():g} s")
        return name, old, new

    def member(self, region: str) -> tuple[str, IPv4Address | None]:
        """Full name and present address of the pod that `recreate_member` recreates."""
        from probes.runtime.deploy import ipv4_of

        found = self._find(region)
        return self._last_member(region)[2], ipv4_of(found) if found else None

    def _last_member(self, region: str) -> tuple[str, str, str]:
        """Namespace, name and full name of a region's last database pod."""
        plan = self._mesh.fleet.plan
        database = database_of(plan)
        pod = f"{database.service}-{database.replicas - 1}"
        return database.namespace(region), pod, f"{pod}.{database.service}.{zone_of(plan, region)}"

    def _find(self, region: str) -> KubeObject | None:
        namespace, pod, _ = self._last_member(region)
        selector = f"metadata.namespace={namespace},metadata.name={pod}"
        return next(iter(self._mesh.cluster(region).items("/api/v1/pods", fieldSelector=selector)), None)

    def leads_to(self, name: str, addresses: Collection[IPv4Address], patience: timedelta = timedelta(0)) -> Look:
        """Whether a name leads to exactly these addresses, asked of the observer's cluster, and again for so long."""

        def good(answer: DnsAnswer) -> bool:
            return set(answer.addresses) == set(addresses)

        return self._asks(lambda: [name], good, patience=patience)

    def forwards_to(self, *regions: str) -> Look:
        """Whether questions for the zones of these regions come to a server that knows them, each time a new name.

        As resolvers do, it asks again before it gives up: a question that is on its way to a server while that ends
        is lost, whatever the design.
        """
        plan = self._mesh.fleet.plan

        def names() -> list[str]:
            return [f"nobody-{secrets.token_hex(4)}.{zone_of(plan, region)}" for region in regions]

        return self._asks(names, lambda answer: answer.code in ANSWERED, patience=PATIENCE)

    def resolves_as_fast(self, *names: str) -> Look:
        """Whether these names have addresses, each within the time that an answer may take."""
        budget = self._mesh.fleet.plan.budgets.dns_answer.total_seconds()
        return self._asks(lambda: list(names), lambda answer: bool(answer.addresses) and answer.seconds <= budget)

    def _asks(
        self,
        names: Callable[[], list[str]],
        good: Callable[[DnsAnswer], bool],
        *,
        patience: timedelta = timedelta(0),
    ) -> Look:
        from probes.observers.dns.resolution import DNS_PORT, Question, ask_names

        plan = self._mesh.fleet.plan

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            server = plan.region(observer.region).dns_address

            def ask() -> list[DnsAnswer]:
                questions = [
                    Question(server, DNS_PORT, observer.region, False, Purpose.LOCAL, name, "") for name in names()
                ]
                return ask_names(cluster, observer, questions, timeout=TIMEOUT_S)

            answers = poll(ask, until=lambda found: all(map(good, found)), within=patience)
            bad = [answer for answer in answers if not good(answer)]
            return not bad, f"{bad[0].name}: {told(bad[0])} after {bad[0].seconds:.1f} s" if bad else ""

        return look


def _servers(cluster: Cluster) -> list[KubeObject]:
    """The pods that serve DNS, those that are being deleted too."""
    from probes.observers.dns.resolution import DNS_LABEL
    from probes.runtime.permissions import DNS_NAMESPACE

    pods = cluster.items("/api/v1/pods", labelSelector="=".join(DNS_LABEL))
    return [pod for pod in pods if pod["metadata"]["namespace"] == DNS_NAMESPACE]


def _ready(pod: KubeObject) -> bool:
    from probes.runtime.deploy import is_ready

    return is_ready(pod) and not pod["metadata"].get("deletionTimestamp")
