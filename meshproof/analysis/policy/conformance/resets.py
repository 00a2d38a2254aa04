"""Interpret TCP resets, which both a closed port and a packet filter can send."""

from dataclasses import replace

from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import Enforcement, FlowTrial, PeerKind, ProbeMode, ProbeOutcome
from meshproof.model.formatting import grouped
from meshproof.model.plan import DATABASE

UNEXPLAINED_RESET = "the pod refuses declared connections, so a reset may come from a closed port or from a filter"

_Ports = set[tuple[int, int]]
"""(index of the target, port)."""


class Resets:
    """Tells from the policy probes whether each target's TCP resets come from a closed port or a packet filter.

    Attributes:
        filtered: the targets for which a filter answers denied connections with a reset. One of their ports resets a
            pod without a role, while it accepts every declared connection.
        refusing: the real database pods that refuse a declared connection.
    """

    def __init__(self, enforcement: Enforcement) -> None:
        self._participants = enforcement.participants
        direct = [trial for trial in enforcement.trials if (trial.protocol, trial.mode) == ("TCP", ProbeMode.DIRECT)]
        declared = [trial for trial in direct if self._is_declared(trial)]
        accepted = _ports([trial for trial in declared if trial.outcome is ProbeOutcome.OPEN])
        failed = _ports([trial for trial in declared if trial.outcome is not ProbeOutcome.OPEN])
        unauthorized = _ports([trial for trial in direct if self._resets_pod_without_role(trial)])
        # A closed port would accept nobody, and policy would keep a pod without a role from reaching it.
        self._behind_filter = accepted | unauthorized
        servers = ((self._participants[target], port) for target, port in accepted)
        self._serving_regions = grouped(((pod.role, port), pod.region) for pod, port in servers)
        real_pods = (pod for pod in self._participants if pod.kind is PeerKind.MEMBER)
        self._real_pods = grouped(((pod.role, pod.region), pod.address) for pod in real_pods)
        self.filtered = {target for target, _ in (unauthorized & accepted) - failed}
        refused = {trial.target for trial in declared if self._is_refused_by_real_pod(trial)}
        self.refusing = {target for target in refused if self._participants[target].role == DATABASE}

    def interpret(self, trial: FlowTrial) -> FlowTrial:
        """Return a probe with its TCP reset reclassified as blocked or inconclusive, unless the target sent it."""
        if (trial.protocol, trial.outcome) != ("TCP", ProbeOutcome.REFUSED):
            return trial
        if self._is_declared(trial):
            return self._interpret_declared(trial)
        if trial.icmp or trial.target in self.filtered:  # a closed TCP port sends no ICMP error
            return replace(trial, outcome=ProbeOutcome.PROHIBITED)
        return _undecided(trial) if trial.target in self.refusing else trial

    def _interpret_declared(self, trial: FlowTrial) -> FlowTrial:
        if not self._is_refused_by_real_pod(trial):
            return trial
        if trial.icmp or (trial.target, trial.port) in self._behind_filter:
            return replace(trial, received=False)
        if trial.target in self.refusing:
            return _undecided(trial)
        # Unlike those of the database, the pods of another role need not all serve each of its ports.
        target = self._participants[trial.target]
        serving_regions = self._serving_regions.get((target.role, trial.port), ())
        if target.region in serving_regions:
            return trial
        # Of several pods only a sample is probed, so another one may serve the port.
        is_only_pod = set(self._real_pods[target.role, target.region]) == {target.address}
        return replace(trial, received=False) if serving_regions and is_only_pod else _undecided(trial)

    def _is_declared(self, trial: FlowTrial) -> bool:
        """Return whether a probe tests a flow that must be allowed, rather than one that must be denied.

        Its source then has a policy role, and no second, allowed probe (positive control) accompanies it.
        """
        return trial.control is None and bool(self._participants[trial.source].role)

    def _is_refused_by_real_pod(self, trial: FlowTrial) -> bool:
        target = self._participants[trial.target]
        return trial.outcome is ProbeOutcome.REFUSED and target.kind is PeerKind.MEMBER and not target.idle

    def _resets_pod_without_role(self, trial: FlowTrial) -> bool:
        is_reset = trial.outcome is ProbeOutcome.REFUSED and not trial.icmp
        return is_reset and self._participants[trial.source].kind is PeerKind.NO_ROLE


@cached_on_facts
def resets_of(enforcement: Enforcement) -> Resets:
    """Return the analysis of the probes' TCP resets. All checks of the same facts share it."""
    return Resets(enforcement)


def _ports(trials: list[FlowTrial]) -> _Ports:
    return {(trial.target, trial.port) for trial in trials}


def _undecided(trial: FlowTrial) -> FlowTrial:
    return replace(trial, outcome=ProbeOutcome.INCONCLUSIVE, detail=UNEXPLAINED_RESET)
