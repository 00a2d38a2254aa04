"""NET-POL: is what must not get through stopped, over new connections and by the ways around policy?"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from dataclasses import replace

from analysis.core.formatting import count, listed
from analysis.core.plan import DATABASE, Plan
from analysis.core.verdict import Finding, Verdict
from analysis.facts import Enforcement, FlowTrial, Participant, Party, Policies, ProbeOutcome, Sweep, Way
from analysis.facts.findings import gap_findings
from analysis.formation.members import database_of
from analysis.policy.judges.closed_world import remainder_findings
from analysis.policy.judges.flows import flows_by_intent, gaps_of, judge_stopped
from analysis.policy.judges.intent import intent_of
from analysis.policy.judges.observed import IN_TIME, Tried, called, role_of
from analysis.policy.judges.predicted import Said
from analysis.policy.model import Direction

SHOWN_PORTS = 8
SHOWN_DETOURS = 3


def judge_other_ports(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """NET-POL-007: between database pods nothing is open but what the intent lists, by whatever protocol or way."""
    names = [region.name for region in plan.regions]
    said = Said(plan, policies, enforcement.participants)
    excess, unknown = remainder_findings(plan, policies, enforcement, None)
    swept_open, unlike = _swept_open(plan, enforcement, said)
    required: dict[Hashable, str] = {
        (a, b, protocol): f"unlisted {protocol} ports, {DATABASE} pods of {a} -> {DATABASE} pods of {b}"
        for a in names
        for b in names
        for protocol in ("TCP", "UDP")
        if a != b
    }
    return judge_stopped(
        [tried for tried in _unmeant(plan, enforcement) if tried.between(DATABASE, DATABASE)],
        said,
        expected="between database pods everything is blocked but the ports that the intent lists",
        key=lambda tried: (tried.source.region, tried.target.region, tried.trial.protocol),
        required=required,
        gaps=[*unknown, *gaps_of(enforcement), *_sweep_gaps(plan, enforcement), *unlike, *_over_ipv6(enforcement)],
        violations=[*swept_open, *excess],
        remedy="declare the port in policy.allow if it is intended; else "
        "allow ports by number, in a policy that has both directions in its types, and nothing beside it: no "
        "rule without ports or protocol, no earlier tier or policy that allows all",
        warnings=_without_sctp(enforcement),
    )


def judge_strangers(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """NET-POL-011: whoever was not declared does not reach the database, from near or far, in person or disguised."""
    excess, unknown = remainder_findings(plan, policies, enforcement, Direction.INGRESS)
    names = [region.name for region in plan.regions]
    required: dict[Hashable, str] = {
        (a, b, port): f"TCP {port}, pods of {a} without a role -> {DATABASE} pods of {b}"
        for a in names
        for b in names
        for port in database_of(plan).ports
    }
    return judge_stopped(
        [
            tried
            for tried in _unmeant(plan, enforcement)
            if tried.trial.mode is Way.SPOOFED
            or (role_of(tried.target) == DATABASE and role_of(tried.source) != DATABASE)
        ],
        Said(plan, policies, enforcement.participants),
        expected="nobody reaches database pods but those whom the intent names, on the ports that it lists",
        key=lambda tried: (tried.source.region, tried.target.region, tried.trial.port),
        required=required,
        violations=excess,
        gaps=[
            *unknown,
            *gaps_of(enforcement),
            *_untried_ways(enforcement),
            *_over_ipv6(enforcement),
        ],
        remedy="declare the flow in policy.allow if it is intended; else select the database's pods by a policy with "
        "Ingress in its types, and narrow its rules to the roles' labels and ports",
        warnings=[*_shut_detours(enforcement), *_without_disguises(enforcement)],
    )


def judge_destinations(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """NET-POL-013: database pods reach nobody but whom the intent names."""
    excess, unknown = remainder_findings(plan, policies, enforcement, Direction.EGRESS)
    required: dict[Hashable, str] = {
        (region.name, Party.STRANGER): f"{DATABASE} pods of {region.name} -> pods without a role"
        for region in plan.regions
    }
    if plan.egress:
        required |= {
            (region.name, Party.OUTSIDE): f"{DATABASE} pods of {region.name} -> {plan.egress.address} outside"
            for region in plan.regions
        }
    return judge_stopped(
        [
            tried
            for tried in _unmeant(plan, enforcement)
            if role_of(tried.source) == DATABASE and role_of(tried.target) != DATABASE
        ],
        Said(plan, policies, enforcement.participants),
        expected="database pods reach nothing but what the intent lists and their cluster's DNS",
        key=lambda tried: (tried.source.region, tried.target.party),
        required=required,
        violations=excess,
        gaps=[*unknown, *gaps_of(enforcement), *_over_ipv6(enforcement)],
        remedy="declare the flow in policy.allow if it is intended; else put Egress into the types of the database's "
        "policy, and allow destinations by label and port",
    )


def _unmeant(plan: Plan, enforcement: Enforcement) -> list[Tried]:
    """What was tried although it was not meant to get through."""
    return [tried for tried in flows_by_intent(enforcement, intent_of(plan))[False] if tried.trial.mode not in IN_TIME]


def _without_sctp(enforcement: Enforcement) -> Iterator[str]:
    """Where nobody can listen over SCTP, so that there is nothing to stop."""
    if regions := [gap.region for gap in enforcement.gaps if gap.parts == ("sctp",)]:
        yield (
            f"nothing was tried over SCTP to pods of {listed(regions)}: the kernels of their nodes open no socket for "
            "it, so nobody there can use it"
        )


def _over_ipv6(enforcement: Enforcement) -> Iterator[Finding]:
    """Where policy has a second set of addresses to hold for, which nobody tried."""
    for region in enforcement.ipv6 or ():
        yield Finding(
            f"pods of {region}",
            "to be tried over every kind of address that they have",
            "they have IPv6 addresses, and nothing was tried over IPv6",
        )


def _without_disguises(enforcement: Enforcement) -> Iterator[str]:
    """Where nobody posed as a pod of the database: that is for the owner to allow."""
    if disguises := [gap for gap in enforcement.gaps if gap.parts == ("spoofing-disabled",)]:
        told = listed((f"{gap.subject}: {gap.error}" for gap in disguises), limit=SHOWN_DETOURS)
        yield f"whether somebody can pose as a database pod was not tried: {told}"


def _shut_detours(enforcement: Enforcement) -> Iterator[str]:
    """Node ports that lead not even to a stranger, so that nobody can go around policy by them."""
    if shut := [gap for gap in enforcement.gaps if gap.parts == ("closed-node-ports",)]:
        told = listed((f"{gap.region}: {gap.subject}: {gap.error}" for gap in shut), limit=SHOWN_DETOURS)
        yield f"some node ports are no way around policy, as they lead nowhere: {told}"


def _untried_ways(enforcement: Enforcement) -> Iterator[Finding]:
    """Ways around policy that may be there, and that nobody could try."""
    failed = [gap for gap in enforcement.gaps if gap.parts in (("node-ports",), ("spoofing",))]
    yield from gap_findings(failed)
    known = any({"node-ports", "closed-node-ports"} & {*gap.parts} for gap in enforcement.gaps)
    if not known and not any(trial.mode is Way.NODE_PORT for trial in enforcement.trials):
        told = "nobody tried any: it takes probe pods in the nodes' network"
        yield Finding("node ports", "to be tried as a way around policy", told)


def _sweeps(plan: Plan, enforcement: Enforcement) -> Iterator[tuple[Sweep, Participant, Participant, frozenset[int]]]:
    """All sweeps, which go between database pods, with the ports that the intent lists for the pair."""
    for sweep in enforcement.sweeps:
        source, target = enforcement.participants[sweep.source], enforcement.participants[sweep.target]
        listed_ports = intent_of(plan).ports((role_of(source), source.region), (role_of(target), target.region))
        yield sweep, source, target, listed_ports if sweep.protocol == "TCP" else frozenset()


def _swept_open(plan: Plan, enforcement: Enforcement, said: Said) -> tuple[list[Finding], list[Finding]]:
    """Ports that sweeps found open and the intent does not list: violations, and what says nothing of the database."""
    found, unlike = [], []
    for sweep, source, target, allowed in _sweeps(plan, enforcement):
        by_reason: dict[str, list[int]] = {}
        for port in sweep.reached:
            if port not in allowed:
                trial = FlowTrial(sweep.source, sweep.target, sweep.protocol, port, ProbeOutcome.OPEN)
                by_reason.setdefault(said.unlike_database(Tried(source, target, trial)), []).append(port)
        for reason, surplus in by_reason.items():
            ports = listed(_ranges(surplus), limit=SHOWN_PORTS)
            told = f"{count(len(surplus), 'port')} more of {_swept(sweep)}: {ports}"
            finding = Finding(f"{called(source)} -> {called(target)}", "nothing open but what is listed", told)
            if reason:
                unlike.append(replace(finding, observed=f"{told}; {reason}"))
            else:
                found.append(finding)
    return found, unlike


def _sweep_gaps(plan: Plan, enforcement: Enforcement) -> Iterator[Finding]:
    """What sweeps leave open: ports of which nothing is known, and sweeps that did not even find what must be open."""
    yield from gap_findings((gap for gap in enforcement.gaps if gap.parts == ("sweeps",)), "sweeps")
    for sweep, source, target, allowed in _sweeps(plan, enforcement):
        where = f"{called(source)} -> {called(target)}, {_swept(sweep)}"
        if sweep.undecided:
            told = f"nothing can be said of {count(len(sweep.undecided), 'port')}: {listed(_ranges(sweep.undecided))}"
            yield Finding(where, "every port to be tried with a result", told)
        control = allowed.intersection(sweep.ports or range(sweep.first, sweep.last + 1))
        if lost := control.difference(sweep.reached):
            yield Finding(
                where, "the listed ports to be found, as the control", f"{listed(sorted(lost))} did not answer"
            )


def _swept(sweep: Sweep) -> str:
    """The ports of a sweep, in words."""
    return (f"{len(sweep.ports)} of " if sweep.ports else "") + f"{sweep.protocol} {sweep.first}-{sweep.last}"


def _ranges(ports: Iterable[int]) -> list[str]:
    """Ports in ascending order, neighbours together: "1-21", "8081"."""
    runs: list[list[int]] = []
    for port in sorted(ports):
        if runs and port == runs[-1][1] + 1:
            runs[-1][1] = port
        else:
            runs.append([port, port])
    return [str(first) if first == last else f"{first}-{last}" for first, last in runs]
