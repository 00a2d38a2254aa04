"""The requirement catalogue: what there is to verify, and where each requirement says anything."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any

from analysis.core.fleet import ABSENT_BY_DESIGN, ENABLED_BY, Capability, Fleet
from analysis.core.plan import Cni
from analysis.core.suggestions import did_you_mean
from analysis.core.verdict import Verdict, not_applicable, not_tested

ALL = "all"
"""Every requirement, as an entry of `scope`."""

_EXPECTED = frozenset({Capability.NODE_PROBES, Capability.DATABASE})
"""Not opt-ins: without them, the routes and the database that the file describes cannot be verified."""


class Severity(str, Enum):
    """What a violation costs, worst first. The values are those of Allure."""

    BLOCKER = "blocker"
    CRITICAL = "critical"
    NORMAL = "normal"
    MINOR = "minor"


class Level(str, Enum):
    """How strict a requirement is (RFC 2119)."""

    MUST = "must"
    SHOULD = "should"


class CatalogueError(ValueError):
    """The catalogue is not written as it should be, or an id in it is asked for that it does not have."""


@dataclass(frozen=True)
class Requirement:
    """One promise.

    Attributes:
        id: area and number ("NET-ROUTE-008").
        title: the promise in one plain sentence.
        area: key of its area ("NET-ROUTE").
        area_name: the area in words ("Route exchange").
        cni: the CNIs that it applies to ("calico", "cilium"); empty for all.
        cloud: the cloud that it applies to ("aws", "azure"); empty for all.
        needs: what the environment must allow before it can be verified.
    """

    id: str
    title: str
    area: str
    area_name: str
    severity: Severity
    level: Level
    cni: tuple[str, ...]
    cloud: str
    needs: frozenset[Capability]

    def unavailable(self, fleet: Fleet, also_needs: Iterable[Capability] = ()) -> Verdict | None:
        """Decide from the environment file and the flags alone whether a check of this requirement can run.

        Args:
            fleet: the environment.
            also_needs: capabilities that one check needs in addition to those of the requirement.

        Returns:
            None if it can run, otherwise a not-applicable or not-tested verdict.
        """
        plan = fleet.plan
        if self.cni and _cni_name(plan.cni) not in self.cni:
            return not_applicable(self.title, f"applies to {' and '.join(self.cni)}; cni.kind is {plan.cni.value}")
        if self.cloud and plan.underlay.cloud not in ("", self.cloud):
            return not_applicable(self.title, f"applies to {self.cloud}; underlay.cloud is {plan.underlay.cloud}")
        return lacking_capability(fleet, self.needs.union(also_needs))


def lacking_capability(fleet: Fleet, needs: frozenset[Capability]) -> Verdict | None:
    """The not-applicable or not-tested verdict of a check with these needs; None if the fleet has them all."""
    missing = needs - fleet.effective_capabilities
    for capability, reason in ABSENT_BY_DESIGN.items():
        if capability in missing:
            return not_applicable("", reason)
    if not missing:
        return None
    no_database = Capability.DATABASE_WORKLOAD not in fleet.effective_capabilities
    if no_database and missing & {Capability.DATABASE, Capability.DATABASE_WORKLOAD}:
        step = "a lab started with --database" if fleet.plan.database else ENABLED_BY[Capability.DATABASE_WORKLOAD]
        return not_tested("", f"needs {step}", opt_in=True)
    steps = dict.fromkeys(step for capability, step in ENABLED_BY.items() if capability in missing)
    return not_tested("", f"needs {' and '.join(steps)}", opt_in=not missing <= _EXPECTED)


@dataclass(frozen=True)
class Catalogue:
    """All requirements, in the order of the file."""

    requirements: tuple[Requirement, ...]

    def get(self, requirement: str) -> Requirement:
        """The requirement with that id.

        Raises:
            CatalogueError: there is none; the message names the nearest id.
        """
        for candidate in self.requirements:
            if candidate.id == requirement:
                return candidate
        raise CatalogueError(f"there is no requirement {requirement}{did_you_mean(requirement, self._ids())}")

    def select(self, wanted: Iterable[str]) -> tuple[Requirement, ...]:
        """The requirements named by ids or by areas ("NET-POD"), in catalogue order; all of them for no names.

        Raises:
            CatalogueError: a name is neither an id nor an area.
        """
        names = tuple(wanted)
        areas = {requirement.area for requirement in self.requirements}
        for name in names:
            if name not in areas and name not in self._ids():
                raise CatalogueError(
                    f"{name} is neither a requirement nor an area{did_you_mean(name, self._ids() | areas)}"
                )
        return tuple(item for item in self.requirements if not names or item.id in names or item.area in names)

    def _ids(self) -> set[str]:
        return {requirement.id for requirement in self.requirements}


def parse_catalogue(data: Mapping[str, Any]) -> Catalogue:
    """Read the catalogue from what YAML makes of `suites/requirements.yaml`.

    Raises:
        CatalogueError: an entry lacks a field, has an unknown one, or a value nobody defined; the message says where.
    """
    return Catalogue(
        tuple(
            _requirement(identifier, entry, area, group["name"])
            for area, group in data.items()
            for identifier, entry in group["requirements"].items()
        )
    )


def _cni_name(cni: Cni) -> str:
    return cni.value.partition("-")[0]


def _requirement(identifier: str, entry: Mapping[str, Any], area: str, area_name: str) -> Requirement:
    unknown = set(entry) - {"title", "severity", "level", "cni", "cloud", "needs"}
    if unknown:
        raise CatalogueError(f"{identifier}: unknown field {', '.join(sorted(unknown))}")
    if identifier.rpartition("-")[0] != area:
        raise CatalogueError(f"{identifier} stands under {area}")
    cni = tuple(entry.get("cni", ()))
    if unknown := set(cni) - set(map(_cni_name, Cni)):
        raise CatalogueError(f"{identifier}: unknown cni {', '.join(sorted(unknown))}")
    try:
        return Requirement(
            id=identifier,
            title=entry["title"],
            area=area,
            area_name=area_name,
            severity=Severity(entry["severity"]),
            level=Level(entry.get("level", "must")),
            cni=cni,
            cloud=entry.get("cloud", ""),
            needs=frozenset(Capability(name) for name in entry.get("needs", ())),
        )
    except KeyError as error:
        raise CatalogueError(f"{identifier}: {error.args[0]} is missing") from error
    except ValueError as error:
        raise CatalogueError(f"{identifier}: {error}") from error
