"""`meshproof lab`: start, inspect, enter and stop named labs."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import click

from meshproof.cli.output import StatusLine, json_option
from meshproof.lab import state
from meshproof.lab.access import LabAccess, LabPod, environment
from meshproof.lab.runtime.host import sudo_command
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.topology import TOPOLOGIES, LabTopology
from meshproof.model.suggestions import did_you_mean
from meshproof.provision.errors import ProvisionError
from meshproof.provision.extras import require_extra
from meshproof.provision.lab_options import (
    DEFAULT_LAB_PROFILE,
    IMAGES_VARIABLE,
    PolicyPeers,
)
from meshproof.provision.provider import LAB
lazy from meshproof.cli.commands.heal import open_outages
lazy from meshproof.lab.admin import FaultError, RunningLabAdmin
lazy from meshproof.lab.in_use.events import random_events
lazy from meshproof.lab.in_use.tenants import SETTLE_TIMEOUT, add_tenants, remove_tenants
lazy from meshproof.lab.kubeadm import addons
lazy from meshproof.lab.kubeadm.settings import InstallStage
lazy from meshproof.lab.launcher import await_stage, database_engine, detach, launch, select_cni
lazy from meshproof.lab.runtime import speed
lazy from meshproof.provision.outages.journal import JOURNAL_FILE, Journal

_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_PROFILES = [f"{LAB}:{name}" for name in TOPOLOGIES]
_TARGET_HELP = (
    "TARGET is a node (us-east-1/node-2), a pod (us-east-1/POD or us-east-1/NAMESPACE/POD), "
    "a VPC router (us-east-1/vpc), or internet."
)


@click.group()
def lab() -> None:
    """Manage labs: regions, nodes and meshed clusters in network namespaces on this machine."""
    require_extra("lab")


@lab.command(epilog=f"Profiles: {', '.join(_PROFILES)}.")
@click.argument("profile", metavar="lab:PROFILE")
@click.option("--name", required=True, help="The name by which other commands refer to the lab.")
@click.option("--regions", default=3, help="Number of regions, 2 to 8.")
@click.option("--nodes", default=2, help="Nodes per region, 2 to 8.")
@click.option("--pods", default=1, help="Sample pods per node.")
@click.option("--database", is_flag=True, help="Run the database instead of placeholder pods.")
@click.option("--database-pods", type=int, metavar="N", help="PostgreSQL pods per region, 1 (the default) to 3.")
@click.option("--wide-area", is_flag=True, help="Give the regions an RTT of 60 ms on several paths.")
@click.option(
    "--policy-peers",
    type=click.Choice(["federation", "network-sets"]),
    default="federation",
    help="Select remote pods by label, as in Calico Enterprise, or by network set (aws-calico only).",
)
@click.option(
    "--images",
    metavar="DIR",
    help="Load DIR/*.tar on every node, and install the Calico, Cilium or CockroachDB in DIR instead of its stand-in "
    f"(${IMAGES_VARIABLE}).",
)
@click.option("--pull", is_flag=True, help="First download the real CNI, and CockroachDB with --database, into DIR.")
@click.option(
    "--until",
    type=click.Choice(["nodes", "kubernetes"]),
    help="Stop at nodes with sshd, or at Kubernetes without a CNI.",
)
def up(profile: str, name: str, **options: Any) -> None:
    """Start a lab and leave it running in the background."""
    start_time = time.monotonic()
    if options["images"]:
        os.environ[IMAGES_VARIABLE] = options["images"]
    topology = _topology(profile, name, options)
    folder = _start(topology, options["until"]).folder
    region = topology.regions[0]
    # The printed commands must work even if the virtual environment is not active.
    program = "meshproof" if shutil.which("meshproof") else f"{sys.executable} -m meshproof"
    shell = f"  {sudo_command()} bash   # unless this is a root shell\n" if "SUDO_USER" in os.environ else ""
    click.echo(
        f"{name} is up after {time.monotonic() - start_time:.1f} s: "
        f"{len(topology.regions)} regions, {len(topology.nodes)} nodes\n\n"
        f"{shell}  export KUBECONFIG={folder.admin_kubeconfig}\n"
        f"  kubectl --context {region.name} get pods -A\n"
        f"  {program} run {folder.environment}\n"
        f"  {program} lab exec {name} {region.name}/{region.nodes[-1].alias} -- ip route\n"
        f"  {program} lab down {name}"
    )


@lab.command()
@click.argument("name")
def down(name: str) -> None:
    """Stop a lab and delete its files."""
    state.remove(state.find_lab(name))


@lab.command("list")
@json_option
def list_labs(as_json: bool) -> None:
    """List your labs and any outage that is in effect."""
    labs = [_summary(lab) for lab in state.all_labs()]
    if as_json:
        click.echo(json.dumps(labs, indent=2))
        return
    rows = [("NAME", "STATE", "PROFILE", "SINCE")]
    rows += [(lab["name"], lab["state"], lab["profile"], lab["created"]) for lab in labs]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    table = "\n".join("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows)
    empty = "no labs; start one with: meshproof lab up lab:aws-calico --name demo"
    click.echo("\n\n".join([table if labs else empty, *open_outages()]))


@lab.command()
@click.argument("name")
@json_option
def status(name: str, as_json: bool) -> None:
    """Show a lab's state, files, nodes and pods."""
    description = _description(state.find_lab(name))
    if as_json:
        click.echo(json.dumps(description, indent=2))
        return
    for key in filter(description.get, ("name", "state", "environment", "kubeconfig", "outage")):
        click.echo(f"{key:<12} {description[key]}")
    for region, parts in description["regions"].items():
        click.echo(f"\n{region}  {parts['api']}")
        for node in parts["nodes"]:
            role = "  route reflector" if node["reflector"] else ""
            click.echo(f"  {node['alias']:<10} {node['address']:<15} {node['name']}{role}")
        for pod in parts["pods"]:
            click.echo(f"  {pod['namespace']}/{pod['name']}  {pod['address'] or '-'}  on {pod['node']}")


@lab.command("exec", context_settings={"allow_interspersed_args": False}, epilog=_TARGET_HELP)
@click.argument("name")
@click.argument("target")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="-- COMMAND...")
def execute(name: str, target: str, command: tuple[str, ...]) -> None:
    """Run a command as the lab's root user. Streams, signals and the exit code pass through."""
    command = command[1:] if command[:1] == ("--",) else command
    if not command:
        raise click.UsageError(f"No command given. Example: meshproof lab exec {name} {target} -- ip route")
    argv = LabAccess(state.find_lab(name)).command(target, command)
    os.execvpe(argv[0], argv, environment())  # noqa: S606


@lab.command(epilog=_TARGET_HELP)
@click.argument("name")
@click.argument("target")
def shell(name: str, target: str) -> None:
    """Open a shell on a node or router, or in a pod's network."""
    argv = LabAccess(state.find_lab(name)).command(target, ["env", f"PS1={name} {target} # ", "bash", "--norc", "-i"])
    os.execvpe(argv[0], argv, environment())  # noqa: S606


@lab.command("in-use")
@click.argument("name")
@click.argument("mode", type=click.Choice(["on", "off"]))
def in_use(name: str, mode: str) -> None:
    """Add or remove other teams' workloads and policies, and a default deny."""
    with _lab_admin(name) as admin:
        if mode == "on":
            add_tenants(admin)
        else:
            remove_tenants(admin)


@lab.command()
@click.argument("name")
@click.option("--seed", default="1", help="Determines the events, their regions and their times.")
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND...")
def events(name: str, seed: str, command: tuple[str, ...]) -> None:
    """Cause random evictions, rollouts and restarts while a command runs on this machine.

    Then list the events, wait until the lab is healthy, and exit with the command's exit code.
    """
    if not shutil.which(command[0]):
        raise ProvisionError("no such program", where=command[0], remedy="give its path, or add it to $PATH")
    with _lab_admin(name) as admin:
        # Unlike `subprocess.run`, this does not kill a command that is cleaning up after Ctrl-C.
        with random_events(admin, seed) as lines, subprocess.Popen(command) as process:
            code = process.wait()
        click.echo("\n".join(lines), err=True)
        admin.wait_healthy(SETTLE_TIMEOUT)
    sys.exit(code if code >= 0 else 128 - code)


@contextmanager
def _lab_admin(name: str) -> Iterator[RunningLabAdmin]:
    """Yield administrative access to a named lab, and convert a FaultError in the block to a ProvisionError."""
    try:
        yield RunningLabAdmin(name)
    except FaultError as error:
        raise ProvisionError(str(error), where=name) from None


def _topology(spec: str, name: str, options: dict[str, Any]) -> LabTopology:
    profile = DEFAULT_LAB_PROFILE if spec == LAB else spec.removeprefix(f"{LAB}:")
    if profile not in TOPOLOGIES:
        raise ProvisionError(
            f"no such lab profile{did_you_mean(spec, _PROFILES)}", where=spec, expected=f"one of {', '.join(_PROFILES)}"
        )
    if not _NAME.fullmatch(name):
        raise ProvisionError(
            "invalid lab name", where=f"--name {name}", expected="at most 63 lowercase letters, digits and hyphens"
        )
    try:
        build = partial(
            TOPOLOGIES[profile],
            name,
            policy_peers=PolicyPeers(options["policy_peers"]),
            **{key: options[key] for key in ("regions", "nodes", "pods", "database")},
        )
        if options["pull"]:
            _pull(build())
        topology = build(engine=database_engine(profile))
        topology = replace(topology, wide_area=options["wide_area"], database_pods=options["database_pods"])
        return replace(select_cni(topology), slowdown=speed.host_slowdown())
    except ValueError as error:
        raise ProvisionError(str(error), where=f"lab up {spec}") from None


def _pull(topology: LabTopology) -> None:
    with StatusLine(topology.name) as line:
        os.environ[IMAGES_VARIABLE] = str(addons.pull(topology, line))


def _start(topology: LabTopology, until: str | None) -> state.Lab:
    """Launch the lab and wait until it is ready. One that does not become ready is stopped and keeps its logs."""
    folder = state.claim(topology.name)
    with StatusLine(topology.name) as line:
        try:
            started = launch(topology, folder, progress=line, until=InstallStage(until or InstallStage.WORKLOADS))
        except BaseException:
            state.delete_directory(folder)
            raise
        try:
            await_stage(started, Stage.READY, progress=line)
        except KeyboardInterrupt:
            state.remove(started)
            raise
        except BaseException:
            state.stop(started)
            raise
        detach(started)
    return started


def _summary(instance: state.Lab) -> dict[str, str]:
    return {
        "name": instance.state.name,
        "state": instance.stage,
        "profile": instance.state.profile,
        "created": instance.state.created,
        "environment": str(instance.folder.environment),
        "kubeconfig": str(instance.folder.admin_kubeconfig),
        "outage": Journal(instance.folder.path / JOURNAL_FILE).summary,
    }


def _description(instance: state.Lab) -> dict[str, Any]:
    entry, stage = LabAccess(instance), instance.stage
    regions = {}
    for region in entry.topology.regions if instance.state.api else ():
        pods = _pods(entry, region.name) if stage in ("api", "ready") else ()
        regions[region.name] = {
            "api": instance.state.api[region.name],
            "nodes": [
                {"name": node.name, "alias": node.alias, "address": str(node.address), "reflector": node.is_reflector}
                for node in region.nodes
            ],
            "pods": [
                {
                    "namespace": pod.namespace,
                    "name": pod.name,
                    "node": pod.node,
                    "address": str(pod.address) if pod.address else None,
                }
                for pod in pods
            ],
        }
    summary = _summary(instance)
    return {key: summary[key] for key in ("name", "state", "environment", "kubeconfig", "outage")} | {
        "regions": regions
    }


def _pods(entry: LabAccess, region: str) -> tuple[LabPod, ...]:
    """List the region's pods. If its API server is unavailable, print the error and return none."""
    try:
        return entry.pods(region)
    except ProvisionError as error:
        click.echo(error, err=True)
        return ()
