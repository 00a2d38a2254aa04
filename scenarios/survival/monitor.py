"""What is seen of the network and of the database's pods during an outage, from every region and on one clock."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Protocol

from analysis.core.formatting import count, listed
from analysis.core.plan import DATABASE, Cni, PolicyPlan, RegionPlan
from analysis.dns.config import zone_of
from analysis.facts import DatabasePod, Gap, NameSample, NodeSight, PathSample, RouteSample
from analysis.formation.members import database_of

if TYPE_CHECKING:
    from kube.cluster import Cluster, KubeObject
    from kube.errors import ProbeError
    from probes.database.interface import Database
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbeSet

KNOCK_EVERY = timedelta(milliseconds=250)
KNOCK_TIMEOUT = timedelta(seconds=1)
NAMES_EACH = 4
"""In every so many-th round DNS is asked, too: once a second, while everybody answers."""

SIGHT_EVERY = timedelta(seconds=1)
ROUTES_EVERY = timedelta(seconds=2)
TRY_AGAIN = timedelta(seconds=1)
LOG_LINES = 10_000
"""Clients that are turned away make a database say a lot."""

LONGEST = timedelta(minutes=20)
"""Who is forgotten does not knock for ever."""


@dataclass(frozen=True)
class Seen:
    """What was seen; the lists grow while somebody looks, and what could not be seen is told in the end."""

    paths: list[PathSample] = field(default_factory=list)
    routes: list[RouteSample] = field(default_factory=list)
    names: list[NameSample] = field(default_factory=list)
    sights: list[NodeSight] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)

    def nothing_of(self, region: str, part: str) -> bool:
        """Whether that part, named like the field, holds nothing that was seen from that region."""
        if part == "paths":
            return all(sample.source != region for sample in self.paths)
        return all(each.region != region for each in (self.routes if part == "routes" else self.sights))


class Lookout(Protocol):
    """Looks at an environment while clients work in it."""

    def start(self) -> Seen:
        """Begin to look; what is seen is put there as it comes."""

    def stop(self) -> None:
        """Leave off. Safe to call twice."""

    def pods(self) -> tuple[DatabasePod, ...]:
        """The database's pods now. Raises ProbeError."""

    def logs(self) -> Mapping[str, str | ProbeError]:
        """What they, and the pods that they depend on, have said last, by "REGION.POD"; or why nobody knows it."""


class ProbeLookout:
    """Looks through probe pods: one of each region knocks at the others and asks DNS, one on the host reads routes.

    Nothing that it cannot see stops an experiment.
    """

    def __init__(self, mesh: Mesh, probe_set: ProbeSet, database: Database) -> None:
        self._mesh = mesh
        self._database = database
        self.use(probe_set)
        self._over = threading.Event()
        self._threads: list[threading.Thread] = []
        self._seen = Seen()

    def use(self, probe_set: ProbeSet) -> None:
        """Observe through these pods from the next `start` on."""
        self._pods = {pod.region: pod for pod in reversed(probe_set.on_pods())}
        # With native routing, the routes to other regions are in the VPC and not on the nodes.
        hosts = () if self._mesh.fleet.plan.cni is Cni.NATIVE else probe_set.on_hosts()
        self._hosts = {pod.region: pod for pod in reversed(hosts)}

    def start(self) -> Seen:
        """See `Lookout.start`."""
        self._over.clear()
        self._seen = Seen()
        tasks: list[tuple[str, tuple[str, ...], Callable[[str], None]]] = [
            *((region, ("paths", "names"), self._watch) for region in self._pods),
            *((region, ("routes",), self._repeat(self._look_at_routes, ROUTES_EVERY)) for region in self._hosts),
            *((region, ("sights",), self._repeat(self._look_at_pods, SIGHT_EVERY)) for region in self._pods),
        ]
        self._threads = [threading.Thread(target=self._keep, args=task, daemon=True) for task in tasks]
        for thread in self._threads:
            thread.start()
        return self._seen

    def stop(self) -> None:
        """See `Lookout.stop`."""
        self._over.set()
        for thread in self._threads:
            thread.join()

    def pods(self) -> tuple[DatabasePod, ...]:
        """See `Lookout.pods`."""
        from kube.errors import ProbeError
        from probes.observers.formation.workloads import read_pods

        database = self._mesh.fleet.plan.database
        assert database is not None, "the environment has a database, or nobody loses it"
        found: list[DatabasePod] = []
        for _, pods in self._mesh.each_region(lambda cluster: read_pods(cluster, database)):
            if isinstance(pods, ProbeError):
                raise pods
            found += pods
        return tuple(found)

    def logs(self) -> Mapping[str, str | ProbeError]:
        """See `Lookout.logs`."""
        from kube.errors import ProbeError
        from probes.observers.formation.members import is_member
        from probes.observers.formation.workloads import database_container

        plan = self._mesh.fleet.plan
        database, policy = database_of(plan), plan.policy or PolicyPlan((), ())
        needed = {flow.target for flow in policy.allow if flow.source == DATABASE}
        labels = {(role.key, role.value) for role in policy.roles if role.name in needed}

        def concerned(cluster: Cluster) -> list[KubeObject]:
            pods = cluster.items(f"/api/v1/namespaces/{database.namespace(cluster.region)}/pods")
            return [
                pod
                for pod in pods
                if is_member(pod, database, cluster.region) or labels & (pod["metadata"].get("labels") or {}).items()
            ]

        def log(cluster: Cluster, found: tuple[str, KubeObject]) -> str:
            metadata, containers = found[1]["metadata"], found[1]["spec"]["containers"]
            path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}/log"
            return cluster.text(
                path, container=database_container(containers, database.service)["name"], tailLines=str(LOG_LINES)
            )

        told: dict[str, str | ProbeError] = {}
        every: list[tuple[str, KubeObject]] = []
        for region, pods in self._mesh.each_region(concerned):
            if isinstance(pods, ProbeError):
                told[region] = pods
            else:
                every += ((region, pod) for pod in pods)
        for (region, pod), said in self._mesh.each(every, lambda each: each[0], log):
            told[f"{region}.{pod['metadata']['name']}"] = said
        return told

    def _keep(self, region: str, parts: tuple[str, ...], look: Callable[[str], None]) -> None:
        """Look until it is over, whatever goes wrong meanwhile; then tell what went wrong first."""
        from kube.errors import ProbeError
        from probes.database.interface import DatabaseError

        errors: list[str] = []
        while not self._over.is_set():
            try:
                look(region)
            except (ProbeError, DatabaseError) as error:
                errors.append(str(error))
                self._over.wait(TRY_AGAIN.total_seconds())
        if errors and self._seen.nothing_of(region, parts[0]):
            self._seen.gaps.append(Gap(region, f"{listed(parts)} during the outage", errors[0], parts))
        elif errors:
            vain = f"{count(len(errors), 'look')} at {listed(parts)}"
            self._seen.remarks.append(f"{region}: {vain} came to nothing: {errors[0]}")

    def _repeat(self, look: Callable[[str], None], every: timedelta) -> Callable[[str], None]:
        def again(region: str) -> None:
            look(region)
            self._over.wait(every.total_seconds())

        return again

    def _look_at_pods(self, region: str) -> None:
        self._seen.sights.extend(self._database.sight(region))

    def _look_at_routes(self, region: str) -> None:
        from probes.observers.cilium.forwarding import tunnelled_prefixes
        from probes.observers.routing.kernel import routed_prefixes

        plan = self._mesh.fleet.plan
        read = {Cni.CALICO_BGP: routed_prefixes, Cni.CILIUM_CLUSTERMESH: tunnelled_prefixes}[plan.cni]
        at = time.monotonic()
        prefixes = read(self._mesh.cluster(region), self._hosts[region], plan)

        def of(remote: RegionPlan) -> int:
            return sum(prefix.subnet_of(remote.pod_cidr) for prefix in prefixes)

        self._seen.routes.extend(RouteSample(at, region, remote.name, of(remote)) for remote in plan.others(region))

    def _watch(self, region: str) -> None:
        from probes.observers.dns.service import DNS_PORT
        from probes.runtime.agent_client import run_agent

        plan, pod = self._mesh.fleet.plan, self._pods[region]
        targets = [pod for other, pod in self._pods.items() if other != region]
        server, service = str(plan.region(region).dns_address), database_of(plan).service
        names = {other.name: f"{service}.{zone_of(plan, other.name)}" for other in plan.regions}
        operation = {
            "op": "watch",
            "targets": [pod.control for pod in targets],
            "interval": KNOCK_EVERY.total_seconds(),
            "timeout": KNOCK_TIMEOUT.total_seconds(),
            "names": [(server, DNS_PORT, name) for name in names.values()],
            "dns_every": NAMES_EACH,
        }
        rounds = Rounds(region, [pod.region for pod in targets], list(names), self._over, self._seen)
        run_agent(self._mesh.cluster(region), pod.namespace, pod.name, [operation], within=LONGEST, hear=rounds)


class Rounds:
    """Hears the rounds of an agent that watches, puts them on the runner's clock, and tells it when it is over.

    Args:
        region: where the agent is.
        targets: the regions that it knocks at, in its order.
        names: the regions that it asks DNS about, likewise.
        over: set when it is over.
        seen: where all that it tells belongs.
    """

    def __init__(
        self, region: str, targets: Sequence[str], names: Sequence[str], over: threading.Event, seen: Seen
    ) -> None:
        self._region = region
        self._targets = targets
        self._names = names
        self._over = over
        self._seen = seen
        self._rest = b""
        self._ahead = float("inf")
        self._round = 0
        self._ended = False

    def __call__(self, said: bytes) -> bytes:
        """Hear a piece of what the agent says; "" for going on."""
        from probes.runtime.agent_client import ROUND_MARK

        *lines, self._rest = (self._rest + said).split(b"\n")
        for line in lines:
            _cut_short, mark, told = line.rpartition(ROUND_MARK)
            if mark:
                self._add(*json.loads(told))
        if self._ended or not self._over.is_set():
            return b""
        self._ended = True
        return b"enough\n"

    def _add(self, number: int, began: float, told: float, answered: list[bool], answers: list[str]) -> None:
        if number <= self._round:
            self._ended = False  # another agent: the stream of the first one broke, and nobody told this one
        self._round = number
        # Nothing is heard before it is told: the quickest message says by how much the clocks differ, at most.
        self._ahead = min(self._ahead, time.monotonic() - told)
        at = began + self._ahead
        self._seen.paths.extend(
            PathSample(at, self._region, target, seen) for target, seen in zip(self._targets, answered, strict=True)
        )
        for remote, answer in zip(self._names, answers, strict=False):  # names are not asked for in every round
            code, _, records = answer.partition(" ")
            addresses = sum(record[0].isdigit() for record in records.split())  # else a remark of the agent
            self._seen.names.append(NameSample(at, self._region, remote, code, addresses))
