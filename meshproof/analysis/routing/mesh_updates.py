"""Explain why a Cilium cluster receives no updates from another, without access to its agents."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from meshproof.analysis.firewall_rules import check_rules
from meshproof.analysis.routing.mesh_fixes import KVSTORE, MeshFixes, ready_kvstores
from meshproof.model.advice import Advice, Kubectl, NextCheck
from meshproof.model.facts import DatastoreProbe, Federation, Inventory, ProbeOutcome
from meshproof.model.facts.findings import OUTCOME_TEXT
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list
from meshproof.model.layer import Layer
from meshproof.model.plan import mesh_name
from meshproof.model.setup import SetupStep

Pair = tuple[str, str]
"""The region that reads, and the region whose kvstore it reads."""


@dataclass(frozen=True)
class Explanation:
    """The likely reason why a Cilium cluster receives no Cluster Mesh updates from another, with advice.

    Attributes:
        advice: None if the facts suggest nothing more specific than the requirement's general advice.
        step: the step of the set-up that is likely to be missing or wrong.
        needs_control: the cause holds only if something else shows that the global Service test works in this mesh.
    """

    cause: str
    advice: Advice | None = None
    step: SetupStep | None = None
    layer: Layer | None = None
    needs_control: bool = False


@dataclass(frozen=True)
class MeshUpdates:
    """Explains missing Cluster Mesh updates from probe results and API objects, without access to Cilium's agents."""

    fleet: Fleet
    inventory: Inventory
    federation: Federation

    @cached_property
    def working(self) -> frozenset[Pair]:
        """The (local, remote) regions for which a local node reached the remote backends of a new global Service."""
        trials = self.federation.balance
        return frozenset(
            (trial.region, name) for trial in trials for name, _ in trial.served_by if name != trial.region
        )

    def explain(self, local: str, remote: str) -> Explanation:
        """Return why the region `local` receives no updates from `remote`."""
        rules: Sequence[Callable[[str, str], Explanation | None]] = (
            self._kvstore_is_down,
            self._kvstore_is_unreachable,
            self._authorities_differ,
            self._address_is_missing,
        )
        explanations = filter(None, (rule(local, remote) for rule in rules))
        return next(explanations, None) or replace(self._side_at_fault(local, remote), needs_control=True)

    def _kvstore_is_down(self, local: str, remote: str) -> Explanation | None:
        ready = {pod.region for pod in ready_kvstores(self.inventory)}
        if not ready or self.inventory.gaps:  # the mesh may use external kvstores
            return None
        for region in (remote, local):  # with KVStoreMesh, the agents read the local one
            if region not in ready:
                workload = Kubectl(region, ("get", "deployments,pods", "-A", "-l", f"k8s-app={KVSTORE}"))
                advice = NextCheck(
                    f"Check the replicas of the Deployment {KVSTORE} in {region}, and its pods.", workload
                )
                return Explanation(f"no replica of {KVSTORE} is Ready in {region}", advice, layer=Layer.CONTROL)
        return None

    def _authorities_differ(self, local: str, remote: str) -> Explanation | None:
        """Explain missing updates by different CAs; None if they are the same, or either direction works."""
        issuers = {cert.region: (cert.issuer, cert.issuer_key) for cert in self.federation.certificates}
        if len({issuers[region] for region in (local, remote) if region in issuers}) < 2:
            return None
        if not self.working.isdisjoint({(local, remote), (remote, local)}):
            return None
        cause = f"the certificates of {KVSTORE} in {local} and {remote} are from different CAs"
        # The file names no CA, but asks for connected clusters. So a CA is right if all that are connected have it.
        connected = sorted({region for pair in self.working for region in pair})
        proven = {issuers.get(region) for region in connected}
        region = remote if issuers[local] in proven else local
        if len(proven) != 1 or None in proven:
            advice = NextCheck(
                f"Compare the CAs that {local} and {remote} trust with those that issue their certificates."
            )
            return Explanation(cause, advice, SetupStep.MESH_CA)
        return Explanation(cause, self._fixes.use_ca_of(connected[0], region), SetupStep.MESH_CA)

    def _failed_probes(self, local: str, remote: str) -> list[DatastoreProbe]:
        """Return the TCP probes from `local` to the kvstore of `remote` if all are known to have failed; else []."""
        name = mesh_name(self.fleet.plan.region(remote))
        probes = [probe for probe in self.federation.connects if (probe.region, probe.remote) == (local, name)]
        return probes if all(probe.outcome in OUTCOME_TEXT for probe in probes) else []

    def _kvstore_is_unreachable(self, local: str, remote: str) -> Explanation | None:
        if not (probes := self._failed_probes(local, remote)):
            return None
        endpoints = format_list(f"{probe.address}:{probe.port} ({OUTCOME_TEXT[probe.outcome]})" for probe in probes)
        cause = f"a pod on {probes[0].node} cannot connect to the Service {KVSTORE} of {remote} at {endpoints}"
        plan = self.fleet.plan
        nodes = {node.internal_ip for node in self.inventory.registered_nodes if node.region == remote}
        service = self._fixes.service(remote)
        is_node_port = service is not None and service.kind == "NodePort"  # a load balancer has its own address
        if is_node_port and nodes and nodes.isdisjoint(probe.address for probe in probes):
            compare = f"Compare the Helm value `clustermesh.config.clusters` of {local} with the nodes of {remote}."
            advice = NextCheck(compare)
            return Explanation(f"{cause}; no node of {remote} has such an address", advice, SetupStep.MESH_CONNECTIONS)
        if backends := [f"{pod.name} on {pod.node}" for pod in ready_kvstores(self.inventory) if pod.region == remote]:
            cause += f"; Ready: {format_list(backends)}"
        outcomes = {
            reader.name: {probe.outcome for probe in self._failed_probes(reader.name, remote)}
            for reader in plan.others(remote)
        }
        if all(seen == {ProbeOutcome.REFUSED} for seen in outcomes.values()):
            return Explanation(cause, step=SetupStep.MESH_API_SERVER)
        dropped = [reader for reader, seen in outcomes.items() if seen == {ProbeOutcome.DROPPED}]
        if local not in dropped:
            return Explanation(cause)
        rule = check_rules(plan, f"TCP {probes[0].port}", ((source, remote) for source in dropped))
        return Explanation(cause, NextCheck(rule), SetupStep.MESH_FIREWALL, Layer.UNDERLAY)

    def _address_is_missing(self, local: str, remote: str) -> Explanation | None:
        """Explain missing updates by a missing hostAlias; None if the cluster may use a DNS name instead."""
        aliases, name = dict(self.federation.aliases), mesh_name(self.fleet.plan.region(remote))
        if local not in aliases or name in aliases[local]:
            return None
        kinds = {
            service.kind for service in self.inventory.services if (service.region, service.name) == (remote, KVSTORE)
        }
        if "NodePort" not in kinds and not any(name in names for names in aliases.values()):
            return None
        cause = f"Cluster Mesh in {local} is not connected to {remote}: Cilium's pods have no hostAliases for {name}"
        if others := self._other_aliases(local, remote):
            advice = NextCheck(
                f"In {local}, the hostAliases for {format_list(others)} lead to nodes of {remote}. Compare that name "
                f"with `regions[].cluster_name` in the environment file, which has {name}."
            )
            return Explanation(cause, advice, SetupStep.MESH_CONNECTIONS)
        return Explanation(cause, self._fixes.connect(local, remote), SetupStep.MESH_CONNECTIONS)

    def _other_aliases(self, local: str, remote: str) -> list[str]:
        """Return the names under which the hostAliases of `local` have the address of a node of `remote`."""
        nodes = {node.internal_ip for node in self.inventory.registered_nodes if node.region == remote}
        aliases = self.federation.alias_addresses
        return [name for region, name, addresses in aliases if region == local and not nodes.isdisjoint(addresses)]

    @property
    def _fixes(self) -> MeshFixes:
        return MeshFixes(self.fleet.plan, self.inventory)

    def _side_at_fault(self, local: str, remote: str) -> Explanation:
        """Explain missing updates by the end that is likely at fault, judging by the cluster pairs that work."""
        if (local, remote) in self.working:
            return Explanation(
                f"other nodes of {local} receive them, so the agents on these nodes are disconnected or stuck"
            )
        readers = sorted(reader for reader, source in self.working if source == remote)
        sources = sorted(source for reader, source in self.working if reader == local)
        if readers and not sources:
            evidence = f"{local} reads no cluster, while {format_list(readers)} can read {remote}"
            suspects = "Secret cilium-clustermesh, client certificate, trusted CA or KVStoreMesh"
            cause = f"the {suspects} of {local} is at fault: {evidence}"
            return Explanation(cause, _check_handshake(local), SetupStep.MESH_CA)
        if sources and not readers:
            evidence = f"no cluster reads {remote}, while {local} can read {format_list(sources)}"
            cause = f"the {KVSTORE} of {remote}, or its certificate, is at fault: {evidence}"
            return Explanation(cause, _check_handshake(remote), SetupStep.MESH_CA)
        cause = f"{local} has the wrong name, address, port or certificates for the Cluster Mesh kvstore of {remote}"
        advice = NextCheck(f"Read which step of the connection from {local} to {remote} fails: the name, TCP or TLS.")
        return Explanation(cause, advice, SetupStep.MESH_CONNECTIONS)


def _check_handshake(region: str) -> NextCheck:
    return NextCheck(
        "Read which step of the connection fails. If no cluster is configured, check the Secret cilium-clustermesh. "
        f"If it is TLS, compare the certificates of {KVSTORE} in {region} with the other clusters' CA, and the age of "
        "its pods with theirs: etcd keeps its trusted CA while it runs, and an agent can too."
    )
