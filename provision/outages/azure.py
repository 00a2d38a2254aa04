"""Inject a regional outage on Azure: power off the region's VMs, or delete its ends of the VNet peerings.

An NSG rule would leave established connections alone, and so would `allowVirtualNetworkAccess`, which only changes what
the VirtualNetwork service tag matches.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, TypeVar

from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Plan
from meshproof.provision.cloud.azure import Az
from meshproof.provision.cloud.tags import OUTAGES_TAG
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.cloud import require_nodes, run_steps
from meshproof.provision.outages.journal import Rollback
from meshproof.provision.outages.journaled import OutagePlanner, OutageSteps

T = TypeVar("T")
Json = dict[str, Any]

_FLAGS = {
    "allowVirtualNetworkAccess": "--allow-vnet-access",
    "allowForwardedTraffic": "--allow-forwarded-traffic",
    "allowGatewayTransit": "--allow-gateway-transit",
}
_PEERING = ("network", "vnet", "peering")


@dataclass(frozen=True)
class StoppedMachines:
    """VMs to start again, by resource id."""

    kind: ClassVar[str] = "azure-vms"

    subscription: str
    region: str
    machines: list[str]

    def apply(self) -> str:
        """Start them and wait until they run. Raises `OutageError`."""
        _run("start VMs", self.subscription, lambda az: az.for_each(self.machines, "vm", "start"))
        return f"{self.region}: {len(self.machines)} VMs running"


@dataclass(frozen=True)
class DeletedPeerings:
    """Both ends of each of a region's peerings, as `az network vnet list` printed them before the outage."""

    kind: ClassVar[str] = "azure-peerings"

    subscription: str
    region: str
    ends: list[Json]

    def apply(self) -> str:
        """Recreate the peerings and wait until all ends are Connected. Raises `OutageError`."""
        _run("restore peerings", self.subscription, lambda az: az.step.wait_for("peerings", lambda: self._restore(az)))
        return f"{self.region}: {len(self.ends) // 2} VNet peerings connected"

    def _restore(self, az: Az) -> bool:
        listed = (end for vnet in az("network", "vnet", "list") for end in vnet.get("virtualNetworkPeerings", ()))
        by_id = {end["id"].lower(): end for end in listed}
        current = [by_id.get(end["id"].lower(), {}) for end in self.ends]
        if any(end.get("provisioningState") in ("Updating", "Deleting") for end in current):
            return False
        states = [end.get("peeringState") for end in current]
        # An end whose counterpart was deleted cannot reconnect.
        for end, state in zip(self.ends, states, strict=True):
            if state == "Disconnected":
                az(*_PEERING, "delete", "--ids", end["id"])
        for end, state in zip(self.ends, states, strict=True):
            if state in (None, "Disconnected"):
                _create_peering(az, end)
        return set(states) == {"Connected"}


@dataclass(frozen=True)
class AzureOutages:
    """Outages of the VMs and VNets that carry the opt-in tag with the plan's name."""

    plan: Plan
    subscription: str

    @property
    def planners(self) -> dict[OutageMode, OutagePlanner]:
        """The planner of each supported mode."""
        return {OutageMode.POWER: self._power, OutageMode.ISOLATION: self._isolation}

    def _power(self, request: OutageRequest) -> OutageSteps:
        """Power off. Deallocation would shut the guest down cleanly, erase local disks and release the capacity."""
        ids = [vm["id"] for vm in self._opted_in("vm", "list") if vm["location"] in request.regions]
        machines = _run(
            "prepare outage", self.subscription, lambda az: az.for_each(ids, "vm", "show", "--show-details")
        )
        rollbacks = []
        for region in request.regions:
            running = [vm for vm in machines if (vm["location"], vm["powerState"]) == (region, "VM running")]
            require_nodes(self.plan, region, (vm["privateIps"].split(",")[0] for vm in running))
            rollbacks.append(StoppedMachines(self.subscription, region, [vm["id"] for vm in running]))
        targets = [vm for rollback in rollbacks for vm in rollback.machines]
        return self._plan_steps(request, rollbacks, lambda az: az.for_each(targets, "vm", "stop", "--skip-shutdown"))

    def _isolation(self, request: OutageRequest) -> OutageSteps:
        vnets, rollbacks = self._opted_in("network", "vnet", "list"), []
        for index, region in enumerate(request.regions):
            # A peering between two lost regions returns with the later one.
            peers = [each.name for each in self.plan.regions if each.name not in request.regions[index:]]
            ends = [self._end(vnets, *pair) for peer in peers for pair in ((region, peer), (peer, region))]
            rollbacks += [DeletedPeerings(self.subscription, region, ends)] if ends else []
        # One at a time: Azure rejects concurrent changes to a VNet.
        deletions = [(*_PEERING, "delete", "--ids", end["id"]) for rollback in rollbacks for end in rollback.ends[::2]]
        return self._plan_steps(request, rollbacks, lambda az: [az(*command) for command in deletions])

    def _end(self, vnets: list[Json], region: str, peer: str) -> Json:
        remote = {vnet["id"].lower() for vnet in vnets if vnet["location"] == peer}
        ends: list[Json] = [
            end
            for vnet in vnets
            for end in vnet.get("virtualNetworkPeerings", ())
            if vnet["location"] == region and end["remoteVirtualNetwork"]["id"].lower() in remote
        ]
        if [end["peeringState"] for end in ends] != ["Connected"]:
            raise OutageError(
                f"cannot identify the peering from {region} to {peer}; nothing was changed",
                expected=f"one Connected peering between VNets with the tag {OUTAGES_TAG}={self.plan.name}",
                observed=", ".join(f"{end['name']} ({end['peeringState']})" for end in ends) or "none",
            )
        if ends[0].get("useRemoteGateways") or ends[0].get("peerCompleteVnets") is False:
            raise OutageError(f"peering {ends[0]['name']} uses a remote gateway or single subnets; nothing was changed")
        return ends[0]

    def _opted_in(self, *command: str) -> list[Json]:
        resources = _run("prepare outage", self.subscription, lambda az: az(*command))
        return [item for item in resources if (item.get("tags") or {}).get(OUTAGES_TAG) == self.plan.name]

    def _plan_steps(
        self, request: OutageRequest, rollbacks: Sequence[Rollback], action: Callable[[Az], object]
    ) -> OutageSteps:
        def inject() -> tuple[()]:
            _run(f"{request.mode.value} outage", self.subscription, action)
            return ()

        return OutageSteps(tuple(rollbacks), inject)


def _create_peering(az: Az, end: Json) -> None:
    *_, group, _, _, _, vnet, _, name = end["id"].split("/")
    flags = (word for field, flag in _FLAGS.items() for word in (flag, str(bool(end.get(field))).lower()))
    scope = ("--resource-group", group, "--vnet-name", vnet, "--name", name)
    az(*_PEERING, "create", *scope, "--remote-vnet", end["remoteVirtualNetwork"]["id"], *flags)


def _run(name: str, subscription: str, action: Callable[[Az], T]) -> T:
    return run_steps(name, {"azure": lambda step: action(Az(subscription, step))})[0]
