"""What is said: how the policy objects decide a flow that was tried."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from ipaddress import IPv4Address

from analysis.core.formatting import listed
from analysis.core.plan import DATABASE, Plan
from analysis.facts import Participant, Party, Policies, Way
from analysis.formation.members import database_of
from analysis.policy.calico.evaluation import PORTS_APART
from analysis.policy.decide import Evaluator
from analysis.policy.identity import API_SERVER
from analysis.policy.judges.intent import intent_of
from analysis.policy.judges.labels import database_pods
from analysis.policy.judges.network_sets import with_probes_listed
from analysis.policy.judges.observed import Fate, Tried, role_of
from analysis.policy.model import Decision, EndDecision, Endpoint, EndpointKind, Flow, Protocol, World
from analysis.policy.port_classes import is_dns, port_edges
from analysis.policy.read import world_of

_KINDS = {
    Party.NODE: EndpointKind.NODE,
    Party.API_SERVER: EndpointKind.NODE,
    Party.OUTSIDE: EndpointKind.EXTERNAL,
}
"""What the address of a party belongs to; those that are not here are pods."""

_API_SERVER_PORTS = (443, 6443)
"""At which API servers listen behind their Service: policy is asked about these, not about the Service's own."""

_END_WORDS = {
    "not-policed": "nothing of {region} polices that end",
    "non-isolated": "no policy of {region} selects it",
    "default-allow": "no policy of {region} selects it",
    "default-deny": "no rule of {region} allows it",
    "isolated": "no rule of {region} allows it",
    "node-to-local-pod": "a node reaches its own pods",
    "localhost": "a node reaches its own pods",
}
"""What decides where no rule does, in words."""


class Said:
    """The policy objects of all clusters, ready to be asked about flows.

    Pods of ours are gone again when the objects are read, so they are known by what they wore.

    Args:
        plan: with the intent.
        policies: the objects, and the pods as they know them.
        participants: the ends of the flows.
        taken_for: a pod of the database itself in each region, which ours of its role are taken for.
        probes_listed: network sets that list pods one by one are taken to list the probe pods too.
    """

    def __init__(
        self,
        plan: Plan,
        policies: Policies,
        participants: tuple[Participant, ...] = (),
        taken_for: Mapping[str, Endpoint] | None = None,
        *,
        probes_listed: bool = True,
    ) -> None:
        self._plan = plan
        self._policies = policies
        self._participants = participants
        self._taken_for = taken_for or {}
        self._probes_listed = probes_listed
        self._decided: dict[tuple[int, int, str, int], Decision | None] = {}

    @cached_property
    def _observed(self) -> World:
        return world_of(self._policies, self._plan)

    @cached_property
    def _ours(self) -> dict[IPv4Address, Endpoint]:
        known = {endpoint.address for endpoint in self._observed.endpoints}
        return {party.address: self._made_up(party) for party in self._participants if party.address not in known}

    @cached_property
    def _world(self) -> World:
        world = self._observed
        if self._probes_listed:
            world = with_probes_listed(world, intent_of(self._plan), self._participants)
        return replace(world, endpoints=(*world.endpoints, *self._ours.values()))

    @cached_property
    def _evaluator(self) -> Evaluator:
        return Evaluator(self._world)

    @cached_property
    def _by_address(self) -> dict[IPv4Address, Endpoint]:
        return {endpoint.address: endpoint for endpoint in self._observed.endpoints} | self._ours

    @cached_property
    def _dns(self) -> dict[str, Endpoint]:
        """A pod of each cluster's DNS."""
        return {endpoint.cluster: endpoint for endpoint in self._world.endpoints if is_dns(endpoint)}

    @cached_property
    def _unread(self) -> frozenset[str]:
        """The regions whose objects, pods or namespaces were not read."""
        return frozenset(
            gap.region for gap in self._policies.gaps if gap.concerns("objects", "endpoints", "namespaces")
        )

    def _endpoint(self, party: Participant) -> Endpoint:
        """Who it is. The address of a Service is judged as one of its pods, as engines do; clusters may share it."""
        dns = self._dns.get(party.region) if party.party is Party.DNS else None
        return dns or self._by_address[party.address]

    def _behind(self, party: Participant, port: int) -> Iterator[tuple[Endpoint, int]]:
        """Who may be behind an address, and at which port: nobody tells whether an API server is on a node."""
        end = self._endpoint(party)
        if party.party is not Party.API_SERVER:
            yield end, port
            return
        nodes = (each for each in self._world.endpoints if each.kind is EndpointKind.HOST_POD)
        node = next((each.address for each in nodes if each.cluster == party.region), end.address)
        labels = {API_SERVER: ""}
        for behind in (port, *_API_SERVER_PORTS):
            yield replace(end, kind=EndpointKind.EXTERNAL, cluster="", labels=labels), behind
            yield replace(end, address=node, cluster=party.region, labels=labels), behind

    def decide(self, tried: Tried) -> Decision | None:
        """What the objects say of a flow.

        None where nobody read those of both its ends, where the sender is disguised, and where it hangs on what the
        objects do not say: names that the running system resolves, or where an API server is.
        """
        return (self._as_read if self._unlisted(tried) else self)._predict(tried)

    @cached_property
    def _as_read(self) -> Said:
        return Said(self._plan, self._policies, self._participants, probes_listed=False)

    def _unlisted(self, tried: Tried) -> bool:
        """Whether the flow's result is explained only by a network set that did not list a probe pod."""
        if not self._observed.network_sets and self._world.policies == self._observed.policies:
            return False
        with_probes, as_read = self._predict(tried), self._as_read._predict(tried)
        if with_probes is None or as_read is None:
            return False
        return with_probes.allowed != as_read.allowed == (tried.fate is Fate.PASSED)

    def _predict(self, tried: Tried) -> Decision | None:
        trial = tried.trial
        if trial.mode is Way.SPOOFED or not self._policies.endpoints:
            return None
        if tried.source.region in self._unread or tried.target.region in self._unread:
            return None
        key = trial.source, trial.target, trial.protocol, bisect(self._stretches, trial.port)
        if key not in self._decided:
            self._decided[key] = self._decide(tried)
        return self._decided[key]

    @cached_property
    def _stretches(self) -> Sequence[int]:
        """The first port of every run of ports of which the objects say the same."""
        return [first for first, _ in port_edges(self._world, PORTS_APART)]

    def _decide(self, tried: Tried) -> Decision | None:
        source, protocol = self._endpoint(tried.source), Protocol(tried.trial.protocol)
        decisions = [
            self._evaluator.decide(Flow(source, target, protocol, port))
            for target, port in self._behind(tried.target, tried.trial.port)
        ]
        agreed = len({each.allowed for each in decisions}) == 1 and not any(each.unresolved for each in decisions)
        return decisions[0] if agreed else None

    def told(self, tried: Tried) -> str:
        """What the objects say of a flow, against what became of it, in words; "" where they cannot be asked."""
        decision = self.decide(tried)
        if decision is None:
            return ""
        passed = tried.fate is Fate.PASSED
        ends = "; ".join(_ends(tried, decision))
        if decision.allowed:
            return f"the objects allow it ({ends})" + ("" if passed else ", yet nothing came through")
        return f"the objects deny it ({ends})" + (", yet it got through" if passed else "")

    def denies(self, tried: Tried) -> bool:
        """Whether the objects are known to stop a flow."""
        decision = self.decide(tried)
        return decision is not None and not decision.allowed

    def disagrees(self, tried: Tried) -> bool:
        """Whether what was done is not what the objects say."""
        decision = self.decide(tried)
        return decision is not None and decision.allowed is not (tried.fate is Fate.PASSED)

    def unlike_database(self, tried: Tried) -> str:
        """Why what became of a flow says nothing about the database's own pods; "" where it does.

        Ours wear the role's label, and live in another namespace: objects may be about the ones and not the others.
        """
        ours = [end for end in (tried.source, tried.target) if (end.party, end.role) == (Party.ROLE, DATABASE)]
        if unread := sorted({end.region for end in ours} & self._unread):
            return f"nobody could read whether policy of {listed(unread)} treats pods of the trial as the database's"
        if self._unlisted(tried):
            return (
                "a network set or ipBlock lists pods by address and did not list the probe pod, so the result does not "
                "apply to the listed pods: keep the list with a controller that follows pod labels"
            )
        decision, own = self.decide(tried), self._of_database._predict(tried) if ours else None
        if decision is None or own is None or decision.allowed is own.allowed:
            return ""
        home = database_of(self._plan).namespace(ours[0].region)
        said = ("deny", "allow")
        return (
            f"the objects {said[decision.allowed]} it for pods of the trial, in namespace {ours[0].namespace}, and "
            f"{said[own.allowed]} it for the database's own, in {home}, of which nothing was learnt: give the trial's "
            "namespace the same policies, or use cluster-wide ones that select by role label, not by address"
        )

    @cached_property
    def _of_database(self) -> Said:
        """The same, if the trial's database pods were real ones: namespace, account, labels, ports, address."""
        pods = database_pods(self._plan, self._policies)
        own = {pod.region: self._by_address[pod.address] for pod in pods if pod.address is not None}
        return Said(self._plan, self._policies, self._participants, own)

    def _made_up(self, party: Participant) -> Endpoint:
        """A participant as engines know it."""
        made_up = endpoint_of(self._plan, party)
        own = self._taken_for.get(party.region)
        if own is None or (party.party, party.role) != (Party.ROLE, DATABASE):
            return made_up
        # The role's labels are taken as they are meant: whether the real pods have them is for NET-POL-002 to say.
        labels = {**own.labels, **made_up.labels}
        return replace(own, name=party.name, node=party.node, labels=labels)


def endpoint_of(plan: Plan, party: Participant) -> Endpoint:
    """A participant as policy engines see it."""
    kind = _KINDS.get(party.party, EndpointKind.POD)
    role, intent = role_of(party), plan.policy
    return Endpoint(
        party.name,
        kind,
        party.address,
        "" if kind is EndpointKind.EXTERNAL else party.region,
        party.namespace,
        party.node,
        "default" if kind is EndpointKind.POD else "",
        intent.labels(role, party.region) if role and intent else {},
    )


def _ends(tried: Tried, decision: Decision) -> Iterator[str]:
    """The ends that explain the decision: the first that denies, or both that allow."""
    ends = (("egress", tried.source, decision.egress), ("ingress", tried.target, decision.ingress))
    for direction, party, end in ends:
        if decision.allowed or not end.allowed:
            yield f"{direction}: {_rule(end, party.region)}"
            if not decision.allowed:
                return


def _rule(end: EndDecision, region: str) -> str:
    known = _END_WORDS.get(end.decider)
    if known is not None:
        return known.format(region=region or "no region")
    if end.decider.startswith("tier/"):
        return f"no rule of {region} allows it ({end.decider})"
    if end.decider.startswith("profile/"):
        return f"no policy of {region} selects it"
    return f"rule {end.decider} of {region}"
