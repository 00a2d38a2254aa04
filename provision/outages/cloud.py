"""Helpers for outages through the AWS and Azure APIs. These have no timer: only a run or `heal` ends them."""

from collections.abc import Callable, Iterable
from ipaddress import IPv4Address

from meshproof.model.cidr import covers
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan
from meshproof.provision.cloud.tags import OUTAGES_TAG
from meshproof.provision.errors import ProvisionError
from meshproof.provision.files import state_home
from meshproof.provision.outages import OutageError
from meshproof.provision.progress import NoProgress
from meshproof.provision.steps import Step, StepContext, StepRunner

TIMEOUT = 600
"""Seconds for a region's machines to stop or start."""


def run_steps[T](name: str, actions: dict[str, Callable[[StepContext], T]]) -> list[T]:
    """Run the actions concurrently as logged steps, and return their results in order. Raises `OutageError`."""
    runner = StepRunner(state_home() / "logs", NoProgress())
    try:
        return runner.run(Step(name, scope, action, TIMEOUT) for scope, action in actions.items())
    except ProvisionError as error:
        raise OutageError(str(error)) from error


def require_nodes(plan: Plan, name: str, addresses: Iterable[str]) -> None:
    """Raise `OutageError` unless `addresses` match the planned node count and node CIDRs of the region `name`.

    `addresses` are the private IPs of the running machines that are tagged as allowing outages.
    """
    region, running = plan.region(name), sorted(addresses)
    if len(running) != region.node_count or not all(
        covers(region.node_cidrs, IPv4Address(address)) for address in running
    ):
        raise OutageError(
            "the machines that are opted in to outages do not match the region's nodes; nothing was changed",
            where=name,
            expected=f"{region.node_count} running in {format_list(region.node_cidrs)} "
            f"with the tag {OUTAGES_TAG}={plan.name}",
            observed=", ".join(running) or "none",
        )
