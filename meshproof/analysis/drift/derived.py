"""Add the configuration that other facts hold to the stored objects: the cloud's network, and the database's own."""

import json
from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Any

from meshproof.model.facts import CloudNetworks, Database, FactFamily
from meshproof.model.facts.database import COCKROACHDB, TEMPORARY_PREFIX
from meshproof.model.facts.objects import ObjectKey, Objects, Purpose, StoredObject, Unread

ENVIRONMENT_FILE = ObjectKey("", "", "the environment file", "", "")
PROGRAM = ObjectKey("", "", "meshproof", "", "")

_CLOUD = {"route_tables": "route table", "peerings": "peering", "security_groups": "security group"}
_DATABASE = {"zones": "zone configuration", "goals": "SQL database", "maximum_offset": "cluster setting"}
"""The kind of object in each part of the facts."""


def with_derived(objects: Objects, networks: CloudNetworks | None, database: Database | None) -> Objects:
    """Return the objects together with those of the facts, which a run need not have."""
    for facts, parts, read in ((networks, _CLOUD, _of_cloud), (database, _DATABASE, _of_database)):
        if facts:
            found = tuple(read(facts))
            # A database has some of each kind, unless the run could not ask for them.
            kinds = parts.values() if facts is networks else {stored.key.kind for stored in found}
            objects = replace(
                objects,
                objects=(*objects.objects, *found),
                kinds=(*objects.kinds, *sorted(kinds)),
                unread=(*objects.unread, *_unread(facts, parts)),
            )
    return objects


def _unread(facts: FactFamily, parts: dict[str, str]) -> Iterator[Unread]:
    for part, kind in parts.items():
        for gap in facts.gaps_in(part):
            region = gap.region if isinstance(facts, CloudNetworks) else ""
            yield Unread(ObjectKey(region, "", kind, "", ""), "it could not be read")


def _of_cloud(networks: Any) -> Iterator[StoredObject]:
    for part, kind in _CLOUD.items():
        for item in getattr(networks, part):
            # A cloud lists routes and rules in no particular order.
            content = {
                name: sorted(value, key=json.dumps) if isinstance(value, list) else value
                for name, value in item.dump().items()
            }
            yield StoredObject(ObjectKey(item.region, "", kind, "", item.name), Purpose.CLOUD, content)


def _of_database(database: Any) -> Iterator[StoredObject]:
    contents: dict[tuple[str, str], dict[str, Any]] = {}
    for zone in database.zones:
        contents["zones", zone.target] = {"statement": zone.statement}
    for goal in database.goals if database.engine == COCKROACHDB else ():  # PostgreSQL's follow from its last failover
        contents["goals", goal.database] = asdict(goal) | {"regions": list(goal.regions)}
    if database.maximum_offset is not None:
        contents["maximum_offset", "--max-offset"] = {"seconds": database.maximum_offset}
    for (part, name), content in contents.items():
        if TEMPORARY_PREFIX not in name:
            yield StoredObject(ObjectKey("", "", _DATABASE[part], "", name), Purpose.DATABASE, content)
