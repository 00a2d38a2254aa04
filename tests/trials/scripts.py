"""Paste a report's scripts into a lab, and measure which objects they change and which connections they break."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from datetime import timedelta
from typing import Any

from meshproof.kube.objects import KubeObject
from meshproof.lab.admin import FaultError, RunningLabAdmin
from meshproof.polling import poll
from tests.trials.faults.edits import EDITABLE
from tests.trials.faults.reference import Reference
from tests.trials.faults.survey import mesh_objects
from tests.trials.properties import ScriptTrial
from tests.trials.remedies import RunPrinted, has_lab_script

EFFECT_TIME = timedelta(seconds=8)
"""How long the agents get to apply a change. Until then, a connection that the change breaks can still work."""

RECOVERY_TIME = timedelta(seconds=45)
"""How long a script may interrupt a connection, as by restarting a BGP session."""

_RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"

type _Objects = dict[tuple[str, str], KubeObject]
"""Objects by region and API path."""


def try_scripts(admin: RunningLabAdmin, reference: Reference, causes: Sequence[Mapping[str, Any]]) -> list[ScriptTrial]:
    """Run the script of each cause in compliance.json, and undo it before the next. Raises FaultError."""
    return [_try_script(admin, reference, cause) for cause in causes if has_lab_script(cause)]


def _try_script(admin: RunningLabAdmin, reference: Reference, cause: Mapping[str, Any]) -> ScriptTrial:
    objects, worked, script, error = _read(admin), reference.connections(), RunPrinted(cause["apply"]), ""
    with ExitStack() as undo:
        undo.callback(_restore, admin, objects)
        try:
            script.apply(admin)
            undo.callback(script.heal, admin, None)
        except FaultError as failure:
            error = " ".join(str(failure).split())
        changed = _changed(objects, _read(admin))
        poll(reference.connections, until=lambda works: not works >= worked, within=EFFECT_TIME)
        works = poll(reference.connections, until=lambda works: works >= worked, within=RECOVERY_TIME)
    return ScriptTrial(cause["fix"], error, changed, (len(worked), len(works)), sorted(worked - works))


def _read(admin: RunningLabAdmin) -> _Objects:
    regions = (region.name for region in admin.plan.regions)
    return {(region, path): item for region in regions for path, item in mesh_objects(admin, region).items()}


def _changed(before: _Objects, after: _Objects) -> list[tuple[str, str]]:
    return sorted(key for key in before | after if _content(before.get(key, {})) != _content(after.get(key, {})))


def _content(value: Any) -> Any:
    """Return what an object configures. A restart of a workload's pods is no change."""
    return [_without_restart(value.get(part)) for part in EDITABLE]


def _without_restart(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    parts = {key: _without_restart(part) for key, part in value.items() if key != _RESTARTED_AT}
    return {key: part for key, part in parts.items() if key != "annotations" or part}


def _restore(admin: RunningLabAdmin, objects: _Objects) -> None:
    for region, path in _changed(objects, _read(admin)):
        if saved := objects.get((region, path)):
            # An item of a list of built-in objects has no kind.
            admin.replace(region, path, (admin.get(region, path) or {}) | saved)
