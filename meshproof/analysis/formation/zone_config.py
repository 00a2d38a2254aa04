"""Find the CockroachDB zone configuration that confines a table's replicas to too few regions.

This supplies only the cause of a finding. The verdict depends on the actual placement.
"""

import re
from collections.abc import Iterable

from meshproof.model.facts import ZoneConfiguration
from meshproof.model.facts.database import split_owner

_NUM_REPLICAS = re.compile(r"\bnum_replicas = (\d+)")
_CONSTRAINTS = re.compile(r"\bconstraints = '([^']*)'")
_PER_REPLICA_CONSTRAINT = re.compile(r'"?\+region=[^:,"}]+"?: ?(\d+)')
DEFAULT_NUM_REPLICAS = "3"


def find_restricting_zone(owner: str, min_regions: int, zones: Iterable[ZoneConfiguration]) -> str:
    """Return the target ("DATABASE shop") whose configuration allows fewer than `min_regions` regions, or "".

    `owner` is a `Placement.owner`, such as "shop.orders". A table inherits each unset variable from its database, then
    from the default range.
    """
    statements = {zone.target.replace('"', ""): zone.statement for zone in zones}
    database, table = split_owner(owner)
    targets = (f"TABLE {database}.public.{table}", f"DATABASE {database}", "RANGE default")

    def resolve(setting: re.Pattern[str], default: str) -> tuple[str, str]:
        for target in targets:
            if match := setting.search(statements.get(target, "")):
                return match[1], target
        return default, ""

    replicas, replicas_target = resolve(_NUM_REPLICAS, DEFAULT_NUM_REPLICAS)
    if int(replicas) < min_regions:
        return replicas_target
    constraints, constraints_target = resolve(_CONSTRAINTS, "")
    if constraints.startswith("["):  # list constraints apply to all replicas
        return constraints_target if "+region=" in constraints else ""
    counts = [int(number) for number in _PER_REPLICA_CONSTRAINT.findall(constraints)]
    return constraints_target if len(counts) + int(replicas) - sum(counts) < min_regions else ""
