"""Compare the configuration of two runs. An object that a run could not read is never reported as deleted."""

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from meshproof.analysis.drift.differences import Difference, describe, find_differences
from meshproof.analysis.drift.kinds import DEPLOYMENT, NODE_ANNOTATIONS, TUNING, Selection, kind_of
from meshproof.analysis.drift.managers import latest, marks_as_controlled, owned_fields, owners_of
from meshproof.analysis.drift.model import UNKNOWN, Action, Edit
from meshproof.model.facts.objects import Manager, ObjectKey, Objects, Purpose, StoredObject
from meshproof.model.formatting import format_list, grouped

RECENT = timedelta(days=7)
"""How old an edit may be for a run without a baseline to list it."""

_CREATION = timedelta(seconds=5)
"""What is written this soon after the creation of an object belongs to that."""

_WORD = re.compile(r"[\w./-]+")


@dataclass(frozen=True)
class ObjectChange:
    """What happened to one object.

    Attributes:
        stored: the object as it is, or as it was if it is gone.
        manager: the client that made the change, if that is known.
        is_manager_certain: it owns a changed field. Otherwise it is merely the last to have edited the object.
        is_recreated: it was deleted, and created again under its name.
    """

    action: Action
    stored: StoredObject
    differences: tuple[Difference, ...] = ()
    manager: Manager | None = None
    is_manager_certain: bool = True
    is_recreated: bool = False

    @property
    def is_derived(self) -> bool:
        """Whether it may only repeat an edit of the object from which an operator writes this one."""
        operators = {manager.name for manager in self.stored.managers if marks_as_controlled(manager)}
        is_direct = self.manager and self.is_manager_certain and operators and self.manager.name not in operators
        return bool(self.stored.controller) and not is_direct

    @property
    def edit(self) -> Edit:
        """The change as reports show it, without its undo."""
        key, manager = self.stored.key, self.manager
        fields = (field for difference in sorted(self.differences, key=is_minor) for field in describe(difference))
        return Edit(
            region=key.region,
            kind=key.kind,
            name=key.qualified_name,
            purpose=self.stored.purpose,
            action=self.action,
            fields=tuple(replace(field, before=UNKNOWN) if self.action is Action.EDITED else field for field in fields),
            manager=manager.name if manager else "",
            time=manager.time if manager else None,
            is_manager_certain=self.is_manager_certain,
            owner=self.stored.controller or self.stored.deployer,
        )


def is_minor(difference: Difference) -> bool:
    """Return whether a difference is in the object's own metadata, or in a field that only tunes it."""
    return difference.path[0] == "metadata" or any(TUNING.search(str(key)) for key in difference.path)


def compare_objects(before: Objects, after: Objects) -> list[ObjectChange]:
    """Return the changes of configuration. Of what the earlier run has not read, `managedFields` shows them."""
    old, new = ({stored.key: stored for stored in run.objects} for run in (before, after))
    replaced, words = _replaced_clusters(before, after), _selector_words((*before.objects, *after.objects))
    changes = []
    for key in new | old:
        if key.region in replaced:
            continue
        if key in old and key in new:
            changes.append(_changed(old[key], new[key], words))
        elif _selection(key) is Selection.LABELS:
            continue
        elif key in new:
            changes.append(_appeared(new[key], before.read_at, has_baseline=before.has_looked_for(key)))
        elif after.has_looked_for(key):
            changes.append(_vanished(old[key], after))
    return list(filter(None, changes))


def not_compared(before: Objects, after: Objects) -> Iterator[str]:
    """Yield a note on each part of the configuration that `compare_objects` leaves out."""
    if replaced := _replaced_clusters(before, after):
        yield f"the objects of {format_list(replaced)}: the baseline is of another cluster"
    for run, other, name in ((before, after, "the baseline"), (after, before, "this run")):
        if kinds := sorted({stored.key.kind for stored in other.objects}.difference(run.kinds)):
            yield f"{format_list(kinds)}: not stored by {name}"
    unread = {unread.key: unread.reason for unread in (*before.unread, *after.unread)}
    places = grouped(((key._replace(region=""), reason), key.region) for key, reason in unread.items())
    for (key, reason), regions in places.items():
        where = f" in {format_list(regions)}" if any(regions) else ""
        yield f"{str(key) or 'the objects'}{where}: {reason}"


def recent_changes(run: Objects) -> list[ObjectChange]:
    """Return the objects that were edited or created within `RECENT`, by their managers. The latest comes first."""
    objects = (stored for stored in run.objects if _selection(stored.key) is not Selection.LABELS)
    changes = filter(None, (_appeared(stored, run.read_at - RECENT, has_baseline=False) for stored in objects))
    return sorted(changes, key=lambda change: (change.action is Action.EDITED, change.edit.time), reverse=True)


def _replaced_clusters(before: Objects, after: Objects) -> list[str]:
    return [region for region, uid in after.clusters.items() if before.clusters.get(region, uid) != uid]


def _selection(key: ObjectKey) -> Selection:
    kind = kind_of(key)
    return kind.selection if kind else Selection.ALL


def _selector_words(objects: Iterable[StoredObject]) -> set[str]:
    """Return the words of the objects that can select nodes and namespaces. The keys of such labels are among them."""
    selecting = (stored for stored in objects if stored.purpose is Purpose.POLICY or stored.key.group)
    specs = json.dumps([(stored.content.get("spec"), stored.content.get("specs")) for stored in selecting])
    words = set(_WORD.findall(specs))
    return words | {word.partition("namespace.labels.")[2] for word in words}  # Cilium's prefix


def _changed(before: StoredObject, after: StoredObject, words: set[str]) -> ObjectChange | None:
    found = find_differences(before.content, after.content, (), (set(before.pod_addresses), set(after.pod_addresses)))
    differences = [difference for difference in found if not _is_autoscaling(difference, after)]
    if _selection(after.key) is Selection.LABELS:
        differences = [difference for difference in differences if _is_selected_by(difference, words)]
    if not differences:
        return None
    change = ObjectChange(Action.CHANGED, after, tuple(differences), is_recreated=before.created != after.created)
    active = [manager for manager in after.managers if _is_later(manager, before)]
    for difference in sorted(differences, key=is_minor):
        # The position of an entry that a list has lost now belongs to another.
        is_lost = difference.after is None and isinstance(difference.path[-1], int)
        owners = owners_of(after, difference.path[:-1] if is_lost else difference.path)
        if manager := latest(owner for owner in owners if owner in active):
            return replace(change, manager=manager)
    return replace(change, manager=_last_editor(after, active), is_manager_certain=False)


def _is_later(manager: Manager, before: StoredObject) -> bool:
    """Return whether a manager may have written since `before`. One that has only lost a field to another has not."""
    return manager.time is None or (manager.name, manager.time) not in ((old.name, old.time) for old in before.managers)


def _last_editor(stored: StoredObject, managers: Iterable[Manager]) -> Manager | None:
    """Return the last of the managers to have set a stored field. A rollout restart sets none."""
    return latest(manager for manager in managers if manager.time and any(_set_by(manager, stored)))


def _set_by(manager: Manager, stored: StoredObject) -> Iterator[Difference]:
    return (Difference(path, None, value) for path, value in owned_fields(manager, stored) if value != {})


def _is_selected_by(difference: Difference, words: set[str]) -> bool:
    """Return whether a node's or a namespace's label is one that an object selects by, or configures a CNI."""
    keys = difference.path[2:] or {*(difference.before or ()), *(difference.after or ())}
    return any(key in words or key in NODE_ANNOTATIONS or "cilium.io/" in str(key) for key in keys)


def _is_autoscaling(difference: Difference, after: StoredObject) -> bool:
    if difference.path != ("spec", "replicas") or after.key.kind != DEPLOYMENT.name or not difference.after:
        return False
    owners = (owner for owner in owners_of(after, difference.path) if not owner.name.startswith("kubectl"))
    return any(owner.subresource == "scale" or after.controller for owner in owners)


def _appeared(stored: StoredObject, since: datetime, *, has_baseline: bool = True) -> ObjectChange | None:
    """Return the change of an object that has no earlier copy; None if it has merely come into scope."""
    manager = _last_editor(stored, stored.managers)
    is_new = stored.created is None or stored.created >= since.replace(microsecond=0)
    if has_baseline and (is_new or _selection(stored.key) is Selection.ALL):
        return ObjectChange(Action.CREATED, stored, _content(stored), manager)
    if manager is None or manager.time is None or manager.time < since.replace(microsecond=0):
        return None
    if stored.created and manager.time - stored.created <= _CREATION:
        return ObjectChange(Action.CREATED, stored, manager=manager) if is_new else None
    return ObjectChange(Action.EDITED, stored, tuple(_set_by(manager, stored)), manager)


def _vanished(stored: StoredObject, after: Objects) -> ObjectChange:
    is_deleted = stored.key in after.absent or _selection(stored.key) is Selection.ALL
    differences = tuple(Difference(entry.path, entry.after, None) for entry in _content(stored))
    return ObjectChange(Action.DELETED if is_deleted else Action.UNSEEN, stored, differences)


def _content(stored: StoredObject) -> tuple[Difference, ...]:
    return tuple(Difference((key,), None, value) for key, value in stored.content.items() if key != "metadata")
