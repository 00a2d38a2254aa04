"""The steps of Cilium Cluster Mesh, each left out or mistyped in one region."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from meshproof.lab.admin import CNI_AGENTS, LabAdmin, wait_for
from meshproof.lab.cilium.pki import create_mesh_pki, mesh_secrets
from meshproof.lab.cilium.settings import ADMIN_SECRET, CLUSTERMESH_SECRET, REMOTE_SECRET, SERVER_SECRET
from meshproof.lab.network.cloud import TCP
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.facts import SecurityRule
from meshproof.model.layer import Layer
from meshproof.model.setup import SetupStep
from tests.trials.faults.model import Delete, Fault, Patch, Step
from tests.trials.faults.steps.cilium import (
    DEPLOYMENTS,
    KVSTORE,
    RESTART_TIMEOUT,
    SYSTEM,
    CleanUpIdentities,
    WithRestart,
    kvstores_run_on,
    reconfigure_agents,
    tunnel_map_has,
)
from tests.trials.faults.steps.cloud import add_rule
from tests.trials.faults.steps.node import cannot_connect
from tests.trials.faults.steps.objects import EditObject, EditSecret

_AGENTS = CNI_AGENTS[Cni.CILIUM_CLUSTERMESH]


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the set-up of Cilium Cluster Mesh."""
    first, second, third = lab.regions
    yield Fault(
        name="setup-cluster-ids",
        summary=f"{second.name} was installed with the cluster id of {first.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-001",
        steps=(CleanUpIdentities(second.name), reconfigure_agents(second, "cluster-id", first.plan.cluster_id)),
        database=True,
        names=(f"share cluster id {first.plan.cluster_id}", rf"`cluster\.id=\d+` for {second.name}"),
        left_out=SetupStep.CLUSTER_IDS,
    )
    yield Fault(
        name="setup-mesh-ca",
        summary=f"{third.name} was installed with a CA of its own",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-006",
        steps=(WithRestart(WithRestart(UseOwnCa(third), third.name, KVSTORE), third.name),),
        database=True,
        names=("different CAs", f"In {third.name}, set the Helm values `tls.ca.cert`"),
        left_out=SetupStep.MESH_CA,
    )
    yield Fault(
        name="setup-mesh-api-server",
        summary=f"Cluster Mesh was not enabled in {third.name}",
        layer=Layer.AVAILABILITY,
        requirement="MESH-CP-001",
        steps=(Delete(third.name, f"{DEPLOYMENTS}/{KVSTORE}"), Delete(third.name, f"{SYSTEM}/services/{KVSTORE}")),
        confirm=kvstores_run_on(third, []),
        database=True,
        names=(f"In {third.name}, set the Helm values `clustermesh.useAPIServer=true`",),
        left_out=SetupStep.MESH_API_SERVER,
    )
    yield Fault(
        name="setup-mesh-firewall",
        summary=f"the firewall of {first.name} has no rule for its clustermesh-apiserver",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-006",
        steps=(_close_kvstore(lab, first),),
        confirm=cannot_connect(second.nodes[0], first.nodes[0].address, first.kvstore_port),
        database=True,
        names=(rf"allow TCP {first.kvstore_port} from [\d./]+ and [\d./]+ to [\d./]+\.",),
        left_out=SetupStep.MESH_FIREWALL,
    )
    yield Fault(
        name="setup-mesh-connections",
        summary=f"{second.name} was not connected to {first.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-006",
        steps=_disconnect(second, first),
        confirm=tunnel_map_has(second.nodes[0], first.nodes[0].block, None),
        database=True,
        names=(
            re.escape(f"{second.name} is not connected to {first.name}"),
            f"In {second.name}, add `{{name: {first.plan.cluster_name}, ",
        ),
        left_out=SetupStep.MESH_CONNECTIONS,
    )


def _close_kvstore(lab: LabTopology, region: LabRegion) -> Step:
    """The step also restarts etcd, to end existing connections."""
    remote = tuple(other.plan.node_cidr for other in lab.regions if other is not region)
    rule = SecurityRule("Deny", False, TCP, remote, (region.kvstore_port, region.kvstore_port), priority=400)
    return WithRestart(add_rule(lab, region, rule), region.name, KVSTORE)


def _disconnect(region: LabRegion, remote: LabRegion) -> tuple[Step, ...]:
    def without_aliases(agents: dict[str, Any]) -> dict[str, Any]:
        aliases = agents["spec"]["template"]["spec"]["hostAliases"]
        kept = [alias for alias in aliases if remote.kvstore_host not in alias["hostnames"]]
        return {"spec": {"template": {"spec": {"hostAliases": kept}}}}

    name = str(remote.plan.cluster_name)
    return (
        EditSecret(region.name, f"{SYSTEM}/secrets/{CLUSTERMESH_SECRET}", lambda *_: {name: None}),
        RollOutAgents(EditObject(region.name, _AGENTS, without_aliases), region.name),
    )


@dataclass(frozen=True)
class RollOutAgents:
    """A fault step that changes the Cilium DaemonSet, and waits until all its pods are replaced and Ready."""

    change: Step
    region: str

    def apply(self, admin: LabAdmin) -> Any:
        """Apply the wrapped step, wait for the Cilium agents' rollout, and return the step's saved state."""
        saved = self.change.apply(admin)
        self._wait(admin)
        return saved

    def heal(self, admin: LabAdmin, saved: Any) -> None:
        """Revert the wrapped step, and wait for the Cilium agents' rollout."""
        self.change.heal(admin, saved)
        self._wait(admin)

    def _wait(self, admin: LabAdmin) -> None:
        def is_complete() -> bool:
            agents = admin.get(self.region, _AGENTS) or {}
            status = agents["status"]
            counts = {status.get(key) for key in ("desiredNumberScheduled", "updatedNumberScheduled", "numberReady")}
            return status.get("observedGeneration") == agents["metadata"]["generation"] and len(counts) == 1

        wait_for(is_complete, 2 * RESTART_TIMEOUT, f"the rollout of the agents in {self.region}")


@dataclass(frozen=True)
class UseOwnCa:
    """A fault step that reissues a cluster's Cluster Mesh certificates from a new CA with the shared CA's name."""

    region: LabRegion

    def apply(self, admin: LabAdmin) -> list[tuple[Patch, dict[str, Any]]]:
        """Put certificates from a new CA in the Cluster Mesh TLS Secrets; return (patch, previous Secret) pairs."""
        cluster = str(self.region.plan.cluster_name)
        with TemporaryDirectory() as folder:
            secrets = mesh_secrets(create_mesh_pki(Path(folder), [cluster]), cluster, {})
        data = {secret["metadata"]["name"]: secret["data"] for secret in secrets}
        patches = [
            Patch(self.region.name, f"{SYSTEM}/secrets/{name}", {"data": data[name]})
            for name in (SERVER_SECRET, ADMIN_SECRET, REMOTE_SECRET)
        ]
        return [(patch, patch.apply(admin)) for patch in patches]

    def heal(self, admin: LabAdmin, saved: list[tuple[Patch, dict[str, Any]]]) -> None:
        """Restore the cluster's original Cluster Mesh TLS Secrets."""
        for patch, before in saved:
            patch.heal(admin, before)
