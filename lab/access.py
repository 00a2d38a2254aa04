"""Build the `nsenter` command lines that run a program on a lab's nodes, pods and routers."""

import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address
from pathlib import Path

from meshproof.lab.kube.reader import AdminReader, UnreadableError
from meshproof.lab.runtime.host import search_path
from meshproof.lab.runtime.namespace_exec import command_at
from meshproof.lab.state import Lab
from meshproof.lab.topology import ADMIN_ADDRESS, INTERNET, UNAUTHORIZED_ADDRESS, LabRegion, LabTopology
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.model.suggestions import did_you_mean
from meshproof.paths import IMPORT_ROOT
from meshproof.provision.errors import ProvisionError

ROUTER = "vpc"


@dataclass(frozen=True)
class LabPod:
    """A scheduled pod and its network namespace."""

    region: str
    namespace: str
    name: str
    node: str
    address: IPv4Address | None
    netns: str


class LabAccess:
    """Access to a running lab from the host.

    A location is "REGION/NODE" (name or alias), "REGION/POD", "REGION/NAMESPACE/POD", "REGION/vpc" or "internet".
    """

    def __init__(self, lab: Lab) -> None:
        self._lab = lab

    @cached_property
    def topology(self) -> LabTopology:
        """The lab's topology. Raises ProvisionError until the launcher has written it."""
        try:
            return self._lab.folder.topology()
        except FileNotFoundError:
            raise ProvisionError("the lab is still starting", where=self._lab.state.name) from None

    def command(self, location: str, argv: Sequence[str], *, network_only: bool = False) -> list[str]:
        """Return the command line that runs `argv` at a location as the lab's root; use it with `environment()`.

        With `network_only`, a node's file system and PID namespace are not entered.

        Raises:
            ProvisionError: the location is unknown, or the lab is not running.
        """
        return self.management_command(command_at(self._netns(location), argv, network_only=network_only))

    def pods(self, region: str) -> tuple[LabPod, ...]:
        """Return the region's scheduled pods. Raises ProvisionError if the API server does not respond."""
        try:
            items = AdminReader(self._lab.folder, region, self._lab.state.api[region]).items("/api/v1/pods")
        except UnreadableError as error:
            raise ProvisionError(
                str(error),
                where=self._lab.state.name,
                remedy=f"check the logs in {self._lab.folder.logs}; nodes and routers remain accessible",
            ) from None
        return tuple(_pod(region, item) for item in items if item["spec"].get("nodeName"))

    def vantage_points(self) -> tuple[VantagePoint, ...]:
        """Return the hosts from which probes can be sent: every node and router, and two internet addresses.

        The internet addresses share a network namespace, so a client must bind its source address.
        """
        path = ("env", f"PATH={environment()['PATH']}")
        outside = tuple(self.command(INTERNET, path))
        return (
            VantagePoint(VantageKind.ADMIN, "the administrator", outside, address=ADMIN_ADDRESS),
            VantagePoint(VantageKind.INTERNET, "the internet", outside, address=UNAUTHORIZED_ADDRESS),
            *(
                VantagePoint(
                    VantageKind.ROUTER, region.router, tuple(self.command(f"{region.name}/{ROUTER}", path)), region.name
                )
                for region in self.topology.regions
            ),
            *(
                VantagePoint(
                    VantageKind.NODE,
                    node.name,
                    tuple(self.command(f"{region.name}/{node.name}", ())),  # a node has its own PATH
                    region.name,
                    node.address,
                )
                for region in self.topology.regions
                for node in region.nodes
            ),
        )

    def module_command(self, name: str, *arguments: str) -> list[str]:
        """Return the command line that runs a project module in the management namespace."""
        return self.management_command(python_module(name, *arguments))

    def management_command(self, argv: Sequence[str]) -> list[str]:
        """Return the command line that runs `argv` in the management namespace as the lab's root."""
        target = str(self._lab.container.pid)
        return ["nsenter", "--target", target, "--mount", "--pid", "--net", "--", *argv]

    def _netns(self, location: str) -> str:
        if location == INTERNET:
            return INTERNET
        region_name, _, name = location.partition("/")
        regions = {region.name: region for region in self.topology.regions}
        if region_name not in regions:
            candidates = (*regions, INTERNET)
            raise ProvisionError(
                f"no such region{did_you_mean(region_name, candidates)}",
                where=location,
                expected=f"REGION/NAME with one of {', '.join(regions)}; or {INTERNET}",
            )
        region = regions[region_name]
        if name == ROUTER:
            return region.router
        for node in region.nodes:
            if name in (node.name, node.alias):
                return node.netns
        return self._pod_netns(region, name)

    def _pod_netns(self, region: LabRegion, name: str) -> str:
        pods = self.pods(region.name)
        matches = [pod for pod in pods if name in (pod.name, f"{pod.namespace}/{pod.name}")]
        if len(matches) == 1:
            return matches[0].netns
        location = f"{region.name}/{name}"
        if matches:
            raise ProvisionError(
                "ambiguous pod name",
                where=location,
                expected=f"one of {', '.join(f'{pod.namespace}/{pod.name}' for pod in matches)}",
            )
        aliases = [node.alias for node in region.nodes]
        full_names = [f"{pod.namespace}/{pod.name}" for pod in pods]
        candidates = [ROUTER, *aliases, *(pod.name for pod in pods), *full_names]
        raise ProvisionError(
            f"no such node or pod in {region.name}{did_you_mean(name, candidates)}",
            where=location,
            expected=f"{ROUTER}, a node ({', '.join(aliases)}) or a pod ({', '.join(full_names) or 'none exist'})",
        )


def python_module(name: str, *arguments: str) -> list[str]:
    """Return the command line that runs a project module from any working directory."""
    return ["env", f"PYTHONPATH={IMPORT_ROOT}", "PYTHONSAFEPATH=1", sys.executable, "-m", name, *arguments]


def environment() -> dict[str, str]:
    """Return the environment variables for commands in the lab.

    $PATH includes the sbin directories and prefers this interpreter's `python3` to a slow version manager shim.
    """
    folders = (str(Path(sys.executable).parent), search_path())
    return {**os.environ, "PATH": os.pathsep.join(folders)}


def _pod(region: str, item: dict[str, dict[str, str]]) -> LabPod:
    metadata, spec, status = item["metadata"], item["spec"], item.get("status", {})
    address = status.get("podIP")
    netns = spec["nodeName"] if spec.get("hostNetwork") else f"{region}.{metadata['namespace']}.{metadata['name']}"
    return LabPod(
        region=region,
        namespace=metadata["namespace"],
        name=metadata["name"],
        node=spec["nodeName"],
        address=IPv4Address(address) if address else None,
        netns=netns,
    )
