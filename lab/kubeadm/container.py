"""PID 1 of a lab: build the fabric, boot the nodes, install Kubernetes and apply the workloads."""

import os
import sys
from functools import partial

from meshproof.lab.kube.reader import UnreadableError
from meshproof.lab.kubeadm import addons, nodes, readiness, rootfs, workloads
from meshproof.lab.kubeadm.settings import InstallStage, KubeadmSettings
from meshproof.lab.network import fabric
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.runtime.supervisor import ContainerConfig, StartError, Supervisor
from meshproof.lab.topology import INTERNET, LabNode, LabRegion
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.fleet import LAB_LABEL
from meshproof.provision.bootstrap.cluster import bootstrap
from meshproof.provision.bootstrap.ssh import RemoteHost
from meshproof.provision.cluster_spec import ClusterSpec
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import NoProgress
from meshproof.provision.steps import Step, StepRunner


class LabContainer:
    """PID 1 of the namespaces that hold the local test clusters. It starts their processes and supervises them."""

    def __init__(self, config: ContainerConfig) -> None:
        self._supervisor = Supervisor(config)
        self._listeners = config.listeners
        self._folder = LabFolder(config.folder)
        self._topology = self._folder.topology()
        self._settings = KubeadmSettings.read(self._folder)

    def run(self) -> None:
        """Start the lab and block until it stops."""
        self._supervisor.run(partial(self._supervisor.fork, "fabric", self._build_fabric, self._start_nodes))

    def _build_fabric(self) -> None:
        fabric.build(self._topology)
        self._supervisor.record(Stage.FABRIC)
        if self._topology.cni is Cni.NATIVE and self._settings.until != InstallStage.KUBERNETES:
            fabric.add_native_routes(self._topology)
        nodes.write_disks(self._folder, self._topology)

    def _start_nodes(self) -> None:
        start, folder = self._supervisor.start, str(self._folder.path)
        start("internet", "meshproof.lab.network.internet")
        start("resolver", "meshproof.lab.network.resolver", str(self._topology.plan.dns.external_name))
        if self._topology.wide_area:
            start("wide-area", "meshproof.lab.network.wide_area", folder)
        if self._topology.encapsulation is Encapsulation.IPIP:
            start("ipip", "meshproof.lab.kubeadm.ipip", *(node.netns for node in self._topology.nodes))
        start("agents", "meshproof.lab.kubeadm.agents", folder, *map(str, self._listeners), listeners=True)
        for node in self._topology.nodes:
            self._supervisor.fork(node.name, partial(self._run_node, node))
        self._supervisor.fork("bootstrap", self._install)

    def _run_node(self, node: LabNode) -> None:
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        argv = nodes.command(node, self._settings)
        os.execvp(argv[0], argv)  # noqa: S606 - no shell needed

    def _install(self) -> None:
        try:
            with netns.inside(INTERNET):  # the steps' threads inherit it and end before it is left
                self._bootstrap()
                if self._settings.until == InstallStage.WORKLOADS:
                    addons.install(self._folder, self._topology, "cni")
                    workloads.install(self._folder)
                    addons.install(self._folder, self._topology, "cockroachdb", "policy")
            self._supervisor.record(Stage.API)
            if self._settings.until == InstallStage.WORKLOADS:
                readiness.await_mesh(self._folder, self._topology)
        except (ProvisionError, readiness.NotReadyError, UnreadableError) as error:
            raise StartError(str(error)) from None
        self._supervisor.record(Stage.READY)

    def _bootstrap(self) -> None:
        clusters = [self._cluster(region) for region in self._topology.regions]
        if self._settings.until != InstallStage.NODES:
            bootstrap(clusters, self._folder.path, NoProgress())
            return
        StepRunner(self._folder.logs, NoProgress()).run(
            Step("wait for SSH", host.name, RemoteHost.of(host, self._folder.path / "host-keys" / host.name).wait)
            for cluster in clusters
            for host in cluster.hosts
        )

    def _cluster(self, region: LabRegion) -> ClusterSpec:
        plans = [other.plan for other in self._topology.regions]
        return ClusterSpec(
            name=region.name,
            hosts=tuple(nodes.ssh_host(self._folder, node) for node in region.nodes),
            pod_cidr=region.plan.pod_cidr,
            service_cidr=region.plan.service_cidr,
            cluster_domain=region.plan.cluster_domain,
            version=rootfs.KUBERNETES,
            node_prefix=region.plan.block_size,
            native_routing=self._topology.cni is Cni.NATIVE and self._settings.until == InstallStage.WORKLOADS,
            no_snat=tuple(cidr for plan in plans for cidr in (*plan.node_cidrs, plan.pod_cidr, plan.service_cidr)),
            node_labels=((LAB_LABEL, self._topology.name),),
        )


if __name__ == "__main__":
    LabContainer(ContainerConfig.from_json(sys.argv[1])).run()
