"""Which outages are made, and which requirements each of them serves.

As few as the requirements allow: one outage is judged by many. The regions are lost one right after the other, so that
each but the first is a second outage right after another.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum

from analysis.core.catalogue import load_catalogue
from analysis.core.fleet import OutageMode
from analysis.core.plan import Plan
from analysis.facts import Gap, Outage


class Victims(Enum):
    """Who suffers an outage, where that depends on what the database does at the time."""

    NAMED = "named"
    """The region that the experiment names."""

    PRIMARY = "primary"
    """The region where writes are decided."""

    OTHERS = "others"
    """Two others: of three regions it survives alone, and must not go on."""

    ALL = "all"
    """Every region."""


@dataclass(frozen=True)
class Experiment:
    """One outage that is to be made, once per run.

    Attributes:
        name: unlike that of any other ("pods-us-east-1").
        mode: what is done.
        victims: to whom.
        region: its name, where it is a certain one.
    """

    name: str
    mode: OutageMode
    victims: Victims = Victims.NAMED
    region: str = ""

    def regions(self, plan: Plan, primary: str) -> tuple[str, ...]:
        """To whom it is done, when the primary is there; where nobody knows the primary, the first region counts."""
        names = tuple(region.name for region in plan.regions)
        primary = primary or names[0]
        return {
            Victims.NAMED: (self.region,),
            Victims.PRIMARY: (primary,),
            Victims.OTHERS: tuple(name for name in names if name != primary)[:2],
            Victims.ALL: names,
        }[self.victims]


def programme(plan: Plan, modes: Iterable[OutageMode], *, everything: bool) -> tuple[Experiment, ...]:
    """The experiments of a run, in the order in which they are made.

    Args:
        plan: the environment's.
        modes: what can be done there.
        everything: make all outages that can be made, not only those that requirements speak of.
    """
    each = [region.name for region in plan.regions]
    wanted = [
        Experiment("control-plane-primary", OutageMode.CONTROL_PLANE, Victims.PRIMARY),
        Experiment("routing-primary", OutageMode.ROUTING, Victims.PRIMARY),
        *(Experiment(f"pods-{region}", OutageMode.PODS, region=region) for region in each),
        Experiment("shutdown-primary", OutageMode.SHUTDOWN, Victims.PRIMARY),
        Experiment("isolation-primary", OutageMode.ISOLATION, Victims.PRIMARY),
        Experiment("two-regions", OutageMode.POWER, Victims.OTHERS),
        Experiment("pod-each", OutageMode.POD_EACH, Victims.ALL),
    ]
    if everything:
        # Without power switches, too, a quorum can be lost; but nobody is served then, which not every run may cost.
        wanted.append(Experiment("pods-two-regions", OutageMode.PODS, Victims.OTHERS))
        wanted += (
            Experiment(f"{mode.value}-{region}", mode, region=region)
            for mode in (OutageMode.ISOLATION, OutageMode.POWER, OutageMode.HANG, OutageMode.ONE_WAY)
            for region in each
        )
    possible = frozenset(modes)
    return tuple(experiment for experiment in wanted if experiment.mode in possible)


def serving(requirement: str, experiments: Iterable[Experiment]) -> tuple[Experiment, ...]:
    """Those of the experiments that a requirement speaks of."""
    entry = load_catalogue().get(requirement)
    modes = set(map(OutageMode, entry.outages))
    if not modes:
        return tuple(experiments)
    return tuple(
        experiment
        for experiment in experiments
        if experiment.mode in modes and (experiment.victims is Victims.OTHERS) is entry.two_regions
    )


def unmade(experiment: Experiment, plan: Plan, version: str, why: str) -> Outage:
    """An outage of which nothing is known but why: it takes nothing from what the others have shown."""
    assert plan.database is not None
    return Outage(
        name=experiment.name,
        engine=plan.database.engine,
        version=version,
        mode=experiment.mode,
        regions=experiment.regions(plan, primary=""),
        primary="",
        origin=0.0,
        wall=0.0,
        events=(),
        operations=(),
        finals=(),
        gaps=(Gap("", f"the outage {experiment.name}", why),),
    )
