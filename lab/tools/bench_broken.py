"""Time runs with a user's access on a Calico lab: healthy, and with faults that leave paths dead."""

import json
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from meshproof.lab.faults import catalogue
from meshproof.lab.faults.control import LabControl, wait_for
from meshproof.lab.faults.model import Fault, FaultError, PlantedFault
from meshproof.lab.faults.steps.node import ip_add, node_location
from meshproof.lab.tools.bench_checkout import BenchError, Checkout
from meshproof.lab.tools.default_access import DefaultAccess, default_access
from meshproof.lab.tools.prove import CONFIRM_TIMEOUT, HEAL_TIMEOUT, await_database
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer

_WITH_TIMES = '{ echo; "$@" 2>&1; } | while IFS= read -r line; do echo "$(date +%s.%N) $line"; done'
_FIRST_VIOLATION = re.compile(r"^(\S+) (\S+ first violation: |Root cause)", re.M)


def measure(checkout: Checkout, lab: str) -> dict[str, float]:
    """Return the seconds of each run, their ratios to the healthy one, and when a violation was first printed.

    Raises:
        BenchError: the healthy run failed, a run with a fault did not, or the lab could not be changed.
    """
    control = LabControl(lab)
    try:
        with (
            tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch,
            default_access(control, Path(scratch), python=checkout.python, root=checkout.root) as access,
        ):
            healthy, _ = _run(checkout, access, Path(scratch, "healthy"), exit_code=0)
            sample = {"default_s": healthy}
            for name, fault in _faults(control.topology).items():
                with _planted(fault, control):
                    seconds, first = _run(checkout, access, Path(scratch, name), exit_code=1)
                sample |= {f"{name}_s": seconds, f"{name}_growth": seconds / healthy, f"{name}_first_s": first}
            return sample
    except (FaultError, ValueError) as error:
        raise BenchError(str(error)) from error


def _faults(lab: LabTopology) -> dict[str, Fault]:
    known = {fault.name: fault for fault in catalogue(lab)}
    if "route-withheld-from-one-node" not in known:
        raise BenchError("this benchmark needs the profile aws-calico")
    # Both halves of the block, because a new probe pod can get an address in either.
    halves = list(lab.regions[-1].nodes[-1].block.subnets())
    reflector, other = node_location(lab.regions[0].nodes[0]), node_location(lab.regions[1].nodes[-1])
    spread = Fault(
        name="unreachable-routes-spread",
        summary="a reflector has more specific, unreachable routes for a remote block, and BGP spreads them",
        layer=Layer.FIB,
        requirement="NET-POD-002",
        steps=tuple(ip_add(reflector, "route", f"unreachable {half}") for half in halves),
        confirm=lambda control: all(str(half) in control.run(other, ["ip", "route"]).out for half in halves),
    )
    return {"withheld": known["route-withheld-from-one-node"], "spread": spread}


@contextmanager
def _planted(fault: Fault, control: LabControl) -> Iterator[None]:
    planted = PlantedFault(fault, control)
    try:
        planted.apply()
        wait_for(partial(fault.confirm, control), CONFIRM_TIMEOUT, f"{fault.name} to take effect")
        yield
    finally:
        planted.heal()
    control.wait_healthy(HEAL_TIMEOUT)
    await_database(control)


def _run(checkout: Checkout, access: DefaultAccess, reports: Path, *, exit_code: int) -> tuple[float, float]:
    """Return the seconds until the end of the README's command, and until it printed a violation with its place."""
    command = (checkout.python, "-m", "meshproof", "run", str(access.environment), "--reports", str(reports))
    timing = checkout.run("sh", "-c", _WITH_TIMES, "sh", "env", f"KUBECONFIG={access.kubeconfig}", *command)
    report = reports / "latest/compliance.json"
    if not report.exists() or json.loads(report.read_text())["run"]["exit"] != exit_code:
        raise BenchError(f"a run in {checkout.root} did not exit with {exit_code}:\n{timing.output[-4000:]}")
    start, first = float(timing.output.split()[0]), _FIRST_VIOLATION.search(timing.output)
    return timing.wall_s, float(first[1]) - start if first else timing.wall_s
