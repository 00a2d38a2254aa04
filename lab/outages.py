"""Inject regional outages into the lab through its links, nftables rules and processes.

Recovery steps are shell scripts, so that the injecting process, `meshproof heal` and the dead-man timer inside the lab
can all run them.
"""

import shlex
import subprocess
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import ClassVar

from meshproof.analysis.formation.members import database_of
from meshproof.lab.access import LabAccess, environment, python_module
from meshproof.lab.kubeadm.power import power_off, power_on
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.paths import RUNTIME_DIR, LabFolder
from meshproof.lab.state import Lab, read_lab
from meshproof.lab.topology import ADMIN_ADDRESS, API_SERVER_PORT, INTERNET, LabRegion
from meshproof.model.facts.outage import PodTermination
from meshproof.model.fleet import Fleet, OutageMode
from meshproof.provision.errors import ProvisionError
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.guard import OutagePlanner, OutageSteps
from meshproof.provision.outages.kubernetes import KubernetesOutages, with_verified_pods

TABLE = "inet outage"
"""The nftables table that holds an outage's rules in each affected namespace."""

TIMER = "outage-timer"
"""The process name of the dead-man timer."""

SCRIPT_TIMEOUT = timedelta(seconds=30)

_TIMER_FILE = RUNTIME_DIR / TIMER
_SIGNALS_MODULE = "meshproof.lab.runtime.signals"
_DELETE_TABLE = f"nft delete table {TABLE} 2> /dev/null || ! nft list table {TABLE} 2> /dev/null"
_RAW_PRIORITY = -300


@dataclass(frozen=True)
class LabRollback:
    """A script that reverts part of an outage, and fails if it cannot.

    Attributes:
        folder: the lab's directory.
        netns: the network namespace to run in; "" for the management namespace.
        script: the shell script, run with `sh -eu`.
        description: the message reported on success.
        region: the region that this step helps restore; "" if it is not specific to one.
    """

    kind: ClassVar[str] = "lab"

    folder: str
    netns: str
    script: str
    description: str
    region: str = ""

    def apply(self) -> str:
        """Run the script unless the lab has stopped, and return a description. Raises OutageError."""
        lab = read_lab(LabFolder(Path(self.folder)))
        if lab is None or not lab.state.process.alive:
            return f"{self.description}: skipped, the lab is not running"
        run_script(lab, self.netns, self.script)
        return self.description

    @property
    def timer_command(self) -> str:
        """The rollback as a shell command for the dead-man timer, ignoring failure."""
        return f"{shlex.join(_in_namespace(self.netns, self.script))} || true"


class LabOutages:
    """Plans the outages of a running lab."""

    def __init__(self, lab: Lab, fleet: Fleet) -> None:
        self._lab = lab
        self._topology = LabAccess(lab).topology
        self._fleet = fleet
        self._plan = database_of(fleet.plan)

    @property
    def planners(self) -> dict[OutageMode, OutagePlanner]:
        """The planner for each outage mode."""
        lab_modes: dict[OutageMode, Callable[[Sequence[LabRegion]], OutageSteps]] = {
            OutageMode.POWER: self._power,
            OutageMode.ISOLATION: partial(self._partition, directions=("inbound", "outbound")),
            OutageMode.ONE_WAY: partial(self._partition, directions=("outbound",)),
            OutageMode.HANG: self._hang,
            OutageMode.CONTROL_PLANE: self._control_plane,
        }
        planners = KubernetesOutages(self._fleet).planners
        for mode, plan in lab_modes.items():
            planners[mode] = with_verified_pods(self._fleet, partial(self._with_timer, plan=plan))
        return planners

    def _with_timer(self, request: OutageRequest, *, plan: Callable[[Sequence[LabRegion]], OutageSteps]) -> OutageSteps:
        """Return the outage steps from `plan`, with a dead-man timer that runs their rollbacks after `request.ttl`.

        The timer starts before the injection and is cancelled after all other rollbacks.
        """
        steps = plan([self._topology.region(name) for name in request.regions])
        rollbacks = [rollback for rollback in steps.rollbacks if isinstance(rollback, LabRollback)]
        if not rollbacks:
            return steps
        cancel = (
            f"if read -r pid < {_TIMER_FILE}; then "
            f"if grep -q {TIMER} /proc/$pid/cmdline; then kill -- -$pid; fi; rm -f {_TIMER_FILE}; fi 2> /dev/null"
        )
        timer_script = "\n".join(
            (
                f"sleep {request.ttl.total_seconds():g}",
                f"rm -f {_TIMER_FILE}",
                *(rollback.timer_command for rollback in rollbacks),
            )
        )
        log = self._lab.folder.logs / f"{TIMER}.log"
        start = (
            f"setsid sh -c {shlex.quote(timer_script)} {TIMER} < /dev/null >> {shlex.quote(str(log))} 2>&1 &\n"
            f"echo $! > {_TIMER_FILE}"
        )

        def inject() -> tuple[PodTermination, ...]:
            self._run("", start)
            return steps.inject()

        return OutageSteps((*rollbacks, self._rollback("", cancel, "dead-man timer: cancelled")), inject)

    def _power(self, regions: Sequence[LabRegion]) -> OutageSteps:
        """Return the steps that power off the regions' nodes. Links go down first, so peers get no FIN or RST."""
        machines = [node for region in regions for node in region.nodes]

        def inject() -> tuple[PodTermination, ...]:
            for region in regions:
                self._run(
                    region.router, self._partition_script(region, ("inbound", "outbound")) + _set_links(region, "down")
                )
            for region in regions:
                self._run(region.router, f"{_port_loop(region)} ip link show $port | grep -q 'state DOWN'; done")
            self._run("", power_off(machines))
            return ()

        boot = (
            self._rollback("", power_on(region.nodes), f"{region.name}: powered on", region.name) for region in regions
        )
        links = (
            self._rollback(
                region.router, f"{_set_links(region, 'up')}{_DELETE_TABLE}", f"{region.name}: all links up", region.name
            )
            for region in regions
        )
        return OutageSteps((*boot, *links), inject)

    def _partition(self, regions: Sequence[LabRegion], *, directions: Sequence[str]) -> OutageSteps:
        """Return the steps that drop cross-region traffic at the regions' routers in the given directions."""

        def inject() -> tuple[PodTermination, ...]:
            for region in regions:
                self._run(region.router, self._partition_script(region, directions))
            for region in regions:
                self._verify_partition(region, regions, directions)
            return ()

        return OutageSteps(
            tuple(
                self._rollback(region.router, _DELETE_TABLE, f"{region.name}: partition rules removed", region.name)
                for region in regions
            ),
            inject,
        )

    def _hang(self, regions: Sequence[LabRegion]) -> OutageSteps:
        """Return the steps that suspend the regions' database processes with SIGSTOP, and later resume them."""
        prefixes = [self._pod_netns_prefix(region) for region in regions]

        def signal_command(action: str) -> str:
            return shlex.join(python_module(_SIGNALS_MODULE, action, *prefixes))

        def inject() -> tuple[PodTermination, ...]:
            self._run("", signal_command("STOP"))
            return ()

        names = ", ".join(region.name for region in regions)
        return OutageSteps(
            (self._rollback("", signal_command("CONT"), f"{names}: database processes resumed"),), inject
        )

    def _control_plane(self, regions: Sequence[LabRegion]) -> OutageSteps:
        """Return the steps that block the regions' API servers for nodes, pods and the simulated CNI.

        Their connections are reset. meshproof can still reach the API servers from the host, to observe the outage.
        """
        nodes = [region.nodes[0] for region in regions]
        reject = f"ip saddr != {ADMIN_ADDRESS} tcp dport {API_SERVER_PORT} counter reject with tcp reset"

        def inject() -> tuple[PodTermination, ...]:
            for node in nodes:
                self._run(node.netns, _load_script(f"chain api {{ {_hook('input')} {reject}; }}"))
            for node in nodes:
                connect = f"timeout 2 bash -c ': < /dev/tcp/{node.address}/{API_SERVER_PORT}' 2> /dev/null"
                self._run(node.netns, f"! {connect} && {_counter_check('api')}")
            return ()

        rollbacks = (
            self._rollback(node.netns, _DELETE_TABLE, f"{node.region}: API server unblocked") for node in nodes
        )
        return OutageSteps(tuple(rollbacks), inject)

    def _partition_script(self, region: LabRegion, directions: Sequence[str]) -> str:
        """Return a script that drops cross-region traffic over both the peerings and the internet."""
        others = [other for other in self._topology.regions if other is not region]
        peerings = _nft_set(f'"{other.name}"' for other in self._topology.neighbours(region.name))
        public = _nft_set(other.public_cidr for other in others)
        chains = {
            "inbound": f"{_hook('prerouting')} iifname {peerings} counter drop; "
            f'iifname "{INTERNET}" ip saddr {public} counter drop;',
            "outbound": f"{_hook('postrouting')} oifname {peerings} counter drop; "
            f'oifname "{INTERNET}" ip daddr {public} counter drop;',
        }
        return _load_script(*(f"chain {direction} {{ {chains[direction]} }}" for direction in directions))

    def _verify_partition(self, region: LabRegion, lost: Sequence[LabRegion], directions: Sequence[str]) -> None:
        """Verify that the outage's rules drop a cross-region ping, while a ping within the region succeeds."""
        first = region.nodes[0].address
        # Prefer a surviving region: an isolated one would drop the ping at its own router.
        other = min((other for other in self._topology.regions if other is not region), key=lost.__contains__)
        self._run(other.nodes[0].netns, f"! ping -q -c 1 -W 1 {first} > /dev/null")
        self._run(region.nodes[-1].netns, f"ping -q -c 1 -W 2 {first} > /dev/null")
        self._run(region.router, _counter_check(directions[0]))

    def _pod_netns_prefix(self, region: LabRegion) -> str:
        """Return the prefix of the network namespace names of the region's database and etcd pods."""
        return f"{region.name}.{self._plan.namespace(region.name)}."

    def _rollback(self, namespace: str, script: str, description: str, region: str = "") -> LabRollback:
        return LabRollback(str(self._lab.folder.path), namespace, script, description, region)

    def _run(self, namespace: str, script: str) -> None:
        run_script(self._lab, namespace, script)


def run_script(lab: Lab, namespace: str, script: str) -> None:
    """Run a shell script in one of the lab's network namespaces; "" is the management namespace.

    Raises:
        OutageError: the script failed or timed out, or the lab is not running.
    """
    where = f"{lab.state.name}: {namespace or 'management'}"
    try:
        access = LabAccess(lab)
        argv = access.management_command(_in_namespace(namespace, script))
        result = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=environment(),
            timeout=SCRIPT_TIMEOUT.total_seconds() * access.topology.slowdown,
        )
    except ProvisionError as error:
        raise OutageError(error.what, where=where, observed=error.observed, remedy=error.remedy) from None
    except subprocess.TimeoutExpired:
        raise OutageError("outage command timed out", where=where, observed=script) from None
    if result.returncode:
        output = (result.stderr or result.stdout).strip()[-800:]
        raise OutageError(
            "outage command failed or had no effect",
            where=where,
            observed=f"{script.strip()}\n{output or f'exit code {result.returncode}'}",
        )


def _in_namespace(namespace: str, script: str) -> list[str]:
    argv = ["sh", "-euc", script]
    return netns.command(namespace, argv) if namespace else argv


def _load_script(*chains: str) -> str:
    """Return a shell script that replaces the outage's nftables table with one that has these chains."""
    lines = (f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{", *chains, "}")
    return "\n".join(("nft -f - << 'END'", *lines, "END", ""))


def _hook(name: str) -> str:
    return f"type filter hook {name} priority {_RAW_PRIORITY};"


def _counter_check(chain: str) -> str:
    """Return a command that succeeds if a rule in the chain has matched a packet."""
    return f"nft list chain {TABLE} {chain} | grep -q 'packets [1-9]'"


def _port_loop(region: LabRegion) -> str:
    """Return "for port in ...; do": the start of a shell loop over the router's bridge ports to the region's nodes."""
    return f"for port in {' '.join(node.alias for node in region.nodes)}; do"


def _set_links(region: LabRegion, state: str) -> str:
    return f"{_port_loop(region)} ip link set $port {state}; done\n"


def _nft_set(elements: Iterable[object]) -> str:
    return "{ " + ", ".join(map(str, elements)) + " }"
