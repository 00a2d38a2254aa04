"""`python -m provision`: provision environments, keep labs, and go into them."""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from analysis.core.suggestions import did_you_mean
from provision.errors import ProvisionError
from provision.lab_options import DEFAULT_LAB_PROFILE, LAB_PROFILES
from provision.provider import LAB, STAGES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from lab.entry import Entry, LabPod
    from lab.state import Lab
    from lab.topology import LabTopology

USAGE_EXIT_CODE = ProvisionError.exit_code
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")

_DESCRIPTION = """\
Provision environments on AWS, Azure or your own machines, make labs, and undo outages.

  python -m provision plan environments/provision-aws.yaml
  python -m provision up|status|down|reap FILE

A lab is a small cloud in network namespaces: regions with nodes, a Kubernetes cluster in
each, and the mesh that joins them.

  python -m provision up lab:aws-calico --name demo
  python -m provision up lab:azure-cilium --name mesh
  python -m provision exec demo us-east-1/node-2 -- ip route
  python -m provision down demo
"""

_PLACE_HELP = (
    "a node (us-east-1/node-2), a pod (us-east-1/some-pod, us-east-1/some-namespace/some-pod), "
    "the region's VPC router (us-east-1/vpc); or internet"
)


class _Parser(argparse.ArgumentParser):
    """Exits with 4 for wrong usage, as pytest does."""

    def error(self, message: str) -> Any:
        self.print_usage(sys.stderr)
        self.exit(USAGE_EXIT_CODE, f"{self.prog}: {message}\n")


class _StatusLine:
    """A line on the terminal that says what is being done; nothing when nobody watches."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._live = sys.stderr.isatty()

    def stage(self, text: str) -> None:
        """Show the stage in place of the one before."""
        if self._live:
            sys.stderr.write(f"\r\033[K{self._title}: {text} …")
            sys.stderr.flush()

    def clear(self) -> None:
        """Erase the line."""
        if self._live:
            sys.stderr.write("\r\033[K")
            sys.stderr.flush()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; its exit code is 0, 4 for a user's mistake, or that of the command run by `exec`."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    options = _parser().parse_args(given)
    run: Callable[[argparse.Namespace], int] = options.run
    try:
        return run(options)
    except ProvisionError as error:
        print(error, file=sys.stderr)
        return error.exit_code
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:  # the reader of our output has gone: `list | head -1`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0


def _is_file(argument: str) -> bool:
    """A lab's name or profile has neither a dot nor a slash."""
    return "." in argument or "/" in argument


def plan(options: argparse.Namespace) -> int:
    """Show what `up` would create."""
    from provision import commands

    print(commands.plan(options.file))
    return 0


def reap(options: argparse.Namespace) -> int:
    """Delete expired environments."""
    from provision import commands

    print(commands.reap(options.file, dry_run=options.dry_run))
    return 0


def up(options: argparse.Namespace) -> int:
    """Provision the environment of a file, or bring a lab up."""
    if options.until and (options.until in STAGES) != _is_file(options.environment):
        raise ProvisionError(f"{options.environment} has no such stage", where=f"--until {options.until}")
    if not _is_file(options.environment):
        if options.name is None:
            raise ProvisionError("a lab needs --name", where=f"up {options.environment}")
        return _lab_up(options)
    from provision import commands

    defaults = vars(_parser().parse_args(["up", options.environment]))
    if given := [name for name, value in vars(options).items() if name != "until" and value != defaults[name]]:
        option = f"--{given[0].replace('_', '-')}"
        raise ProvisionError("this option applies to labs only", where=option, remedy="edit the environment file")
    print(commands.up(options.environment, options.until or STAGES[-1]))
    return 0


def _lab_up(options: argparse.Namespace) -> int:
    from lab import state
    from lab.kube.real.assets import find_assets
    from lab.kubeadm.settings import Until
    from lab.launcher import await_stage, launch, let_live
    from lab.stages import Stage
    from provision.lab_options import COCKROACH_VARIABLE, COREDNS_VARIABLE, IMAGES_VARIABLE

    began = time.monotonic()
    if options.cockroach is not None:
        os.environ[COCKROACH_VARIABLE] = options.cockroach
    if options.images is not None:
        os.environ[IMAGES_VARIABLE] = options.images
    topology = _topology(options)
    foreign = ("kube_assets", "coredns", "cockroach") if topology.real_nodes else ("images", "until")
    if option := next((name for name in foreign if getattr(options, name)), None):
        raise ProvisionError(f"--{option.replace('_', '-')} does not apply to {LAB}:{topology.profile}")
    kube_assets = find_assets(options.kube_assets)
    if options.coredns is not None:
        os.environ[COREDNS_VARIABLE] = options.coredns
    folder = state.claim(topology.name)
    with _status_line(topology.name) as line:
        try:
            lab = launch(
                topology, folder, progress=line, kube_assets=kube_assets, until=Until(options.until or Until.WORKLOADS)
            )
        except BaseException:
            state.forget(folder)
            raise
        try:
            await_stage(lab, Stage.READY, progress=line)
        except KeyboardInterrupt:
            state.remove(lab)
            raise
        except BaseException:
            state.end(lab)
            raise
        let_live(lab)
    _print_how_to_use(lab, topology, time.monotonic() - began)
    return 0


def down(options: argparse.Namespace) -> int:
    """Delete the environment of a file, or end a lab and delete its folder."""
    if _is_file(options.name):
        from provision import commands

        print(commands.down(options.name))
        return 0
    from lab import state

    state.remove(state.find_lab(options.name))
    return 0


def addons(options: argparse.Namespace) -> int:
    """Install the add-ons in clusters that exist."""
    from pathlib import Path

    from analysis.core.fleet import ClusterHandle
    from provision.addons.stage import install_addons, selected_addons, with_database_access
    from provision.environment.file import load_environment
    from provision.steps import StepRunner

    environment, folder = load_environment(Path(options.file)), Path(options.state).absolute()
    clusters = [
        ClusterHandle(region.name, str(environment.kubeconfig_of(region)), environment.context_of(region))
        for region in environment.regions
    ]
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise ProvisionError(f"cannot create the directory: {error.strerror}", where=f"--state {folder}") from None
    with _status_line(environment.name) as line:
        install_addons(environment, clusters, folder, StepRunner(folder / "logs", line))
    print(f"{environment.name}: installed {', '.join(selected_addons(environment)) or 'nothing'}")
    database = with_database_access(environment, folder).database
    if database and database.access and database != environment.database:
        print(
            f"To verify the database, set database.access to {database.access.model_dump_json(exclude_defaults=True)}"
        )
    return 0


def heal(options: argparse.Namespace) -> int:
    """Put back what an outage of an environment has left broken, and delete the probe pods of killed runs."""
    from provision.outages.journal import journals_of, run_journals_of

    healed = [line for journal in journals_of(options.name) for line in journal.heal()]
    healed += [line for journal in run_journals_of(options.name) for line in journal.heal_abandoned()]
    print("\n".join(healed) if healed else f"{options.name}: no outage was left behind")
    return 0


def cloud_facts(options: argparse.Namespace) -> int:
    """Write what the cloud answers as a file of cloud facts."""
    from pathlib import Path

    from provision.cloud.file import cloud_file_of
    from provision.environment.file import load_environment

    described = load_environment(Path(options.environment), kubeconfigs=False)
    sys.stdout.write(cloud_file_of(described, {region: Path(file) for region, file in options.answers}))
    return 0


def _region_file(text: str) -> tuple[str, str]:
    region, _, file = text.partition("=")
    if not file:
        raise argparse.ArgumentTypeError(f"{text!r} names no file, write {region}=FILE")
    return region, file


def list_labs(options: argparse.Namespace) -> int:
    """Say which labs there are, and which environments have an outage."""
    from lab import state
    from provision.outages.journal import journals

    labs = state.all_labs()
    if options.json:
        print(json.dumps([_summary(lab) for lab in labs], indent=2))
        return 0
    if labs:
        rows = [
            ("NAME", "STATE", "PROFILE", "SINCE"),
            *((lab.state.name, lab.stage, lab.state.profile, lab.state.created) for lab in labs),
        ]
        widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
        for row in rows:
            print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())
    else:
        print("no labs; bring one up with: python -m provision up lab:aws-calico --name demo")
    for name, journal in journals():
        print(f"\n{name} has an outage: {journal.summary}\n  python -m provision heal {name}")
    return 0


def status(options: argparse.Namespace) -> int:
    """Describe the environment of a file, or a lab: its state, its files, its nodes and pods."""
    if _is_file(options.name):
        from provision import commands

        print(commands.status(options.name, as_json=options.json))
        return 0
    from lab import state

    lab = state.find_lab(options.name)
    description = _description(lab)
    if options.json:
        print(json.dumps(description, indent=2))
        return 0
    for key in ("name", "state", "environment", "kubeconfig", *(["outage"] if description["outage"] else [])):
        print(f"{key:<12} {description[key]}")
    for region, parts in description["regions"].items():
        print(f"\n{region}  {parts['api']}")
        for node in parts["nodes"]:
            role = "  route reflector" if node["reflector"] else ""
            print(f"  {node['alias']:<10} {node['address']:<15} {node['name']}{role}")
        for pod in parts["pods"]:
            print(f"  {pod['namespace']}/{pod['name']}  {pod['address'] or '-'}  on {pod['node']}")
    return 0


def execute(options: argparse.Namespace) -> int:
    """Become the command, run at a place of the lab: streams, signals and exit code are its own."""
    from lab import state
    from lab.entry import Entry, environment

    command = options.command[1:] if options.command[:1] == ["--"] else options.command
    if not command:
        raise ProvisionError(
            "no command given",
            where=f"exec {options.name} {options.place}",
            expected=f"python -m provision exec {options.name} {options.place} -- ip route",
        )
    argv = Entry(state.find_lab(options.name)).command(options.place, command)
    sys.stdout.flush()
    os.execvpe(argv[0], argv, environment())  # noqa: S606


def shell(options: argparse.Namespace) -> int:
    """Open a shell at a place of the lab."""
    from lab import state
    from lab.entry import Entry, environment

    argv = Entry(state.find_lab(options.name)).command(options.place, ["bash", "--norc", "-i"])
    os.execvpe(argv[0], argv, {**environment(), "PS1": f"{options.name} {options.place} # "})  # noqa: S606


def _topology(options: argparse.Namespace) -> LabTopology:
    from lab.launcher import database_engine
    from lab.topology import TOPOLOGIES
    from provision.lab_options import DatabaseTimers, PolicyPeers, Timers

    kind, colon, profile = options.environment.partition(":")
    profile = profile if colon else DEFAULT_LAB_PROFILE
    known = [f"{LAB}:{name}" for name in LAB_PROFILES]
    if kind != LAB or profile not in LAB_PROFILES:
        raise ProvisionError(
            f"no such environment to bring up{did_you_mean(options.environment, known)}",
            where=options.environment,
            expected=f"one of {', '.join(known)}",
        )
    if not _NAME.fullmatch(options.name):
        raise ProvisionError(
            "a lab cannot have that name",
            where=f"--name {options.name}",
            expected="small letters, digits and hyphens, at most 63, like demo or my-lab-2",
        )
    try:
        size = {"nodes": options.nodes} if options.nodes is not None else {}
        return TOPOLOGIES[profile](
            options.name,
            regions=options.regions,
            pods=options.pods,
            timers=Timers(options.timers),
            database=options.database,
            engine=database_engine(profile),
            database_timers=DatabaseTimers(options.database_timers),
            policy_peers=PolicyPeers(options.policy_peers),
            **size,
        )
    except ValueError as error:
        raise ProvisionError(str(error), where=f"up {options.environment}") from None


def _print_how_to_use(lab: Lab, topology: LabTopology, seconds: float) -> None:
    name, region = topology.name, topology.regions[0]
    # The commands are to work as they are printed, whether or not the virtual environment is active.
    active = shutil.which("python") == sys.executable
    python = "python" if active else min(os.path.relpath(sys.executable), sys.executable, key=len)
    print(
        f"{name} is up after {seconds:.1f} s: {len(topology.regions)} regions, {len(topology.nodes)} nodes\n"
        f"\n"
        f"  export KUBECONFIG={lab.folder.admin_kubeconfig}\n"
        f"  kubectl --context {region.name} get pods -A\n"
        f"  {python} -m pytest suites/ --env {lab.folder.environment}\n"
        f"  {python} -m provision exec {name} {region.name}/{region.nodes[-1].alias} -- ip route\n"
        f"  {python} -m provision down {name}"
    )


def _summary(lab: Lab) -> dict[str, str]:
    from provision.outages.journal import LAB_JOURNAL, Journal

    return {
        "name": lab.state.name,
        "state": lab.stage,
        "profile": lab.state.profile,
        "created": lab.state.created,
        "environment": str(lab.folder.environment),
        "kubeconfig": str(lab.folder.admin_kubeconfig),
        "outage": Journal(lab.folder.path / LAB_JOURNAL).summary,
    }


def _description(lab: Lab) -> dict[str, Any]:
    from lab.entry import Entry

    entry, stage = Entry(lab), lab.stage
    regions = {}
    for region in entry.topology.regions if lab.state.api else ():
        pods = _pods(entry, region.name) if stage in ("api", "ready") else ()
        regions[region.name] = {
            "api": lab.state.api[region.name],
            "nodes": [
                {
                    "name": node.name,
                    "alias": node.alias,
                    "address": str(node.address),
                    "reflector": node.is_reflector,
                }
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
    summary = _summary(lab)
    return {key: summary[key] for key in ("name", "state", "environment", "kubeconfig", "outage")} | {
        "regions": regions
    }


def _pods(entry: Entry, region: str) -> tuple[LabPod, ...]:
    """The region's pods; none, and a word on standard error, when its API server does not answer."""
    try:
        return entry.pods(region)
    except ProvisionError as error:
        print(error, file=sys.stderr)
        return ()


@contextmanager
def _status_line(title: str) -> Iterator[_StatusLine]:
    line = _StatusLine(title)
    try:
        yield line
    finally:
        line.clear()


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="python -m provision", description=_DESCRIPTION, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(metavar="COMMAND", required=True, title="commands")

    def command(name: str, run: Callable[[argparse.Namespace], int], help_text: str) -> argparse.ArgumentParser:
        sub = commands.add_parser(name, help=help_text, description=f"{help_text[0].upper()}{help_text[1:]}.")
        sub.set_defaults(run=run)
        return sub

    sub = command("plan", plan, "show the resources that `up FILE` would create, and their estimated cost")
    sub.add_argument("file", metavar="FILE", help="the environment file")

    sub = command("up", up, "provision or resume the environment of a file, or bring a lab up in the background")
    sub.add_argument(
        "environment",
        metavar="FILE|lab:PROFILE",
        help=f"an environment file, or one of {', '.join(f'lab:{p}' for p in LAB_PROFILES)}",
    )
    sub.add_argument("--name", help="the lab's name, which all other commands ask for")
    sub.add_argument("--regions", type=int, default=3, metavar="N", help="number of regions, 2 to 8 (default: 3)")
    sub.add_argument(
        "--nodes",
        type=int,
        metavar="N",
        help="nodes in each region, control plane included (default: the profile's own, 4 in aws-calico, "
        "3 in azure-cilium, 2 in kubeadm)",
    )
    sub.add_argument("--pods", type=int, default=1, metavar="N", help="sample pods on each node (default: 1)")
    sub.add_argument(
        "--timers",
        choices=("fast", "calico"),
        default="fast",
        help="BGP timers (aws-calico only): with fast a lost peer is noticed after 3 s, with calico after 240 s, as "
        "Calico sets it (default: fast)",
    )
    sub.add_argument(
        "--database",
        action="store_true",
        help="run the database (default: its pods are there and run nothing, and checks of the database do not apply)",
    )
    sub.add_argument(
        "--database-timers",
        choices=("fast", "slow"),
        default="fast",
        help="how soon PostgreSQL replaces a lost primary: fast takes about 12 s, slow about 30 s, for machines that "
        "are busy (default: fast)",
    )
    sub.add_argument(
        "--policy-peers",
        choices=("federation", "network-sets"),
        default="federation",
        help="how Calico's policies know pods of the other clusters (aws-calico only): each by its labels, as with "
        "Calico Enterprise, or by a network set of all pod addresses, as with open-source Calico (default: federation)",
    )
    sub.add_argument(
        "--images",
        metavar="DIR",
        help="load the image archives DIR/*.tar on every node (kubeadm only; default: $MESHPROOF_IMAGES)",
    )
    sub.add_argument(
        "--until",
        choices=(*STAGES, "nodes", "kubernetes"),
        help="FILE: the last stage to run (its only option); lab:kubeadm: stop at nodes with sshd, or at kubernetes "
        "without a CNI",
    )
    sub.add_argument(
        "--kube-assets",
        metavar="DIR",
        help="run on the kube-apiserver and etcd in this folder (default: $KUBEBUILDER_ASSETS; without it, the lab's "
        "own API server)",
    )
    sub.add_argument(
        "--coredns",
        metavar="PROGRAM",
        help="run this CoreDNS (default: $MESHPROOF_COREDNS, then coredns on the PATH; without either, PowerDNS "
        "Recursor stands in for it)",
    )
    sub.add_argument(
        "--cockroach",
        metavar="PROGRAM",
        help="run this CockroachDB as the database (default: $COCKROACH, then cockroach on the PATH; without either, "
        "PostgreSQL with Patroni stands in for it)",
    )

    sub = command("down", down, "delete a provisioned environment or a lab")
    sub.add_argument("name", metavar="FILE|NAME", help="the environment file, or the lab's name")

    sub = command("reap", reap, "delete every expired environment in a file's cloud account and regions")
    sub.add_argument("file", metavar="FILE", help="the environment file")
    sub.add_argument("--dry-run", action="store_true", help="only list what would be deleted")

    sub = command("addons", addons, "install the CNI, DNS stub zones, CockroachDB and its policy in existing clusters")
    sub.add_argument("file", metavar="FILE", help="the environment file")
    sub.add_argument("--state", required=True, metavar="DIR", help="where CAs, certificates and logs are kept")

    sub = command(
        "heal", heal, "undo the outages and delete the pods of a killed run, in a lab or in clusters of your own"
    )
    sub.add_argument("name", metavar="NAME", help="the lab's name, or the name in the environment file")

    sub = command(
        "cloud-facts", cloud_facts, "ask AWS or Azure about networks, and write a file for underlay.cloud_facts"
    )
    sub.add_argument("environment", metavar="ENVIRONMENT", help="the environment file")
    sub.add_argument(
        "answers",
        nargs="*",
        type=_region_file,
        metavar="REGION=FILE",
        help="AWS: do not ask, but read what `aws ec2 describe-…` has written: for each region a file with all answers",
    )

    sub = command("list", list_labs, "list your labs, and environments with an outage that was not undone")
    sub.add_argument("--json", action="store_true", help="as JSON, for other programs")

    sub = command("status", status, "show the state, files and nodes of a provisioned environment or a lab")
    sub.add_argument("name", metavar="FILE|NAME", help="the environment file, or the lab's name")
    sub.add_argument("--json", action="store_true", help="as JSON, for other programs")

    sub = command("exec", execute, "run a command on a node, in a pod's network or on a VPC router, as root of the lab")
    sub.usage = "python -m provision exec NAME REGION/NAME -- COMMAND …"
    sub.add_argument("name", metavar="NAME", help="the lab's name")
    sub.add_argument("place", metavar="REGION/NAME", help=_PLACE_HELP)
    sub.add_argument("command", nargs=argparse.REMAINDER, metavar="-- COMMAND …", help="the command and its arguments")

    sub = command("shell", shell, "open a shell on a node, in a pod's network or on a VPC router")
    sub.add_argument("name", metavar="NAME", help="the lab's name")
    sub.add_argument("place", metavar="REGION/NAME", help=_PLACE_HELP)
    return parser


if __name__ == "__main__":
    sys.exit(main())
