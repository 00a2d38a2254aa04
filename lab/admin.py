"""Administrative access to a running lab: command execution and the Kubernetes API."""

import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from pathlib import Path
from textwrap import shorten
from typing import Any, Protocol

from urllib3.exceptions import HTTPError

from meshproof.kube.transport import Transport
from meshproof.lab import state
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.runtime.namespace_exec import command_at
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.plan import Plan
from meshproof.polling import poll
from meshproof.provision.errors import ProvisionError

COMMAND_TIMEOUT = timedelta(seconds=30)
_POLL_S = 0.1
CNI_AGENTS = {
    Cni.CALICO_BGP: "/apis/apps/v1/namespaces/calico-system/daemonsets/calico-node",
    Cni.CILIUM_CLUSTERMESH: "/apis/apps/v1/namespaces/kube-system/daemonsets/cilium",
}


class FaultError(Exception):
    """A change to a lab could not be applied, confirmed or reverted. The state of the lab is unknown afterwards."""


@dataclass(frozen=True)
class CommandOutput:
    """The exit code, stdout and stderr of a command."""

    code: int
    out: str
    err: str


class LabAdmin(Protocol):
    """Administrative access to a lab's nodes and Kubernetes APIs.

    A location is "REGION/NAME", as in `meshproof lab exec`: a node, a pod, or "REGION/vpc" for the VPC router. Commands
    run in its network namespace, with the host's programs and files (see `in_node`).
    A path is an API path such as "/api/v1/nodes/NAME". Failures raise `FaultError`.
    """

    @property
    def plan(self) -> Plan:
        """The lab's intended configuration."""
        ...

    @property
    def pki(self) -> Path:
        """The directory of the lab's keys and certificates."""
        ...

    def run(self, location: str, argv: Sequence[str], *, text: str | None = None, check: bool = True) -> CommandOutput:
        """Run a command at a node, pod or router, with `text` on stdin. With `check`, failure raises `FaultError`."""
        ...

    def get(self, region: str, path: str) -> dict[str, Any] | None:
        """Return the Kubernetes object at an API path of a region's cluster, or None if it does not exist."""
        ...

    def create(self, region: str, path: str, manifest: dict[str, Any]) -> None:
        """Create a Kubernetes object in the collection at an API path of a region's cluster."""
        ...

    def replace(self, region: str, path: str, manifest: dict[str, Any]) -> None:
        """Replace an object regardless of its resourceVersion."""
        ...

    def patch(self, region: str, path: str, patch: dict[str, Any]) -> None:
        """Apply a JSON merge patch (RFC 7386). To patch the status, append "/status" to the path."""
        ...

    def delete(self, region: str, path: str) -> None:
        """Delete an object if it exists, and wait until it is gone."""
        ...


def node_location(node: LabNode) -> str:
    """Return the `LabAdmin.run` location of a node."""
    return f"{node.region}/{node.alias}"


def in_node(node: LabNode, *argv: str) -> tuple[str, ...]:
    """Return the command line that runs `argv` inside a node's file system, network and PID namespaces."""
    return tuple(command_at(node.netns, argv))


def wait_for(ready: Callable[[], bool], timeout: timedelta, what: str) -> None:
    """Poll until `ready` returns True.

    Raises:
        FaultError: the timeout expired. The message ends with "waiting for {what}".
    """
    if not poll(ready, within=timeout, wait=_POLL_S):
        raise FaultError(f"timed out after {timeout.total_seconds():.0f} s waiting for {what}")


class RunningLabAdmin:
    """The implementation of `LabAdmin` for a running lab."""

    def __init__(self, name: str) -> None:
        self._lab = state.find_lab(name)
        self._entry = LabAccess(self._lab)
        # Cached per instance: a later lab of the same name has the same kubeconfig path but different ports.
        self._clients: dict[str, Transport] = {}

    @property
    def folder(self) -> LabFolder:
        """The lab's folder on the host."""
        return self._lab.folder

    @property
    def pki(self) -> Path:
        """The directory of the lab's keys and certificates."""
        return self._lab.folder.pki

    @property
    def topology(self) -> LabTopology:
        """The lab's regions and nodes."""
        return self._entry.topology

    @property
    def plan(self) -> Plan:
        """The lab's intended configuration."""
        return self._entry.topology.plan

    def run(self, location: str, argv: Sequence[str], *, text: str | None = None, check: bool = True) -> CommandOutput:
        """Run a command on a node, in a pod or on a router; see `LabAdmin.run`. Raises FaultError."""
        try:
            command = self._entry.command(location, argv, network_only=True)
        except ProvisionError as error:
            raise FaultError(str(error)) from error
        return _run_command(command, f"{location}: {shorten(' '.join(argv), 400)}", text, check)

    def get(self, region: str, path: str) -> dict[str, Any] | None:
        """Return the object at an API path, or None if it does not exist."""
        return self._call(region, "GET", path, tolerated=(HTTPStatus.NOT_FOUND,))

    def create(self, region: str, path: str, manifest: dict[str, Any]) -> None:
        """Create an object; a `status` in the manifest is written to its status subresource."""
        self._call(region, "POST", path, manifest)
        if "status" in manifest:
            self.patch(region, f"{path}/{manifest['metadata']['name']}/status", {"status": manifest["status"]})

    def replace(self, region: str, path: str, manifest: dict[str, Any]) -> None:
        """Replace an object regardless of its resourceVersion and UID."""

        def attempt() -> bool:
            # Custom resources take no unconditional update.
            current = (self.get(region, path) or {}).get("metadata", {})
            identity = {key: current[key] for key in ("resourceVersion", "uid", "managedFields") if key in current}
            body = {**manifest, "metadata": manifest["metadata"] | identity}
            return self._call(region, "PUT", path, body, tolerated=(HTTPStatus.CONFLICT,)) is not None

        wait_for(attempt, COMMAND_TIMEOUT, f"an update of {path} in {region} without a conflict")

    def patch(self, region: str, path: str, patch: dict[str, Any]) -> None:
        """Apply a JSON merge patch."""
        self._call(region, "PATCH", path, patch)

    def preview(self, region: str, path: str, patch: dict[str, Any]) -> dict[str, Any] | None:
        """Return the object as a JSON merge patch would leave it, or None if it would be invalid. Changes nothing."""
        refusals = HTTPStatus.UNPROCESSABLE_ENTITY, HTTPStatus.INTERNAL_SERVER_ERROR  # as for a duplicate nodePort
        return self._call(region, "PATCH", f"{path}?dryRun=All", patch, tolerated=refusals)

    def delete(self, region: str, path: str) -> None:
        """Delete an object without a grace period, and wait for its finalizers. Ignores 404."""

        def uid() -> str | None:
            return str(current["metadata"]["uid"]) if (current := self.get(region, path)) else None

        if deleted := uid():
            self._call(region, "DELETE", path, {"gracePeriodSeconds": 0}, tolerated=(HTTPStatus.NOT_FOUND,))
            wait_for(lambda: uid() != deleted, COMMAND_TIMEOUT, f"the deletion of {path} in {region}")

    def wait_healthy(self, timeout: timedelta) -> None:
        """Wait until the lab passes its start-up readiness checks.

        Raises:
            FaultError: the timeout expired. The message names the failing check.
        """
        arguments = str(self.folder.path), str(timeout.total_seconds())
        try:
            command = self._entry.module_command("meshproof.lab.kubeadm.readiness", *arguments)
        except ProvisionError as error:
            raise FaultError(str(error)) from error
        # Let the child's timeout expire first, because its error names the failing check.
        _run_command(command, "lab readiness check", None, check=True, timeout=2 * timeout * self.topology.slowdown)

    def _call(
        self, region: str, method: str, path: str, body: object = None, tolerated: Sequence[HTTPStatus] = ()
    ) -> dict[str, Any] | None:
        """Send a request to a region's API server; return the JSON response, or None for a `tolerated` status."""
        if region not in self._clients:
            self._clients[region] = Transport(str(self.folder.admin_kubeconfig), region)
        request = partial(self._clients[region].request, method, path, body=body, timeout=COMMAND_TIMEOUT.seconds)
        try:
            # The first request for a custom resource starts its watch cache, and gets 429 until that is filled.
            response = poll(
                request,
                until=lambda response: response.status != HTTPStatus.TOO_MANY_REQUESTS,
                within=COMMAND_TIMEOUT,
                wait=_POLL_S,
            )
        except HTTPError as error:
            raise FaultError(f"{region}: {method} {path}: {error}") from error
        if response.status in tolerated:
            return None
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise FaultError(f"{region}: {method} {path}: {response.reason} {response.data.decode()}")
        return dict(response.json())


def _run_command(
    command: Sequence[str],
    description: str,
    stdin: str | None,
    check: bool,
    timeout: timedelta = COMMAND_TIMEOUT,
) -> CommandOutput:
    try:
        result = subprocess.run(
            command,
            input=stdin if stdin is not None else "",
            capture_output=True,
            text=True,
            timeout=timeout.total_seconds(),
            env=environment(),
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise FaultError(f"{description} timed out after {timeout.total_seconds():.0f} s") from error
    if check and result.returncode:
        raise FaultError(
            f"{description} exited with {result.returncode}: {(result.stderr or result.stdout).strip()[-800:]}"
        )
    return CommandOutput(result.returncode, result.stdout, result.stderr)
