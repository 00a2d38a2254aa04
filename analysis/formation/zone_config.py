"""Zone configurations of CockroachDB: do they keep data in fewer regions than it is to be spread over?

They say why copies lie as they do. Whether these can lose a region is told by the copies alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from analysis.facts import ZoneConfiguration

_COPIES = re.compile(r"\bnum_replicas = (\d+)")
_PLACES = re.compile(r"\bconstraints = '([^']*)'")
_COUNTED = re.compile(r'"?\+region=[^:,"}]+"?: ?(\d+)')
DEFAULT_COPIES = "3"


def narrowed_by(owner: str, least: int, zones: Iterable[ZoneConfiguration]) -> str:
    """Whose zone configuration lets an owner's copies be in fewer regions ("DATABASE shop"); "" when none does.

    Args:
        owner: as in `Placement.owner`: "shop.orders".
        least: the regions that they are to be spread over.
        zones: all of them. Each setting counts where it is made nearest: for the table, its database, or by default.
    """
    statements = {zone.target: zone.statement for zone in zones}
    database, _, table = owner.partition(".")
    targets = (f"TABLE {database}.public.{table}", f"DATABASE {database}", "RANGE default")

    def nearest(setting: re.Pattern[str], otherwise: str) -> tuple[str, str]:
        for target in targets:
            if found := setting.search(statements.get(target, "")):
                return found[1], target
        return otherwise, ""

    copies, whose = nearest(_COPIES, DEFAULT_COPIES)
    if int(copies) < least:
        return whose
    places, where = nearest(_PLACES, "")
    if places.startswith("["):  # it holds for every copy
        return where if "+region=" in places else ""
    counts = [int(number) for number in _COUNTED.findall(places)]
    return where if len(counts) + int(copies) - sum(counts) < least else ""
