"""Roll back what the environment itself has recorded, in Leases and cloud tags. No local journal is needed."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from secrets import token_hex
from typing import Protocol

from meshproof.concurrency import map_concurrently
from meshproof.model.fleet import ClusterHandle, Fleet, OutageMode
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.guard import OutagePlanner
from meshproof.provision.outages.journal import Rollback, apply_rollback
from meshproof.provision.outages.lease import DisruptionLease, LeaseHeldError, has_lease, wait_for_expiry

BOOT_TIMEOUT = timedelta(minutes=5)
"""The wait for an API server after its machines were started."""


class CloudOutages(Protocol):
    """The outages of one cloud account."""

    @property
    def planners(self) -> dict[OutageMode, OutagePlanner]:
        """The planner of each supported mode."""

    def recorded_rollbacks(self, mode: OutageMode, region: str) -> list[Rollback]:
        """Return what the tags say must be rolled back for a region. Raises OutageError."""


def cloud_outages(fleet: Fleet) -> CloudOutages:
    """Return the outages of the fleet's cloud account, which must be set. Only that cloud's client is imported."""
    assert fleet.cloud_account is not None
    if fleet.cloud_account.cloud == "aws":
        from meshproof.provision.outages.aws import AwsOutages

        return AwsOutages(fleet.plan, fleet.cloud_account.id)
    from meshproof.provision.outages.azure import AzureOutages

    return AzureOutages(fleet.plan, fleet.cloud_account.id)


class Recovery:
    """Rolls back as much as it can.

    Attributes:
        healed: a line for each action.
        errors: what is left, or could not be examined.
    """

    def __init__(self) -> None:
        self.healed: list[str] = []
        self.errors: list[OutageError] = []

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Record an OutageError of the block, and go on."""
        try:
            yield
        except OutageError as error:
            self.errors.append(error)

    def heal_environment(self, fleet: Fleet) -> None:
        """Roll back the clusters and the cloud, unless a reachable cluster shows that a run is still active."""
        found = map_concurrently(has_lease, fleet.clusters, catch=OutageError)
        self._heal_clusters([handle for handle, result in found if result is True])
        if any(isinstance(error, LeaseHeldError) for error in self.errors):
            return
        self.heal_cloud(fleet)
        booting = fleet.cloud_account is not None and bool(self.healed)  # also if a local journal started the machines
        unreachable = [handle for handle, result in found if isinstance(result, OutageError)]
        read_again = partial(has_lease, within=BOOT_TIMEOUT if booting else timedelta(0))
        found = map_concurrently(read_again, unreachable, catch=OutageError)
        self.errors += [result for _, result in found if isinstance(result, OutageError)]
        self._heal_clusters([handle for handle, result in found if result is True])

    def heal_cloud(self, fleet: Fleet) -> None:
        """Apply the rollbacks in cloud tags."""
        for mode in sorted(fleet.cloud_account.outage_modes) if fleet.cloud_account else ():
            for region in fleet.plan.regions:
                with self.attempt():
                    for rollback in cloud_outages(fleet).recorded_rollbacks(mode, region.name):
                        self.healed.append(apply_rollback(rollback))

    def _heal_clusters(self, clusters: list[ClusterHandle]) -> None:
        """Heal the clusters one by one, so that a Lease that cannot be taken does not keep another region down."""
        results = map_concurrently(wait_for_expiry, clusters, catch=OutageError)
        errors = [result for _, result in results if isinstance(result, OutageError)]
        if held := [error for error in errors if isinstance(error, LeaseHeldError)]:
            self.errors.append(held[0])
            return
        self.errors += errors
        for handle, expired in results:
            if isinstance(expired, OutageError):
                continue
            lease = DisruptionLease([handle], holder=f"heal-{token_hex(3)}")
            with self.attempt(), lease.taken_over([(handle, expired)]):
                self.healed += lease.roll_back()


@contextmanager
def exclusive_disruption(fleet: Fleet, holder: str) -> Iterator[None]:
    """Hold the Lease for a run. Roll back what earlier runs have left first, and what this one has left last.

    Raises:
        OutageError: another run is active, or something could not be rolled back.
    """
    lease = DisruptionLease(fleet.clusters, holder)
    with lease.held():
        lease.roll_back()
        recovery = Recovery()
        recovery.heal_cloud(fleet)
        if recovery.errors:
            raise recovery.errors[0]
        try:
            yield
        finally:
            lease.roll_back()
