"""Explain why a Cilium cluster receives no updates from another, without access to its agents."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from meshproof.analysis.firewall_rules import allow_rules
from meshproof.model.facts import DatastoreProbe, Federation, Inventory, ProbeOutcome
from meshproof.model.facts.findings import OUTCOME_TEXT
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list, grouped
from meshproof.model.layer import Layer
from meshproof.model.plan import mesh_name
from meshproof.model.setup import SetupStep

KVSTORE = "clustermesh-apiserver"

Pair = tuple[str, str]
"""The region that reads, and the region whose kvstore it reads."""


@dataclass(frozen=True)
class Explanation:
    """The likely cause of missing updates.

    Attributes:
        remedy: whole sentences; none if the facts leave all branches of the requirement's remedy.
        step: the step of the set-up that is likely to be missing or wrong.
        needs_control: it holds only if something else shows that the test of a global Service works in this mesh.
    """

    cause: str
    remedy: tuple[str, ...] = ()
    step: SetupStep | None = None
    layer: Layer | None = None
    needs_control: bool = False


@dataclass(frozen=True)
class MeshUpdates:
    """The facts of the tier `probes` about Cluster Mesh."""

    fleet: Fleet
    inventory: Inventory
    federation: Federation

    @cached_property
    def working(self) -> frozenset[Pair]:
        """The pairs in which some node uses the other cluster's backends of a new global Service."""
        trials = self.federation.balance
        return frozenset((each.region, name) for each in trials for name, _ in each.served_by if name != each.region)

    def explain(self, pairs: Sequence[Pair]) -> Mapping[Pair, Explanation]:
        """Explain each pair. All that lack one step get its whole remedy, because a report prints only the first."""
        found = {pair: self._explain(*pair) for pair in pairs}
        sentences = grouped((each.step, sentence) for each in found.values() for sentence in each.remedy)
        return {
            pair: replace(each, remedy=tuple(dict.fromkeys(sentences[each.step]))) if each.step else each
            for pair, each in found.items()
        }

    def _explain(self, local: str, remote: str) -> Explanation:
        rules: Sequence[Callable[[str, str], Explanation | None]] = (
            self._kvstore_is_down,
            self._authorities_differ,
            self._kvstore_is_unreachable,
            self._address_is_missing,
        )
        explanations = filter(None, (rule(local, remote) for rule in rules))
        return next(explanations, None) or replace(self._side_at_fault(local, remote), needs_control=True)

    def _kvstore_is_down(self, local: str, remote: str) -> Explanation | None:
        ready = {pod.region for pod in self.inventory.pods if pod.ready and ("k8s-app", KVSTORE) in pod.labels}
        if not ready or self.inventory.gaps:  # the mesh may use external kvstores
            return None
        for region in (remote, local):  # with KVStoreMesh, the agents read the local one
            if region not in ready:
                remedy = f"Restore the Deployment {KVSTORE} in {region}: check its replicas, and its pods' events."
                return Explanation(f"no replica of {KVSTORE} is Ready in {region}", (remedy,), layer=Layer.CONTROL)
        return None

    def _authorities_differ(self, local: str, remote: str) -> Explanation | None:
        """Different CAs work if each cluster trusts the other's. A connection in either direction shows that."""
        issuers = {each.region: (each.issuer, each.issuer_key) for each in self.federation.certificates}
        if len({issuers[region] for region in (local, remote) if region in issuers}) < 2:
            return None
        if not self.working.isdisjoint({(local, remote), (remote, local)}):
            return None
        shares = Counter(issuers.values())
        source = max(sorted(issuers), key=lambda region: shares[issuers[region]])
        remedy = tuple(
            f"Copy the Secret cilium-ca from {source} to {region}, and reissue the certificates of {KVSTORE} there."
            for region in (local, remote)
            if issuers[region] != issuers[source]
        )
        cause = f"the certificates of {KVSTORE} in {local} and {remote} are from different CAs"
        return Explanation(cause, remedy, SetupStep.MESH_CA)

    def _failed_probes(self, local: str, remote: str) -> list[DatastoreProbe]:
        """Return the connections to a kvstore, unless one of them may have succeeded."""
        name = mesh_name(self.fleet.plan.region(remote))
        probes = [each for each in self.federation.connects if (each.region, each.remote) == (local, name)]
        return probes if all(each.outcome in OUTCOME_TEXT for each in probes) else []

    def _kvstore_is_unreachable(self, local: str, remote: str) -> Explanation | None:
        if not (probes := self._failed_probes(local, remote)):
            return None
        endpoints = format_list(f"{each.address}:{each.port} ({OUTCOME_TEXT[each.outcome]})" for each in probes)
        cause = f"a pod on {probes[0].node} cannot connect to the Service {KVSTORE} of {remote} at {endpoints}"
        plan = self.fleet.plan
        dropped = [each.name for each in plan.others(remote) if self._is_dropped(each.name, remote)]
        if local not in dropped:
            return Explanation(cause)
        rule = allow_rules(plan, f"TCP {probes[0].port}", ((source, remote) for source in dropped))
        return Explanation(cause, (rule,), SetupStep.MESH_FIREWALL, Layer.UNDERLAY)

    def _is_dropped(self, local: str, remote: str) -> bool:
        return {each.outcome for each in self._failed_probes(local, remote)} == {ProbeOutcome.DROPPED}

    def _address_is_missing(self, local: str, remote: str) -> Explanation | None:
        """A cluster can also be given a DNS name, so this rests on the other clusters or on the Service's type."""
        aliases, name = dict(self.federation.aliases), mesh_name(self.fleet.plan.region(remote))
        if local not in aliases or name in aliases[local]:
            return None
        kinds = {each.kind for each in self.inventory.services if (each.region, each.name) == (remote, KVSTORE)}
        if "NodePort" not in kinds and not any(name in names for names in aliases.values()):
            return None
        cause = f"Cluster Mesh in {local} is not connected to {remote}: Cilium's pods have no hostAliases for {name}"
        return Explanation(cause, (self._connect(local, remote),), SetupStep.MESH_CONNECTIONS)

    def _connect(self, *regions: str) -> str:
        """The command configures both directions."""
        first, second = (self.fleet.cluster(region).context or region for region in sorted(regions))
        return f"Run `cilium clustermesh connect --context {first} --destination-context {second}`."

    def _side_at_fault(self, local: str, remote: str) -> Explanation:
        """Use the pairs of clusters that do exchange updates."""
        if (local, remote) in self.working:
            return Explanation(
                f"other nodes of {local} receive them, so the agents on these nodes are disconnected or stuck"
            )
        readers = sorted(reader for reader, source in self.working if source == remote)
        sources = sorted(source for reader, source in self.working if reader == local)
        if readers and not sources:
            evidence = f"{local} reads no cluster, while {format_list(readers)} can read {remote}"
            cause = f"the client certificate, trusted CA or KVStoreMesh of {local} is at fault: {evidence}"
            return Explanation(cause, (_reissue("remote", local),), SetupStep.MESH_CA)
        if sources and not readers:
            evidence = f"no cluster reads {remote}, while {local} can read {format_list(sources)}"
            cause = f"the {KVSTORE} of {remote}, or its certificate, is at fault: {evidence}"
            return Explanation(cause, (_reissue("server", remote),), SetupStep.MESH_CA)
        cause = f"{local} has the wrong name, address, port or certificates for the Cluster Mesh kvstore of {remote}"
        return Explanation(cause, (self._connect(local, remote),), SetupStep.MESH_CONNECTIONS)


def _reissue(certificate: str, region: str) -> str:
    return f"Reissue the Secret {KVSTORE}-{certificate}-cert in {region} from the CA of the other clusters."
