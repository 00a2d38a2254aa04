"""The commands that restore the earlier state of a changed object. They fail if it has changed again since the run."""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from meshproof.analysis.drift.differences import Difference
from meshproof.analysis.drift.kinds import CONFIG_MAP, DAEMON_SET, DEPLOYMENT, NODE, WORKLOADS, Kind, kind_of
from meshproof.analysis.drift.model import Action
from meshproof.analysis.drift.objects import ObjectChange
from meshproof.analysis.kubectl import create_object
from meshproof.model.advice import Command, Kubectl, Precondition
from meshproof.model.facts.objects import Purpose, StoredObject
from meshproof.model.formatting import format_list

_MAX_ARGUMENT = 100_000
"""The characters above which a patch is passed as input. Linux limits an argument to 128 KiB."""

_ELSEWHERE = {
    Purpose.MESHPROOF: "Restore it in your repository.",
    Purpose.CLOUD: "Restore the earlier value with the tool that manages your cloud network.",
    Purpose.DATABASE: "Restore the earlier value with SQL. That can move replicas between regions.",
}


@dataclass(frozen=True)
class Undo:
    """The way back from a change.

    Attributes:
        note: what to know before running the commands or, if there are none, what to do instead.
    """

    commands: tuple[Command, ...] = ()
    note: str = ""


def undo_of(change: ObjectChange, objects: Iterable[StoredObject]) -> Undo:
    """Return the way back from a change. `objects` are all that the run has stored."""
    stored = change.stored
    if (kind := kind_of(stored.key)) is None:
        return Undo(note=_ELSEWHERE[stored.purpose])
    if change.action in (Action.EDITED, Action.UNSEEN):
        return Undo(note="There is no command, since only one of the two runs has stored this object.")
    if change.is_derived:
        return Undo(note=f"An operator writes it from {stored.controller}: undo the change there.")
    readers = _readers(stored, objects) if kind is CONFIG_MAP and change.action is Action.CHANGED else []
    commands = [*_restore(change, kind), *(_rollout(reader, "restart") for reader in readers)]
    restarted = readers or (
        [stored] if any(entry.path[:2] == ("spec", "template") for entry in change.differences) else []
    )
    notes = [f"It restarts the pods of {format_list(item.key.name for item in restarted)}."] if restarted else []
    if restarted and stored.content.get("spec", {}).get("podManagementPolicy") == "OrderedReady":
        notes.append("Delete a pod that is not Ready yourself: this StatefulSet waits for it, and does not replace it.")
    if change.is_recreated:
        notes.append("It was deleted and created again, so a field that is immutable needs the same.")
    if stored.deployer:
        notes.append(f"It belongs to {stored.deployer}: undo the change there too, or it will return.")
    if kind in WORKLOADS and change.action is not Action.CREATED:
        readers = [stored]
    commands += (_rollout(reader, "status", "--timeout=10m") for reader in readers)
    return Undo(tuple(commands), " ".join(" ".join(notes).split()))  # an annotation can have line breaks


def _restore(change: ObjectChange, kind: Kind) -> Iterator[Command]:
    stored = change.stored
    region, namespace, name = stored.key.region, stored.key.namespace, _name(stored)
    if change.action is Action.DELETED:
        metadata = {"name": stored.served_name} | ({"namespace": namespace} if namespace else {})
        manifest = {"apiVersion": stored.api_version, "kind": kind.name} | stored.content
        yield create_object(region, manifest | {"metadata": metadata | stored.content["metadata"]})
        return
    guards: dict[str, Any] = {"uid": stored.uid}
    if stored.revision and kind is not NODE:  # every report of its kubelet changes a node
        guards |= [stored.revision]
    if change.action is Action.CREATED:
        template = " ".join(f"{{.metadata.{field}}}" for field in guards)
        read = Kubectl(region, ("get", name, "-o", f"jsonpath={template}"), namespace)
        yield Precondition(read, " ".join(map(str, guards.values())))
        yield Kubectl(region, ("delete", name), namespace)
        return
    operations = [{"op": "test", "path": f"/metadata/{field}", "value": value} for field, value in guards.items()]
    operations += (operation for difference in reversed(change.differences) for operation in _revert(difference))
    if len(patch := json.dumps(operations)) > _MAX_ARGUMENT:
        yield Kubectl(region, ("patch", name, "--type=json", "--patch-file=/dev/stdin"), namespace, stdin=f"{patch}\n")
    else:
        yield Kubectl(region, ("patch", name, "--type=json", "-p", patch), namespace)


def _revert(difference: Difference) -> Iterator[dict[str, Any]]:
    """Yield the operations of a JSON patch (RFC 6902) that revert a difference."""
    path = "".join(f"/{str(key).replace('~', '~0').replace('/', '~1')}" for key in difference.path)
    if difference.path[0] == "metadata" and difference.after is not None:  # a label does not count as a generation
        yield {"op": "test", "path": path, "value": difference.after}
    if difference.before is None:
        yield {"op": "remove", "path": path}
    else:
        yield {"op": "add" if difference.after is None else "replace", "path": path, "value": difference.before}


def _readers(config_map: StoredObject, objects: Iterable[StoredObject]) -> list[StoredObject]:
    """Return the workloads that use a ConfigMap, and may read it only when they start. The database is left running."""
    key = config_map.key
    return [
        stored
        for stored in objects
        if (stored.key.region, stored.key.namespace) == (key.region, key.namespace)
        and kind_of(stored.key) in (DAEMON_SET, DEPLOYMENT)
        and key.name in _config_maps(stored.content)
    ]


def _config_maps(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for key, part in value.items():
            yield from (
                [part.get("name", "")] if key.startswith("configMap") and isinstance(part, dict) else _config_maps(part)
            )
    elif isinstance(value, list):
        for entry in value:
            yield from _config_maps(entry)


def _rollout(workload: StoredObject, verb: str, *options: str) -> Kubectl:
    return Kubectl(workload.key.region, ("rollout", verb, _name(workload), *options), workload.key.namespace)


def _name(stored: StoredObject) -> str:
    """Return RESOURCE.GROUP/NAME, in the group that served the object."""
    kind, group = kind_of(stored.key), stored.api_version.rpartition("/")[0]
    resource = kind.resource if kind else stored.key.kind
    return f"{resource}.{group}".removesuffix(".") + f"/{stored.served_name}"
