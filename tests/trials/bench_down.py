"""Time runs with a user's access on a lab: healthy, and with something down."""

import json
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

from meshproof.lab.admin import FaultError, LabAdmin, RunningLabAdmin, node_location, wait_for
from meshproof.lab.topology import LabNode
from meshproof.model.layer import Layer
from tests.trials.bench_commands import BenchError, run_command
from tests.trials.default_access import DefaultAccess, default_access
from tests.trials.faults.model import Fault, PlantedFault
from tests.trials.faults.steps.node import DeviceDown, drop_on_node, hang_process, node_is_not_ready
from tests.trials.faults.steps.region import PowerOff
from tests.trials.prove import await_database

SETTLE_TIMEOUT = timedelta(minutes=5)
"""How long a fault may take to have its effect, and the lab to recover, which may include the boot of a region."""

KUBELET_PORT = 10250

_WITH_TIMES = '{ echo; "$@" 2>&1; } | while IFS= read -r line; do echo "$(date +%s.%N) $line"; done'


def measure_down(lab: str, runs: int) -> Iterator[dict[str, float]]:
    """Time `runs` runs on the healthy lab, during each failure of a worker node, and with a region powered off.

    Yield the seconds by metric name for each run. A closed kubelet port or a hung kubelet lasts for all its runs,
    whereas the worker is unplugged anew just before each run.

    Raises:
        BenchError: a run had another exit code than expected, or the lab could not be changed.
    """
    admin = RunningLabAdmin(lab)
    region = admin.topology.regions[0]
    node = region.nodes[-1]
    cause = re.compile(rf"^(\S+) .*{node.name}.* not Ready", re.M)
    down = partial(Fault, layer=Layer.AVAILABILITY, requirement="NET-ADDR-013")
    steps = _PreventEvictions(node), hang_process(node, "kubelet")
    try:
        with (
            tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch,
            default_access(admin, Path(scratch)) as access,
        ):

            def run(exit_code: int) -> tuple[float, float]:
                return _run(access, Path(tempfile.mkdtemp(dir=scratch)), exit_code=exit_code, cause=cause)

            for _ in range(runs):
                yield {"down_healthy_s": run(0)[0]}
            closed_port = drop_on_node(node, f"tcp dport {KUBELET_PORT}", "input")
            with _planted(down("closed-port", "a kubelet's port is dropped", steps=(closed_port,)), admin):
                for _ in range(runs):
                    yield {"down_port_s": run(11)[0]}
            for _ in range(runs):
                no_link = DeviceDown(node_location(node), "eth0")
                with _planted(down("unplugged", "a worker is unplugged", steps=(no_link,)), admin):
                    seconds = run(1)[0]
                yield {"down_unplugged_s": seconds}
            with _planted(down("hung-kubelet", "a kubelet hangs", steps=steps, confirm=node_is_not_ready(node)), admin):
                for _ in range(runs):
                    _reset_transition_time(admin, node)
                    seconds, first = run(1)
                    yield {"down_kubelet_s": seconds, "down_kubelet_first_s": first}
            with _planted(down("lost-region", "a region is powered off", steps=(PowerOff(region),)), admin):
                for _ in range(runs):
                    yield {"down_region_s": run(1)[0]}
    except (FaultError, ValueError) as error:
        raise BenchError(str(error)) from error


@dataclass(frozen=True)
class _PreventEvictions:
    """A fault step that keeps pods on a node that is not Ready, by removing their `tolerationSeconds`.

    They would otherwise be evicted after five minutes, and later samples would find them elsewhere.
    """

    node: LabNode

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        pods = admin.get(self.node.region, f"/api/v1/pods?fieldSelector=spec.nodeName={self.node.name}") or {}
        saved = {}
        for pod in pods["items"]:
            path = "/api/v1/namespaces/{namespace}/pods/{name}".format_map(pod["metadata"])
            tolerations = pod["spec"].get("tolerations", [])
            unlimited = [
                {key: toleration[key] for key in toleration.keys() - {"tolerationSeconds"}}
                for toleration in tolerations
            ]
            if unlimited != tolerations:
                admin.patch(self.node.region, path, {"spec": {"tolerations": unlimited}})
                saved[path] = tolerations
        return saved

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        for path, tolerations in saved.items():
            admin.patch(self.node.region, path, {"spec": {"tolerations": tolerations}})


def _reset_transition_time(admin: RunningLabAdmin, node: LabNode) -> None:
    """Make the node look as if it had just stopped being Ready, so that every sample starts from the same state."""
    path = f"/api/v1/nodes/{node.name}/status"
    now = {"lastTransitionTime": datetime.now(UTC).strftime("%FT%TZ")}
    conditions = (admin.get(node.region, path) or {})["status"]["conditions"]
    admin.patch(node.region, path, {"status": {"conditions": [condition | now for condition in conditions]}})


@contextmanager
def _planted(fault: Fault, admin: RunningLabAdmin) -> Iterator[None]:
    planted = PlantedFault(fault, admin)
    try:
        planted.apply()
        wait_for(partial(fault.confirm, admin), SETTLE_TIMEOUT, f"{fault.name} to take effect")
        yield
    finally:
        planted.heal()
    admin.wait_healthy(SETTLE_TIMEOUT)
    await_database(admin)


def _run(access: DefaultAccess, reports: Path, *, exit_code: int, cause: re.Pattern[str]) -> tuple[float, float]:
    """Time `meshproof run`; return (total seconds, seconds until its output first matched `cause`).

    Without a match, both are the total. Raises BenchError unless the run's exit code is `exit_code`.
    """
    command = (sys.executable, "-m", "meshproof", "run", str(access.environment), "--reports", str(reports))
    timing = run_command("sh", "-c", _WITH_TIMES, "sh", "env", f"KUBECONFIG={access.kubeconfig}", *command)
    report = reports / "latest/compliance.json"
    if not report.exists() or json.loads(report.read_text())["run"]["exit"] != exit_code:
        raise BenchError(f"a run did not exit with {exit_code}:\n{timing.output[-4000:]}")
    start, first = float(timing.output.split()[0]), cause.search(timing.output)
    return timing.wall_s, float(first[1]) - start if first else timing.wall_s
