"""The Lease that admits one disruptive run at a time, and records what that run has to roll back.

Every cluster has its own copy. A fault is injected only while the run holds all of them, so any cluster that is still
reachable shows that the run exists. As in Kubernetes leader election, a Lease has expired when an observer has seen no
renewal for its duration; clocks are never compared.

A cluster's rollbacks are an annotation of its Lease. Annotating the workloads themselves would need permission to patch
them, which includes changing their images.
"""

import json
import socket
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus

from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster, KubeObject, is_refusal
from meshproof.kube.errors import ApiError, suppress_status
from meshproof.kube.labels import LEASE_NAME, LEASE_NAMESPACE
from meshproof.logs import ignore_errors, muted
from meshproof.model.fleet import ClusterHandle
from meshproof.model.resources import KubeResource, creating
from meshproof.polling import poll
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError, require_valid_credential
from meshproof.provision.outages.journal import Rollback, apply_rollback, from_json, to_json

PATH = f"/apis/coordination.k8s.io/v1/namespaces/{LEASE_NAMESPACE}/leases/{LEASE_NAME}"
ROLLBACKS = "meshproof/rollbacks"
RUNNER = "meshproof/runner"

DURATION = timedelta(seconds=20)
RENEW_INTERVAL = timedelta(seconds=4)
API_TIMEOUT = timedelta(seconds=60)
"""The wait for an API server that is still starting after the previous outage."""

CLUSTER_KINDS = frozenset({"replicas", "partition", "schedulable", "probe-pods"})
"""The rollbacks that act on one cluster through its API. No other kind is accepted from a Lease: some run commands."""


class LeaseHeldError(OutageError):
    """Another run holds the Lease and is renewing it."""


class DisruptionLease:
    """The Leases of some clusters, for one holder. Any process of the holder's run may use its own instance.

    Args:
        clusters: the clusters.
        holder: the run's label, which its probe pods carry too.
    """

    def __init__(self, clusters: Sequence[ClusterHandle], holder: str) -> None:
        # Of two runs that start together, the one that takes the first Lease gets them all.
        self._clusters = sorted(clusters, key=lambda handle: handle.region)
        self._holder = holder

    @contextmanager
    def held(self) -> Iterator[None]:
        """Take and renew the Leases during the block. Rollbacks of an expired holder are inherited; see `roll_back`.

        Raises:
            LeaseHeldError: another run is active.
            OutageError: a request failed.
        """
        with self.taken_over(map_concurrently(wait_for_expiry, self._clusters)):
            yield

    @contextmanager
    def taken_over(self, leases: Iterable[tuple[ClusterHandle, KubeObject]]) -> Iterator[None]:
        """Like `held`, given each cluster's result of `wait_for_expiry`. A Lease that has changed since is refused."""
        with ExitStack() as stack:
            for handle, expired in leases:
                stack.callback(self._release, handle)  # first, because the response may be lost
                self._take(handle, expired)
                stopped = threading.Event()
                stack.callback(stopped.set)
                threading.Thread(target=self._keep_renewing, args=(handle, stopped), name="lease", daemon=True).start()
            yield

    def confirm(self, until: datetime, within: timedelta = API_TIMEOUT) -> None:
        """Renew every Lease. Raises OutageError unless all are still held, with credentials that last `until`."""

        def confirm_in(handle: ClusterHandle) -> None:
            with connected(handle, OutageError) as api:
                remedy = "renew the kubeconfig's credentials; for the verifier, run `meshproof kubeconfig FILE`"
                require_valid_credential(api.credential_expiry(), until, where=api.description, remedy=remedy)
                self._update(api, within=within)

        map_concurrently(confirm_in, self._clusters)

    def record(self, rollbacks: Sequence[Rollback]) -> None:
        """Add each rollback of `CLUSTER_KINDS` to the Lease of its cluster. Raises OutageError."""
        self._edit_records(rollbacks, lambda recorded, given: _without(recorded, given) + given)

    def forget(self, rollbacks: Sequence[Rollback]) -> None:
        """Remove rollbacks that have been applied. Raises OutageError."""
        self._edit_records(rollbacks, _without)

    def roll_back(self) -> list[str]:
        """Apply the recorded rollbacks, continuing past failures, and return a line for each.

        Raises:
            OutageError: a Lease could not be read, or a rollback failed and stays recorded.
        """
        lines: list[str] = []
        errors: list[OutageError] = []
        for _, rollbacks in map_concurrently(self._pending, self._clusters, catch=OutageError):
            if isinstance(rollbacks, OutageError):
                errors.append(rollbacks)
                continue
            for rollback in rollbacks:
                try:
                    lines.append(apply_rollback(rollback))
                    self.forget([rollback])
                except OutageError as error:
                    errors.append(error)
        if errors:
            observed = "; ".join(map(str, errors))
            raise OutageError("an outage may still be active", observed=observed, remedy="run `meshproof heal FILE`")
        return lines

    def _pending(self, handle: ClusterHandle) -> list[Rollback]:
        with connected(handle, OutageError) as api:
            lease = _when_available(partial(_read, api), RENEW_INTERVAL)
        if _holder_of(lease) != self._holder:
            return []  # whoever took the Lease has inherited them
        with _readable(handle.region):
            return [_from_record(record, handle) for record in _records(lease, handle.region)]

    def _edit_records(
        self, rollbacks: Sequence[Rollback], edit: Callable[[list[KubeObject], list[KubeObject]], list[KubeObject]]
    ) -> None:
        def edit_in(handle: ClusterHandle) -> None:
            local = [each for each in rollbacks if each.kind in CLUSTER_KINDS and each.region == handle.region]
            if local:
                with connected(handle, OutageError) as api:
                    self._update(api, lambda recorded: edit(recorded, list(map(_to_record, local))))

        map_concurrently(edit_in, self._clusters)

    def _take(self, handle: ClusterHandle, expired: KubeObject) -> None:
        records = _records(expired, handle.region)
        if previous := _holder_of(expired):
            records.append({"kind": "probe-pods", "run": previous})
        metadata = expired.get("metadata", {"name": LEASE_NAME, "namespace": LEASE_NAMESPACE})
        lease = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata | {"annotations": {RUNNER: socket.gethostname(), ROLLBACKS: json.dumps(records)}},
            "spec": {
                "holderIdentity": self._holder,
                "leaseDurationSeconds": int(DURATION.total_seconds()),
                "acquireTime": _now(),
                "renewTime": _now(),
            },
        }
        with connected(handle, OutageError) as api:
            try:
                with creating(KubeResource(handle.region, PATH), is_refusal=is_refusal):
                    api.update(PATH, lease)  # also creates it; unlike a POST, RBAC can restrict that to one name
            except ApiError:
                if _holder_of(current := _read(api)) not in (previous, self._holder):
                    raise _held_error(handle, current) from None
                raise

    def _keep_renewing(self, handle: ClusterHandle, stopped: threading.Event) -> None:
        interval = RENEW_INTERVAL.total_seconds()
        while not stopped.wait(interval):
            # An outage can take this API server away. `confirm` notices a Lease that was lost meanwhile.
            with muted(), ignore_errors("renewing the Lease", OutageError), connected(handle, OutageError) as api:
                self._write(api)
                while not stopped.wait(interval):
                    self._write(api)

    def _release(self, handle: ClusterHandle) -> None:
        """Delete the Lease unless it has rollbacks. One that stays expires, and its next holder applies them."""
        with ignore_errors("releasing the Lease", OutageError), connected(handle, OutageError) as api:
            if not self._update(api, within=RENEW_INTERVAL):
                api.delete(PATH)

    def _update(
        self, api: Cluster, edit: Callable[[list[KubeObject]], list[KubeObject]] = list, within: timedelta = API_TIMEOUT
    ) -> list[KubeObject]:
        return _records(_when_available(partial(self._write, api, edit), within), api.region)

    def _write(self, api: Cluster, edit: Callable[[list[KubeObject]], list[KubeObject]] = list) -> KubeObject:
        """Renew the Lease and edit its records, provided that nobody has changed it since it was read."""
        lease = _read(api)
        if _holder_of(lease) != self._holder:
            raise OutageError(
                "this run does not hold the Lease for disruptions",
                where=_describe(api.region),
                observed=f"held by {_holder_of(lease) or 'nobody'}",
                cause="it was deleted, or it expired and another run or `meshproof heal` took it",
            )
        lease["spec"]["renewTime"] = _now()
        lease["metadata"].setdefault("annotations", {})[ROLLBACKS] = json.dumps(edit(_records(lease, api.region)))
        return api.update(PATH, lease)


def has_lease(handle: ClusterHandle, within: timedelta = timedelta(0)) -> bool:
    """Return whether a cluster has the Lease, after waiting up to `within` for its API server. Raises OutageError."""
    with connected(handle, OutageError) as api:
        return bool(_when_available(partial(_read, api), within))


def lease_in_use(api: Cluster) -> str:
    """Describe a Lease that has a holder or records, readable or not; "" for any other, or none. Raises ApiError."""
    lease = _read(api)
    if holder := _holder_of(lease):
        return f"{_describe(api.region)} is held by {holder}"
    if _annotations(lease).get(ROLLBACKS, "[]") != "[]":
        return f"{_describe(api.region)} has rollbacks"
    return ""


def wait_for_expiry(handle: ClusterHandle) -> KubeObject:
    """Return the Lease once it has expired; {} if there is none. Raises LeaseHeldError as soon as it is renewed."""
    with connected(handle, OutageError) as api:
        first = _read(api)
        if not _holder_of(first):
            return first
        duration = timedelta(seconds=first["spec"].get("leaseDurationSeconds", 0))
        last = poll(partial(_read, api), until=lambda lease: lease != first, within=duration, wait=1)
    if last != first and _holder_of(last):
        raise _held_error(handle, last)
    return last


def _held_error(handle: ClusterHandle, lease: KubeObject) -> LeaseHeldError:
    runner = _annotations(lease).get(RUNNER, "an unknown machine")
    return LeaseHeldError(
        "another disruptive run is active",
        where=_describe(handle.region),
        observed=f"held by {_holder_of(lease)} on {runner}",
        remedy="wait for that run or terminate it; it rolls back on exit",
    )


def _when_available(request: Callable[[], KubeObject], within: timedelta) -> KubeObject:
    def is_temporary(error: BaseException) -> bool:
        return isinstance(error, ApiError) and (error.transient or error.status == HTTPStatus.CONFLICT)

    return poll(request, until=lambda _: True, within=within, transient=is_temporary)


def _read(api: Cluster) -> KubeObject:
    with suppress_status(HTTPStatus.NOT_FOUND):
        return api.get(PATH)
    return {}


def _holder_of(lease: KubeObject) -> str:
    return str(lease.get("spec", {}).get("holderIdentity") or "")


def _annotations(lease: KubeObject) -> dict[str, str]:
    return dict(lease.get("metadata", {}).get("annotations") or {})


def _records(lease: KubeObject, region: str) -> list[KubeObject]:
    with _readable(region):
        return list(json.loads(_annotations(lease).get(ROLLBACKS, "[]")))


def _without(records: list[KubeObject], others: list[KubeObject]) -> list[KubeObject]:
    return [record for record in records if record not in others]


def _to_record(rollback: Rollback) -> KubeObject:
    """Leave out how this machine reaches the cluster."""
    return {key: value for key, value in to_json(rollback).items() if key not in ("region", "kubeconfig", "context")}


def _from_record(record: KubeObject, handle: ClusterHandle) -> Rollback:
    if record["kind"] not in CLUSTER_KINDS:
        raise ValueError(f"unknown kind {record['kind']}")
    return from_json(record | {"region": handle.region, "kubeconfig": handle.kubeconfig, "context": handle.context})


@contextmanager
def _readable(region: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, TypeError, KeyError) as error:
        raise OutageError(
            f"the annotation {ROLLBACKS} cannot be read, so an outage may still be active",
            where=_describe(region),
            observed=str(error),
            remedy='restore the cluster by hand (see "Inject outages" in the manual), then delete the Lease',
        ) from None


def _describe(region: str) -> str:
    return f"{region}: Lease {LEASE_NAMESPACE}/{LEASE_NAME}"


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
