"""Variants of faults that real Kubernetes rejects or reverts in their simulated form.

A real API server validates ClusterIPs and immutable fields. A real kubelet overwrites its Node's status, rejects pods
that do not fit, mounts Secrets read-only, needs the image that a pod names, and serves exec on its own port.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from kubernetes.utils import parse_quantity

from analysis.formation.members import database_of
from lab.calico.seed import CALICO_VERSION
from lab.faults.addressing.networks import NODE_ABSENT, STRAY_NODE, not_ready_node
from lab.faults.control import wait_for
from lab.faults.control_plane.calico import OLD_VERSION
from lab.faults.expectations import DATABASE_POD_DOWN
from lab.faults.model import Control, Create, Delete, Fault, Patch, RunCommand, Step
from lab.faults.steps.cloud import router_location
from lab.faults.steps.database import stateful_set_path, succeeds_in_container
from lab.faults.steps.node import command_succeeds, in_node, node_location, node_path, table_is_loaded
from lab.faults.steps.objects import PODS, EditObject, EditSecret, SyncVolumes, field_equals, object_exists, pause_pod
from lab.faults.steps.policy import RestartPod, all_of, database_pod_path
from lab.faults.underlay.nodes import KUBELET_PORT, clock_wrapper, drop_inbound
from lab.kubeadm import images
from lab.topology import ADMIN_ADDRESS, LabNode, LabTopology

_CTR = ("ctr", "--namespace=k8s.io", "images")
_SERVICE_CIDRS = "/apis/networking.k8s.io/v1/servicecidrs"
_FREE_MILLICORES = 300
_NO_DATABASE_PODS = frozenset({"NET-DNS-007", "NET-DNS-008", "NET-POD-022", "NET-POD-023", "SEC-TLS-003"})
_TIMEOUT = timedelta(seconds=20)


def adapt(lab: LabTopology, fault: Fault) -> Fault:
    """Return the fault's variant for real nodes, or the fault itself if it needs none."""
    return _VARIANTS[fault.name](lab, fault) if fault.name in _VARIANTS else fault


@dataclass(frozen=True)
class AddServiceCidr:
    """Extend a cluster's service range, without which the API server refuses a ClusterIP in `cidr`."""

    region: str
    cidr: str

    def apply(self, control: Control) -> None:
        """Create the ServiceCIDR and wait until it is ready."""
        manifest = {"kind": "ServiceCIDR", "metadata": {"name": "stray"}, "spec": {"cidrs": [self.cidr]}}
        control.create(self.region, _SERVICE_CIDRS, manifest)
        wait_for(
            lambda: bool((control.get(self.region, f"{_SERVICE_CIDRS}/stray") or {})["status"]), _TIMEOUT, self.cidr
        )

    def heal(self, control: Control, saved: None) -> None:
        """Delete the ServiceCIDR."""
        control.delete(self.region, f"{_SERVICE_CIDRS}/stray")


@dataclass(frozen=True)
class FillCpu:
    """Request all of a node's free CPU but 300 millicores, with a pod named like the node."""

    node: LabNode

    def apply(self, control: Control) -> None:
        """Create the pod."""
        region = self.node.region
        pods = (control.get(region, f"/api/v1/pods?fieldSelector=spec.nodeName={self.node.name}") or {})["items"]
        requests = (each["resources"].get("requests", {}) for pod in pods for each in pod["spec"]["containers"])
        allocatable = (control.get(region, node_path(self.node)) or {})["status"]["allocatable"]["cpu"]
        free = parse_quantity(allocatable) - sum(parse_quantity(each.get("cpu", 0)) for each in requests)
        pod = pause_pod(self.node, self.node.name)
        pod["spec"]["containers"][0]["resources"] = {"requests": {"cpu": f"{int(free * 1000) - _FREE_MILLICORES}m"}}
        control.create(region, PODS, pod)

    def heal(self, control: Control, saved: None) -> None:
        """Delete the pod."""
        control.delete(self.node.region, f"{PODS}/{self.node.name}")

    def is_active(self, control: Control) -> bool:
        """Confirm that the kubelet has admitted the pod."""
        return field_equals(self.node.region, f"{PODS}/{self.node.name}", ("status", "phase"), "Running")(control)


@dataclass(frozen=True)
class Recreate:
    """Delete an object and create it with other values in `spec`, which cannot be updated."""

    region: str
    path: str
    spec: dict[str, Any]

    def apply(self, control: Control) -> dict[str, Any]:
        """Recreate the object and return its previous content."""
        delete = Delete(self.region, self.path)
        before = delete.apply(control)
        delete.heal(control, before | {"spec": before["spec"] | self.spec})
        return before

    def heal(self, control: Control, saved: dict[str, Any]) -> None:
        """Recreate the object with its previous content."""
        control.delete(self.region, self.path)
        Delete(self.region, self.path).heal(control, saved)


def _on_node(node: LabNode, inject: Sequence[str], revert: Sequence[str]) -> RunCommand:
    return RunCommand(node_location(node), in_node(node, *inject), in_node(node, *revert))


def _cluster_ip_outside_cidr(lab: LabTopology, fault: Fault) -> Fault:
    return replace(fault, steps=(AddServiceCidr(lab.regions[0].name, "10.96.0.0/24"), *fault.steps))


def _node_address_outside_subnet(lab: LabTopology, fault: Fault) -> Fault:
    region = lab.regions[0].name
    return replace(
        fault,
        summary=f"a node of {region} has an InternalIP outside all node subnets",
        steps=(Create(region, "/api/v1/nodes", not_ready_node("stray", STRAY_NODE)),),
        confirm=object_exists(region, "/api/v1/nodes/stray"),
        follows=NODE_ABSENT | {"NET-ADDR-013"},
    )


def _no_default_route(lab: LabTopology, fault: Fault) -> Fault:
    """Keep a route to the runner, which reaches real API servers through the internet gateway."""
    add = f"ip route add {ADMIN_ADDRESS} $(ip route show default | cut -d' ' -f2-)"
    route = RunCommand(router_location(lab.regions[2]), ("sh", "-c", add), ("ip", "route", "del", str(ADMIN_ADDRESS)))
    return replace(fault, steps=(route, *fault.steps))


def _kubelet_filtered(lab: LabTopology, fault: Fault) -> Fault:
    """Spare the API server's connections: without exec and logs, most checks of the node would be inconclusive."""
    node = lab.regions[0].nodes[0]
    step = drop_inbound(node, f'iifname != "lo" tcp dport {KUBELET_PORT}')
    summary = f"{node.name} drops traffic from other nodes to its kubelet"
    return replace(fault, summary=summary, steps=(step,), confirm=table_is_loaded(node_location(node)))


def _node_too_small(lab: LabTopology, fault: Fault) -> Fault:
    fill = FillCpu(lab.regions[-1].nodes[0])
    summary = f"{fill.node.name} has only {_FREE_MILLICORES}m of unrequested CPU"
    return replace(fault, summary=summary, steps=(fill,), confirm=fill.is_active)


def _no_capacity(lab: LabTopology, fault: Fault) -> Fault:
    region = lab.regions[1]
    fills = [FillCpu(node) for node in region.nodes]
    stop = Patch(region.name, stateful_set_path(database_of(lab.plan), region), {"spec": {"replicas": 0}})
    return replace(
        fault,
        summary=f"other pods fill every node of {region.name} while its database is scaled down",
        steps=(stop, RestartPod(region, database_pod_path(lab, region)), *fills),
        confirm=all_of(*(fill.is_active for fill in fills)),
        follows=fault.follows | DATABASE_POD_DOWN | _NO_DATABASE_PODS,
    )


def _clock_ahead(lab: LabTopology, fault: Fault) -> Fault:
    """Give the node a probe image whose Python offsets the clock."""
    node, marker = lab.regions[1].nodes[-1], "lab.test/clock-ahead:1"
    layer = images.program_layer({"usr/local/bin/python3": clock_wrapper("/usr/bin/python3").encode()})
    archive = b64encode(images.archive({images.PYTHON: {}, marker: {}}, [layer])).decode()
    ctr = " ".join(_CTR)
    step = _on_node(
        node,
        ("sh", "-c", f"echo {archive} | base64 -d | {ctr} import -"),
        ("sh", "-c", f"{ctr} import /etc/meshproof/images.tar && {ctr} delete {marker}"),
    )
    confirm = command_succeeds(node_location(node), in_node(node, "sh", "-c", f"{ctr} list | grep -q {marker}"))
    return replace(fault, steps=(step,), confirm=confirm)


def _no_forwarding_after_a_reboot(lab: LabTopology, fault: Fault) -> Fault:
    node, file = lab.regions[1].nodes[-1], "/etc/sysctl.d/99-kubernetes.conf"
    step = _on_node(node, ("sed", "-i", "/ip_forward/s/^/#/", file), ("sed", "-i", "/ip_forward/s/^#//", file))
    confirm = command_succeeds(node_location(node), in_node(node, "grep", "-q", "^#.*ip_forward", file))
    return replace(fault, steps=(step,), confirm=confirm)


def _api_server_blocked(_lab: LabTopology, fault: Fault) -> Fault:
    """The scheduler may place kube-controllers, which maintains federated Services, on the blocked node."""
    return replace(fault, follows=fault.follows | {"MESH-CP-018"})


def _old_typha(lab: LabTopology, fault: Fault) -> Fault:
    current, old = (f"docker.io/calico/typha:{tag}" for tag in (CALICO_VERSION, OLD_VERSION))
    region = lab.regions[1]
    tags = (_on_node(node, (*_CTR, "tag", current, old), (*_CTR, "delete", old)) for node in region.nodes)

    def rolled_out(control: Control) -> bool:  # a container's status names the image by its first tag
        path = "/api/v1/namespaces/calico-system/pods?labelSelector=k8s-app=calico-typha"
        pods = (control.get(region.name, path) or {})["items"]
        states = [(pod["spec"]["containers"][0]["image"], pod["status"].get("phase")) for pod in pods]
        return states == [(old, "Running")]

    return replace(fault, steps=(*tags, *fault.steps), confirm=rolled_out)


def _wrong_subdomain(lab: LabTopology, fault: Fault) -> Fault:
    plan, region = database_of(lab.plan), lab.regions[1]
    step = Recreate(region.name, stateful_set_path(plan, region), {"serviceName": plan.public_service})
    return replace(fault, steps=(step,))


def _key_world_readable(lab: LabTopology, fault: Fault) -> Fault:
    def change(stateful_set: dict[str, Any]) -> dict[str, Any]:
        volumes = [
            each | {"secret": each["secret"] | {"defaultMode": 0o444}} if "secret" in each else each
            for each in stateful_set["spec"]["template"]["spec"]["volumes"]
        ]
        return {"spec": {"template": {"spec": {"volumes": volumes}}}}

    region = lab.regions[0]
    return replace(fault, steps=(EditObject(region.name, stateful_set_path(database_of(lab.plan), region), change),))


def _root_key_mounted(lab: LabTopology, fault: Fault) -> Fault:
    plan, region = database_of(lab.plan), lab.regions[0].name
    namespace = f"/api/v1/namespaces/{plan.namespace(region)}"
    add_key = EditSecret(
        region,
        f"{namespace}/secrets/{plan.node_secret}",
        lambda _old, control: {"client.root.key": (control.pki / "database" / "root-key.pem").read_bytes()},
    )
    step: Step = SyncVolumes(region, f"{namespace}/pods?labelSelector=app=cockroachdb", add_key)
    confirm = succeeds_in_container(region, f"test -e {plan.certificate_folder}/client.root.key")
    return replace(fault, steps=(step,), confirm=confirm)


_VARIANTS: dict[str, Callable[[LabTopology, Fault], Fault]] = {
    "cluster-ip-outside-service-cidr": _cluster_ip_outside_cidr,
    "node-address-outside-subnet": _node_address_outside_subnet,
    "no-default-route": _no_default_route,
    "kubelet-port-filtered": _kubelet_filtered,
    "node-too-small-for-the-database": _node_too_small,
    "database-no-capacity": _no_capacity,
    "clock-ahead": _clock_ahead,
    "no-forwarding-after-a-reboot": _no_forwarding_after_a_reboot,
    "api-server-blocked-from-one-node": _api_server_blocked,
    "old-typha": _old_typha,
    "wrong-subdomain": _wrong_subdomain,
    "tls-key-world-readable": _key_world_readable,
    "tls-root-key-mounted": _root_key_mounted,
}
