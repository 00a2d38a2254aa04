"""Faults in which something is down: each part that a run depends on, in each state that it can have.

They are tried at the default tier only, where the first cause must have the words of `Fault.names`.
"""

from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import dataclass
from itertools import product
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.kube.objects import KubeObject, is_ready
from meshproof.lab.admin import COMMAND_TIMEOUT, FaultError, LabAdmin, wait_for
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from tests.trials.faults.model import Confirm, Create, Fault, NftFilter, Step
from tests.trials.faults.steps.calico import create_policy, disable_session
from tests.trials.faults.steps.cloud import router_location
from tests.trials.faults.steps.database_client import has_failed_over, pod_path
from tests.trials.faults.steps.node import (
    chain,
    drop_in_region,
    drop_on_node,
    hang_process,
    node_is_not_ready,
    run_in_node,
)
from tests.trials.faults.steps.objects import RestartPod
from tests.trials.faults.steps.region import PowerOff, block_api_server
from tests.trials.faults.steps.tunnel import tunnel_of

PREFIX = "down-"
MISSING = "missing"
NODES = "NET-ADDR-013"


@dataclass(frozen=True)
class Workload:
    """A Kubernetes workload to break, with the id of the requirement that must then be violated."""

    resource: str
    namespace: str
    name: str
    requirement: str

    @property
    def path(self) -> str:
        """The workload's API path."""
        return f"/apis/apps/v1/namespaces/{self.namespace}/{self.resource}/{self.name}"


_CNI = {
    Cni.CALICO_BGP: (
        Workload("daemonsets", "calico-system", "calico-node", "MESH-CP-001"),
        Workload("deployments", "calico-system", "calico-typha", "MESH-CP-001"),
        Workload("deployments", "calico-system", "calico-kube-controllers", "MESH-CP-001"),
    ),
    Cni.CILIUM_CLUSTERMESH: (
        Workload("daemonsets", "kube-system", "cilium", "MESH-CP-001"),
        Workload("deployments", "kube-system", "cilium-operator", "MESH-CP-001"),
        Workload("deployments", "kube-system", "clustermesh-apiserver", "MESH-CP-001"),
    ),
}
_PROXY = Workload("daemonsets", "kube-system", "kube-proxy", "NET-POD-008")
_DNS = Workload("deployments", "kube-system", "coredns", "NET-DNS-004")


def _in_pod(**fields: Any) -> Callable[[KubeObject], None]:
    return lambda spec: spec["template"]["spec"].update(fields)


def _in_container(**fields: Any) -> Callable[[KubeObject], None]:
    return lambda spec: spec["template"]["spec"]["containers"][0].update(fields)


def _scale_to_zero(spec: KubeObject) -> None:
    if "replicas" in spec:
        spec["replicas"] = 0
    else:
        spec["template"]["spec"]["nodeSelector"] = {MISSING: "true"}


def _rename_image(spec: KubeObject) -> None:
    container = spec["template"]["spec"]["containers"][0]
    container["image"] = f"lab.test/{MISSING}/{container['image'].rpartition('/')[2]}"


def _mount_missing_secret(spec: KubeObject) -> None:
    pod = spec["template"]["spec"]
    pod.setdefault("volumes", []).append({"name": MISSING, "secret": {"secretName": MISSING}})
    pod["containers"][0].setdefault("volumeMounts", []).append({"name": MISSING, "mountPath": f"/{MISSING}"})


def _add_endless_init_container(spec: KubeObject) -> None:
    pod = spec["template"]["spec"]
    command = ["sh", "-c", "trap exit TERM; sleep infinity & wait"]
    waiting = {"name": "wait", "image": pod["containers"][0]["image"], "command": command}
    pod.setdefault("initContainers", []).append(waiting)


@dataclass(frozen=True)
class Breakage:
    """A way to break a workload.

    Attributes:
        change: edits the `spec` of a workload.
        shown_by: text in the status of an unready pod that shows the breakage is in effect; "" if it leaves no pod.
        named_by: a regular expression for how a report must describe the broken workload.
    """

    name: str
    change: Callable[[KubeObject], None]
    shown_by: str
    named_by: str
    setup: tuple[tuple[str, KubeObject], ...] = ()
    """The collection and the manifest of each object that the change refers to."""


_RUNTIME_CLASS = {
    "apiVersion": "node.k8s.io/v1",
    "kind": "RuntimeClass",
    "metadata": {"name": MISSING},
    "handler": MISSING,
}
_USE_MEMORY = ["sh", "-c", "text=$(yes | head -c 100000000)"]

BREAKAGES = (
    Breakage("at-zero", _scale_to_zero, "", "has 0 replicas|selects no node"),
    Breakage(
        "unschedulable", _in_container(resources={"requests": {"cpu": "999"}}), "Unschedulable", "Insufficient cpu"
    ),
    Breakage("image-missing", _rename_image, "ImagePull", "cannot pull its image"),
    Breakage("secret-missing", _mount_missing_secret, "waiting", f"secret '{MISSING}' not found"),
    Breakage(
        "no-sandbox",
        _in_pod(runtimeClassName=MISSING),
        "waiting",
        "has no pod sandbox",
        setup=(("/apis/node.k8s.io/v1/runtimeclasses", _RUNTIME_CLASS),),
    ),
    Breakage(
        "out-of-memory",
        _in_container(command=_USE_MEMORY, args=[], resources={"limits": {"memory": "32Mi"}}),
        "CrashLoopBackOff",
        "runs out of memory",
    ),
    Breakage("crashes", _in_container(command=["false"], args=[]), "CrashLoopBackOff", "crashes"),
    Breakage("initializing", _add_endless_init_container, "running", "waits for an init container"),
    Breakage("not-ready", _in_container(readinessProbe={"exec": {"command": ["false"]}}), "running", "not Ready"),
)


@dataclass(frozen=True)
class BreakWorkload:
    """A fault step that breaks a workload's spec and replaces its pods, or for a DaemonSet only its pod on `node`."""

    node: LabNode
    workload: Workload
    breakage: Breakage

    @property
    def region(self) -> str:
        """The region of the node."""
        return self.node.region

    def apply(self, admin: LabAdmin) -> KubeObject:
        """Apply the breakage to the workload, replace its pods, and return the previous workload object."""
        before = self._read(admin)
        after = deepcopy(before)
        self.breakage.change(after["spec"])
        if "strategy" in after["spec"]:  # a rolling update would keep the old pods
            after["spec"]["strategy"] = {"type": "Recreate"}
        else:
            after["spec"]["updateStrategy"] = {"type": "OnDelete"}
        self._replace(admin, after)
        return before

    def heal(self, admin: LabAdmin, saved: KubeObject) -> None:
        """Restore the workload."""
        self._replace(admin, saved)

    def has_effect(self, admin: LabAdmin) -> bool:
        """Return whether the breakage is in effect: the old pods are gone, and an unready pod's status has `shown_by`.

        If `breakage.shown_by` is "", return whether the workload has no pod left.
        """
        pods = (admin.get(self.region, self._pods(admin)) or {})["items"]
        if not self.breakage.shown_by:
            return not pods
        if any(pod["metadata"].get("deletionTimestamp") for pod in pods):
            return False
        return any(self.breakage.shown_by in str(pod["status"]) for pod in pods if not is_ready(pod))

    def _replace(self, admin: LabAdmin, workload: KubeObject) -> None:
        admin.replace(self.region, self.workload.path, workload)
        if self.workload.resource == "deployments":
            return
        wait_for(lambda: _is_observed(self._read(admin)), COMMAND_TIMEOUT, f"the controller of {self.workload.name}")
        for pod in (admin.get(self.region, self._pods(admin)) or {})["items"]:
            if pod["spec"].get("nodeName") in (None, self.node.name):
                admin.delete(
                    self.region, f"/api/v1/namespaces/{self.workload.namespace}/pods/{pod['metadata']['name']}"
                )

    def _read(self, admin: LabAdmin) -> KubeObject:
        if workload := admin.get(self.region, self.workload.path):
            return workload
        raise FaultError(f"{self.region}: {self.workload.path} not found")

    def _pods(self, admin: LabAdmin) -> str:
        labels = self._read(admin)["spec"]["selector"]["matchLabels"]
        selector = ",".join(f"{key}%3D{value}" for key, value in labels.items())
        return f"/api/v1/namespaces/{self.workload.namespace}/pods?labelSelector={selector}"


def _is_observed(workload: KubeObject) -> bool:
    return bool(workload["status"].get("observedGeneration") == workload["metadata"]["generation"])


def incidents(lab: LabTopology) -> Iterator[Fault]:
    """Yield faults that take down a workload, a node, the API server or the whole of the first region.

    All faults are in that region. A lab without a database has none.
    """
    region, database = lab.regions[0], lab.plan.database
    if database is None:
        return
    member = Workload("statefulsets", database.namespace(region.name), database.service, "DB-FORM-004")
    for workload, breakage in product((*_CNI[lab.cni], _PROXY, _DNS, member), BREAKAGES):
        if (workload, breakage.name) == (_PROXY, "not-ready"):  # it has no readiness probe, and nothing waits for one
            continue
        step = BreakWorkload(region.nodes[-1], workload, breakage)
        steps: tuple[Step, ...] = (*(Create(region.name, *creation) for creation in breakage.setup), step)
        names = region.name, workload.name, breakage.named_by
        yield _fault(f"{workload.name}-{breakage.name}", workload.requirement, steps, names, step.has_effect)
    yield from _of_nodes(region)


def unready_by_network(lab: LabTopology) -> Iterator[Fault]:
    """Yield network faults that keep a restarted database pod unready. Reports must name them as the first cause."""
    region, database = lab.regions[0], database_of(lab.plan)
    worker = region.nodes[-1]
    remote = ", ".join(str(remote.plan.pod_cidr) for remote in lab.regions[1:])
    causes: dict[str, tuple[Step, ...]] = {
        "tunnel-blocked": (NftFilter(router_location(region), chain("forward", f"{tunnel_of(lab).nft_match} drop")),),
        "node-isolated": (drop_on_node(worker, f"ip daddr {{ {remote} }}"),),
        "dns-dropped": drop_in_region(region, "meta l4proto { tcp, udp } th dport 53"),
        "tcp-dropped": drop_in_region(region, f"ip saddr {{ {remote} }} meta l4proto tcp"),
    }
    if lab.cni is Cni.CALICO_BGP:
        causes["bgp-down"] = tuple(disable_session(region.nodes[0], remote.nodes[0]) for remote in lab.regions[1:])
        denial = {"order": 1, "selector": f"app == '{database.service}'", "egress": [{"action": "Deny"}]}
        causes["egress-denied"] = (create_policy(region, "deny-egress", types=["Egress"], **denial),)
    restart = RestartPod(region.name, pod_path(database, region.name))
    for name, steps in causes.items():
        summary = f"the database's pod in {region.name} restarts during a network fault"
        names = (region.name,)
        yield Fault(f"unready-{name}", summary, Layer.SQL, "DB-FORM-004", (*steps, restart), database=True, names=names)


def _of_nodes(region: LabRegion) -> Iterator[Fault]:
    worker = region.nodes[-1]
    yield _fault("region-off", NODES, (PowerOff(region),), (region.name, "lost"), has_failed_over(region.name))
    for name, refuse in (("api-server-silent", False), ("api-server-refuses", True)):
        yield _fault(name, NODES, (block_api_server(region, refuse=refuse),), (region.name, "API server"))
    hung = hang_process(worker, "kubelet")
    yield _fault("kubelet-hangs", NODES, (hung,), (worker.name, "not Ready"), node_is_not_ready(worker))
    no_plugin = run_in_node(worker, ("mount", "-t", "tmpfs", "none", "/opt/cni/bin"), ("umount", "/opt/cni/bin"))
    yield _fault("cni-plugin-missing", NODES, (no_plugin,), (worker.name, "has no pod sandbox"))


def _fault(
    name: str, requirement: str, steps: tuple[Step, ...], names: tuple[str, ...], confirm: Confirm = lambda _: True
) -> Fault:
    summary = f"the first cause has: {', '.join(names)}"
    return Fault(PREFIX + name, summary, Layer.AVAILABILITY, requirement, steps, confirm, database=True, names=names)
