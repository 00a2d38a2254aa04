"""Keep what a run says about the database current (docs/reference/service.md, "The last reading")."""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import CancelledError
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.formation.refusals import explain_rejection
from meshproof.analysis.service.state import DatabaseState
from meshproof.logs import ignore_errors, log
from meshproof.model.availability import State
from meshproof.model.changes import ClusterChange, Dependency
from meshproof.model.database_condition import DatabaseReading, PodListing
from meshproof.model.errors import MeshproofError
from meshproof.model.facts import Crashes, Database, DatabasePod, DatabasePorts, Inventory, PodPurpose, Workloads
from meshproof.model.facts.database import SqlPort
from meshproof.model.formatting import format_list, grouped, on_one_line
from meshproof.model.plan import Plan
from meshproof.model.unreachable import UnreachableCluster, lost_regions
from meshproof.storage.facts import facts_file, read_facts, write_facts
from meshproof.storage.run_folder import Run
from meshproof.storage.unreachable import read_unreachable

TIMEOUT = timedelta(minutes=2)
"""The wait for the last reading, beyond `database.query_timeout`. A cluster that has just gone silent can take that."""

_NAME = "last-reading"


def latest_reading(run: Run, plan: Plan) -> DatabaseReading | None:
    """Return the run's most recent reading of the database's status and pods; None if it never read them.

    If the database was read before a loss or a crash that the run knows of, the result has a `failure` instead.
    """
    last = _read_file(run, _NAME, DatabaseReading)
    reading = _with_failed_rows(last, _read_file(run, "database", Database)) if last else _reading_of_checks(run, plan)
    if reading is None:
        return None
    if (database := reading.database) and (probes := _read_file(run, "database_ports", DatabasePorts)):
        tried = {port.region for port in database.sql_ports}
        others = (port for port in _probed_sql_ports(plan, probes) if port.region not in tried)
        reading = replace(reading, database=replace(database, sql_ports=(*database.sql_ports, *others)))
    return with_losses(reading, read_unreachable(run))


def _probed_sql_ports(plan: Plan, probes: DatabasePorts) -> Iterator[SqlPort]:
    """Yield what the run's earlier port probes show about the SQL ports, for the pods that a reading did not try.

    A port that no node could connect to counts only if another port of the pod answered.
    """
    sql_port = database_of(plan).sql_port
    by_pod = grouped(((exchange.pair.target[0], exchange.pod), exchange) for exchange in probes.exchanges)
    for (region, pod), exchanges in by_pod.items():
        outcomes = {exchange.attempts[-1].outcome for exchange in exchanges if exchange.port == sql_port}
        is_reached = any(exchange.attempts[-1].outcome == "answered" for exchange in exchanges)
        if "answered" in outcomes:
            yield SqlPort(region, pod, answers=True)
        elif is_reached and outcomes and outcomes <= {"refused", "unreachable"}:
            yield SqlPort(region, pod, answers=False, detail=format_list(sorted(outcomes)))


def _with_failed_rows(last: DatabaseReading, earlier: Database | None) -> DatabaseReading:
    """Add the failures to write or read test rows in the `earlier` facts to the last reading, which tries neither.

    A statement that the server rejected, as for a missing privilege, is no such failure.
    """
    if last.database is None or earlier is None:
        return last
    logins = (login for login in earlier.gateways if login.node and not explain_rejection(login.detail, login.code))
    earlier_logins = {login.region: login for login in logins}
    gateways = []
    for login in last.database.gateways:
        before = earlier_logins.get(login.region)
        if before and before.read is False and login.read is None:
            login = replace(login, read=False)
        if before and before.written is False and login.written is None:
            login = replace(login, written=False)
        gateways.append(login)
    gaps = *last.database.gaps, *(gap for gap in earlier.gaps_naming("large_rows") if gap.shows_fault)
    return replace(last, database=replace(last.database, gateways=tuple(gateways), gaps=gaps))


def with_losses(reading: DatabaseReading, unreachable: tuple[UnreachableCluster, ...]) -> DatabaseReading:
    """Return a copy of a database reading that lists the `unreachable` clusters.

    If a region that answered in the reading has been lost since, the database status is outdated. The copy then has
    `database` set to None, and a `failure` that says so.
    """
    listing = replace(reading.listing, unreachable=unreachable)
    if reading.database is None:
        return replace(reading, listing=listing)
    answering = {reply.region for reply in reading.database.health if reply.status}
    answering.update(gateway.region for gateway in reading.database.gateways if gateway.node)
    if lost := answering & lost_regions(unreachable):
        verb = "was" if len(lost) == 1 else "were"
        return DatabaseReading(None, listing, f"it was last read before {format_list(sorted(lost))} {verb} lost")
    return replace(reading, listing=listing)


def _reading_of_checks(run: Run, plan: Plan) -> DatabaseReading | None:
    database, workloads = _read_file(run, "database", Database), _read_file(run, "workloads", Workloads)
    if database is None and not (workloads and (workloads.pods or workloads.stateful_sets)):
        return None
    listing = PodListing()
    if workloads:
        unlisted = {gap.region for gap in workloads.gaps_in("pods")}
        regions = tuple(region.name for region in plan.regions if unlisted.isdisjoint((region.name, "")))
        listing = PodListing(_with_down_nodes(workloads.pods, _read_file(run, "inventory", Inventory)), regions)
    crashed = _later_crash(_read_file(run, "crashes", Crashes) or Crashes(), database.read_at) if database else ""
    if crashed:
        return DatabaseReading(None, listing, f"it was last read before {crashed} crashed")
    return DatabaseReading(database, listing)


def _with_down_nodes(pods: Sequence[DatabasePod], inventory: Inventory | None) -> tuple[DatabasePod, ...]:
    """Mark the pods whose nodes are down in the inventory, which may have been gathered later than the pods."""
    states = {}
    if inventory:
        states = {(absent.node.region, absent.node.name): State.KUBELET_SILENT for absent in inventory.absent_nodes}
        unready = (node for node in inventory.registered_nodes if not node.ready)
        states |= {(node.region, node.name): State.NODE_NOT_READY for node in unready}
    return tuple(pod.on_down_node(state) if (state := states.get((pod.region, pod.node))) else pod for pod in pods)


def _later_crash(crashes: Crashes, read_at: datetime | None) -> str:
    """Return REGION/POD of a database pod that may have crashed after `read_at`, or ""."""
    for pod in crashes.pods:
        ends = (datetime.fromisoformat(crash.finished) for crash in pod.crashes if crash.during_run)
        if pod.purpose is PodPurpose.DATABASE and any(read_at is None or end >= read_at for end in ends):
            return f"{pod.region}/{pod.name}"
    return ""


def _read_file[F](run: Run, name: str, kind: type[F]) -> F | None:
    try:
        return read_facts(facts_file(run.facts, name), kind)
    except OSError, ValueError:  # the checks that need the family report that
        return None


@dataclass(frozen=True)
class LastReader:
    """Reads the database at the end of a run, if the status that the checks saw may be outdated.

    Attributes:
        list_pods: returns what Kubernetes shows now.
        read_status: queries the database, and raises MeshproofError; None if the run does not query it.
    """

    plan: Plan
    list_pods: Callable[[], PodListing]
    read_status: Callable[[], Database] | None

    def read(
        self, first: DatabaseReading, changes: Sequence[ClusterChange], *, has_failed: bool
    ) -> DatabaseReading | None:
        """Read the database's status and pods again; return None instead if the `first` reading is still valid.

        Kubernetes does not show every loss, so if the run `has_failed`, the database is always read again.
        """
        listing = self.list_pods()
        if not has_failed and self._stands(first, listing, changes):
            return None
        reading = self._read_once(listing)
        for _ in self.plan.regions:  # a region may be lost during a reading
            if reading.listing.unreachable == listing.unreachable:
                break
            listing = reading.listing
            reading = self._read_once(listing)
        return with_losses(reading, reading.listing.unreachable)

    def _stands(self, first: DatabaseReading, listing: PodListing, changes: Sequence[ClusterChange]) -> bool:
        if first.failure or DatabaseState(self.plan, first.database, listing).fault:
            return False
        if not _containers(first.listing) <= _containers(listing):
            return False
        read_at = first.database.read_at if first.database else None
        related = (change for change in changes if change.dependency <= Dependency.DATABASE)
        return not any(read_at is None or change.end >= read_at for change in related)

    def _read_once(self, listing: PodListing) -> DatabaseReading:
        if self.read_status is None:
            return DatabaseReading(None, listing)
        try:
            database = self.read_status()
        except MeshproofError as error:
            return DatabaseReading(None, self.list_pods(), f"it could not be read again ({on_one_line(str(error))})")
        return DatabaseReading(database, self.list_pods())


def _containers(listing: PodListing) -> set[tuple[str, int]]:
    return {(pod.uid, pod.restarts) for pod in listing.pods}


def store_last_reading(
    run: Run, read: Callable[[], DatabaseReading | None], *, within: timedelta, cancel: Callable[[], None]
) -> None:
    """Call `read` and save its database reading with the facts. After `within`, call `cancel` and save a failure.

    Raises:
        OSError: the run folder is not writable.
    """
    results: list[DatabaseReading | None] = []

    def call() -> None:
        with ignore_errors("reading the database again", MeshproofError, OSError, CancelledError):
            results.append(read())

    # Unlike a thread pool, this does not delay the exit of the run.
    thread = threading.Thread(target=call, name="last-reading", daemon=True)
    thread.start()
    try:
        thread.join(within.total_seconds())
    finally:  # also after Ctrl-C
        reading = results[0] if results else DatabaseReading(failure="its last reading did not finish")
        if thread.is_alive():
            cancel()
        if reading:
            log.info("last reading of the database: %s", reading.failure or "done")
            write_facts(facts_file(run.facts, _NAME), reading)
