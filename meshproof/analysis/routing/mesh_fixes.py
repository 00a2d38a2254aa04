"""The fixes for Cilium Cluster Mesh. Their source is the Helm chart and the CLI of Cilium 1.19.4."""

from collections.abc import Iterator
from dataclasses import dataclass

from meshproof.analysis.kubectl import require_object
from meshproof.model.advice import (
    Advice,
    CiliumUpgrade,
    Command,
    Fix,
    FixKind,
    Kubectl,
    MeshConnect,
    NextCheck,
    Precondition,
    RunCronJob,
)
from meshproof.model.facts import Inventory, Node, Pod, Service
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan, mesh_name

KVSTORE = "clustermesh-apiserver"
MAX_ENDPOINTS = 3
"""The nodes whose addresses one cluster is given for another's NodePort. With one, that node's loss cuts them apart."""

_CERTGEN = f"{KVSTORE}-generate-certs"
_CA_AS_VALUES = '{"tls": {"ca": {"cert": "{{index .data "ca.crt"}}", "key": "{{index .data "ca.key"}}"}}}'
"""A Go template that prints the CA's Secret as Helm values. The chart would overwrite a copy of the Secret."""


def ready_kvstores(inventory: Inventory) -> list[Pod]:
    """Return the Ready pods of clustermesh-apiserver in all clusters."""
    return [pod for pod in inventory.pods if pod.ready and ("k8s-app", KVSTORE) in pod.labels]


@dataclass(frozen=True)
class MeshFixes:
    """Builds fixes for a Cluster Mesh. A fix has no commands if the inventory has no Cilium agent of its cluster."""

    plan: Plan
    inventory: Inventory

    def use_ca_of(self, source: str, region: str) -> Fix:
        """Return the fix that gives `region` the Cilium CA of the cluster `source`: a Helm upgrade, then restarts.

        The upgrade reissues the certificates, unless a CronJob is to do that, as after `cilium clustermesh enable`.
        etcd is restarted because it loads a new certificate by itself, but keeps its trusted CA. The agents are
        restarted because one that reconnects before the kubelet has updated its Secret keeps the old CA too.
        """
        namespace = self._namespace(region)
        read_ca = Kubectl(
            source, ("get", "secret", "cilium-ca", "-o", f"go-template={_CA_AS_VALUES}"), self._namespace(source)
        )
        restart = (
            Kubectl(region, ("rollout", verb, workload), namespace)
            for workload in (f"deployment/{KVSTORE}", "daemonset/cilium")
            for verb in ("restart", "status")
        )
        text = (
            f"In {region}, set the Helm values `tls.ca.cert` and `tls.ca.key` to the Secret cilium-ca of {source}, "
            f"with `--reuse-values`. Run the CronJob {_CERTGEN}, if there is one. Then restart {KVSTORE}, and "
            "after it the agents."
        )
        upgrade = CiliumUpgrade(region, namespace, values_from=read_ca)
        commands = self._guarded(region, upgrade, RunCronJob(region, namespace, _CERTGEN), *restart)
        return Fix(FixKind.MESH_CA, text, commands)

    def install_api_server(self, region: str) -> Advice:
        """Return the advice for a cluster without clustermesh-apiserver.

        The fix uses a NodePort. A load balancer gets no fix, because it would be public without the cloud's
        annotations.
        """
        for planned in self.plan.regions:
            if (service := self.service(planned.name)) and service.kind != "NodePort":
                return NextCheck(
                    f"Compare the Helm values `clustermesh.*` of {region} with those of the other clusters, including "
                    f"the annotations that keep a Service of type {service.kind} internal."
                )
        values = (
            "clustermesh.useAPIServer=true",
            "clustermesh.config.enabled=true",
            "clustermesh.apiserver.service.type=NodePort",
        )
        text = (
            f"In {region}, set the Helm values {format_list(f'`{value}`' for value in values)}, with `--reuse-values`."
        )
        namespace = self._namespace(region)
        is_absent = require_object(region, namespace, f"deployment.apps/{KVSTORE}", exists=False)
        return Fix(
            FixKind.MESH_API_SERVER, text, self._guarded(region, is_absent, CiliumUpgrade(region, namespace, values))
        )

    def connect(self, region: str, remote: str) -> Advice:
        """Return the advice for a cluster, `region`, that has no address for the kvstore of the cluster `remote`.

        The fix uses Cilium's CLI, because Helm's `--set` would replace the whole list of remote clusters.
        """
        name, service = mesh_name(self.plan.region(remote)), self.service(remote)
        addresses = [str(node.internal_ip) for node in self._ready_nodes(remote)[:MAX_ENDPOINTS]]
        if not (service and service.kind == "NodePort" and service.node_ports and addresses):
            return NextCheck(f"Look for {name} in the Helm value `clustermesh.config.clusters` of {region}.")
        port = service.node_ports[0]
        entry = f"{{name: {name}, port: {port}, ips: [{', '.join(addresses)}]}}"
        text = (
            f"In {region}, add `{entry}` to the Helm value `clustermesh.config.clusters`, and keep the other entries."
        )
        endpoints = tuple(f"{address}:{port}" for address in addresses)
        command = MeshConnect(region, self._namespace(region), remote, endpoints)
        return Fix(FixKind.MESH_CONNECTION, text, self._guarded(region, command))

    def service(self, region: str) -> Service | None:
        """Return the Service of a region's kvstore, if it has one."""
        return next(
            (service for service in self.inventory.services if (service.region, service.name) == (region, KVSTORE)),
            None,
        )

    def _ready_nodes(self, region: str) -> list[Node]:
        return [node for node in self.inventory.nodes if node.region == region and node.ready and node.internal_ip]

    def _pod(self, region: str, app: str) -> Pod | None:
        pods = (pod for pod in self.inventory.pods if pod.region == region and not pod.terminating)
        labelled = (pod for pod in pods if ("k8s-app", app) in pod.labels)
        return next((pod for pod in labelled if pod.host_network or app == KVSTORE), None)

    def _namespace(self, region: str) -> str:
        agent = self._pod(region, "cilium")
        return agent.namespace if agent else ""

    def _guarded(self, region: str, *commands: Command) -> tuple[Command, ...]:
        return (*self._unchanged_release(region), *commands) if self._namespace(region) else ()

    def _unchanged_release(self, region: str) -> Iterator[Precondition]:
        """Yield preconditions that the observed Cilium pods still exist, as a sign of an unchanged Helm release.

        meshproof cannot read a release, but a change of it replaces these pods.
        """
        for app in ("cilium", KVSTORE):
            if pod := self._pod(region, app):
                yield require_object(region, pod.namespace, f"pod/{pod.name}", exists=True)
