"""NET-POL: what is open without a policy, and when a policy takes hold."""

from __future__ import annotations

from collections.abc import Hashable, Iterator

from analysis.core.formatting import listed
from analysis.core.plan import DATABASE, Plan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import Enforcement, Party, Policies, Way
from analysis.policy.judges.flows import (
    about_database,
    by_pair,
    flows_of,
    gaps_of,
    judge_passing,
    kinds,
    let_through,
    open_question,
    subject,
    untried,
    ways_of,
)
from analysis.policy.judges.intent import intent_of, meant
from analysis.policy.judges.observed import Fate, Tried, role_of
from analysis.policy.judges.predicted import Said

BEFORE = "before"
"""How the detail of a trial begins that was made before the pod had its label."""


def judge_baseline(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """NET-POL-001: between pods of different clusters that no policy is about, the probed ports are open."""
    return judge_passing(
        plan,
        policies,
        enforcement,
        [
            tried
            for tried in flows_of(enforcement)
            if tried.direct
            and tried.crosses
            and (tried.source.party, tried.target.party) == (Party.STRANGER, Party.STRANGER)
        ],
        expected="between pods of different clusters that no policy is about, every probed port is open",
        key=lambda tried: (tried.source.region, tried.target.region),
        required={
            (a.name, b.name): f"pods of {a.name} without a role -> pods of {b.name} without a role"
            for a, b in plan.ordered_pairs()
        },
        remedy="find the policy, or the packet filter, that is about pods which it was not meant for",
    )


def judge_new_connections(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """NET-POL-015: policy takes hold of a pod that gets its label later, and of one made anew, for new connections.

    Connections that were there before may go on, as conntrack has it; that is told, and judged by nobody.
    """
    intent, said = intent_of(plan), Said(plan, policies, enforcement.participants)
    flows = [tried for tried in flows_of(enforcement) if tried.trial.mode in (Way.LABELLED_LATER, Way.AFTER_RESTART)]
    after, unlike = about_database((tried for tried in flows if not _unlabelled(tried)), said)
    let_in = [tried for tried in after if tried.fate is Fate.PASSED and meant(intent, tried) is False]
    ways = ways_of(enforcement)
    shut_out = [tried for tried in after if tried.fate is Fate.STOPPED and meant(intent, tried) and ways.is_open(tried)]
    doubtful = [
        tried
        for tried in after
        if tried.fate is Fate.UNDECIDED
        or (tried.fate is Fate.STOPPED and meant(intent, tried) is False and tried.doubt)
        or (tried.fate is Fate.STOPPED and meant(intent, tried) and tried not in shut_out)
    ]
    never_open = [tried for tried in flows if _unlabelled(tried) and tried.fate is not Fate.PASSED]
    required: dict[Hashable, str] = {
        (region.name, mode): f"a pod of {region.name} {words}"
        for region in plan.regions
        for mode, words in ((Way.LABELLED_LATER, "that gets its label later"), (Way.AFTER_RESTART, "made anew"))
    }
    return conclude(
        expected="policy holds for every new connection to a pod, from the moment that it has its label",
        examined=len(after) - len(doubtful),
        what="new connections after a change",
        violations=[
            *(let_through(group, said) for group in by_pair(let_in).values()),
            *(_shut_out(group) for group in by_pair(shut_out).values()),
        ],
        gaps=[
            *gaps_of(enforcement, "participants", "trials", "changes"),
            *unlike,
            *(open_question(group) for group in by_pair(doubtful).values()),
            *(_never_open(group) for group in by_pair(never_open).values()),
            *untried(required, {(tried.target.region, tried.trial.mode) for tried in flows}),
        ],
        warnings=tuple(_established(enforcement)),
        remedy="see whether the node's agent follows changes of labels and new pods",
    )


def _unlabelled(tried: Tried) -> bool:
    """Whether it was made before the pod had its label."""
    return tried.trial.mode is Way.LABELLED_LATER and tried.trial.detail.startswith(BEFORE)


def _shut_out(group: list[Tried]) -> Finding:
    cause = "the agent has not taken the change up: to it the pod still is what it was"
    return Finding(subject(group[0]), f"{kinds(group)} to get through", "nothing came through", cause)


def _never_open(group: list[Tried]) -> Finding:
    expected = f"{kinds(group)} to get through before the pod has its label, as the control"
    return Finding(subject(group[0]), expected, "nothing came through")


def _established(enforcement: Enforcement) -> Iterator[str]:
    """What became of connections that were there before policy took hold."""
    flows = [tried for tried in flows_of(enforcement) if tried.trial.mode is Way.ESTABLISHED]
    for fate, words in ((Fate.PASSED, "went on"), (Fate.STOPPED, "ended")):
        if alike := [tried for tried in flows if tried.fate is fate]:
            where = listed(dict.fromkeys(f"{tried.target.region}" for tried in alike))
            yield (
                f"of the connections that were there before the policy, {len(alike)} to pods of {where} {words}: "
                f"whoever is connected when a policy comes is {'not touched' if fate is Fate.PASSED else 'cut off'}"
            )


def enforced_in(plan: Plan, enforcement: Enforcement) -> frozenset[str]:
    """The regions where policy was seen to stop something on its way to database pods."""
    intent = intent_of(plan)
    return frozenset(
        tried.target.region
        for tried in flows_of(enforcement)
        if tried.fate is Fate.STOPPED
        and not tried.doubt
        and role_of(tried.target) == DATABASE
        and meant(intent, tried) is False
    )
