"""List the failures that a running lab can have, from its processes, ports, devices and objects.

No requirement is consulted, so the list also has failures that no check was written for.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import product

from meshproof.analysis.scope import mesh_namespaces
from meshproof.kube.availability import workload_of
from meshproof.kube.labels import OWNED
from meshproof.kube.objects import KubeObject
from meshproof.lab.admin import LabAdmin, RunningLabAdmin, in_node, node_location
from meshproof.lab.topology import LabNode, LabRegion
from tests.trials.faults.edits import EDITABLE, list_edits, merged
from tests.trials.faults.model import Delete, NftFilter, Patch, Step
from tests.trials.faults.steps.admission import OBSTRUCTIONS
from tests.trials.faults.steps.node import DeviceDown, RegisterAgain, chain, hang_process, run_in_node

LOW_MTU = 1280
PROTOCOLS = ("icmp", "tcp", "udp", "ipencap")

_HELPERS = frozenset({"catatonit", "containerd-shim", "systemctl", "sh", "sleep", "tail"})
"""Processes that only wait for another."""

_NAMESPACED = {
    "/api/v1": ("services", "configmaps", "secrets"),
    "/apis/apps/v1": ("daemonsets", "deployments", "statefulsets"),
    "/apis/policy/v1": ("poddisruptionbudgets",),
    "/apis/networking.k8s.io/v1": ("networkpolicies",),
}
_CNI_GROUPS = ("/apis/crd.projectcalico.org/v1", "/apis/operator.tigera.io/v1", "/apis/cilium.io/v2")
_NOT_OF_THE_MESH = re.compile(r"kube-root-ca|bootstrap-token|kubeadm-|kubelet-|apiserver-(authentication|legacy)")
_ALLOCATIONS = re.compile(r"ipam|blockaffinities|ciliumendpoints|ciliumidentities|ciliumnodes|status")
"""Resources that a CNI writes itself. A saved copy would be out of date when it is restored."""

_PROCESSES = r"""for path in /proc/[0-9]*; do
    echo "$(cat $path/comm) $(grep -om1 '/pods/[0-9a-f-]*/containers/' $path/mountinfo | cut -d / -f 3)"
done 2>/dev/null"""


@dataclass(frozen=True)
class Failure:
    """A change to one region of a lab. Its effect is not known beforehand, but measured.

    Attributes:
        name: kebab case, unique in its region.
        names: the names of the broken node or object. A report has to use one of them.
        is_latent: an object is missing or wrong, or a daemon is missing. That can matter while all traffic works.
        in_pod: the failure is in a pod's network namespace, to which the health measurement (`Reference`) sends
            no traffic.
        path: the API path of the object that is deleted or edited.
        edit: the field that is edited, with both values.
    """

    name: str
    region: str
    steps: tuple[Step, ...]
    names: tuple[str, ...]
    is_latent: bool = False
    in_pod: bool = False
    path: str = ""
    edit: str = ""


def list_failures(admin: LabAdmin, region: LabRegion) -> list[Failure]:
    """Return the failures that can be injected into a healthy region, sorted by name. Raises FaultError."""
    pods = _items(admin, region.name, f"/api/v1/pods?labelSelector=!{OWNED}")
    failures = [*_deletions(admin, region), *_obstructions(region)]
    # The name of such a workload identifies its pod.
    single_pods = {workload for workload, count in Counter(map(workload_of, pods)).items() if count == 1}
    for node in region.nodes:
        own = [pod for pod in pods if pod["spec"].get("nodeName") == node.name]
        failures += _frozen_processes(admin, node, own, single_pods)
        failures += _closed_ports(admin, node, node_location(node), node.alias, (node.name,))
        failures += _of_network(admin, node)
        for pod in own:
            if not pod["spec"].get("hostNetwork"):
                namespace, name = pod["metadata"]["namespace"], pod["metadata"]["name"]
                label, names = f"{workload_of(pod)}-{node.alias}", (node.name, name, pod["status"]["podIP"])
                failures += _closed_ports(admin, node, f"{region.name}/{namespace}/{name}", label, names)
    return sorted({failure.name: failure for failure in failures}.values(), key=lambda failure: failure.name)


def _frozen_processes(
    admin: LabAdmin, node: LabNode, pods: list[KubeObject], single_pods: set[str]
) -> Iterator[Failure]:
    # The kubelet knows a static pod by its hash, and not by the UID of its mirror.
    by_uid = {
        pod["metadata"].get("annotations", {}).get("kubernetes.io/config.hash", pod["metadata"]["uid"]): pod
        for pod in pods
    }
    for line in admin.run(node_location(node), in_node(node, "sh", "-c", _PROCESSES)).out.splitlines():
        program, _, uid = line.partition(" ")
        if not program or program in _HELPERS:
            continue
        pod = by_uid.get(uid)
        workload = (workload_of(pod) or program) if pod else program
        label = program if workload in (program, node.name) else f"{program}-of-{workload}"
        # A static pod is named after its component and its node.
        names: tuple[str, ...] = (node.name,)
        if pod:
            names = (*names, pod["metadata"]["name"].removesuffix(f"-{node.name}"))
        if pod and workload in single_pods:
            names = (*names, workload)
        step = hang_process(node, program, pod_uid=uid)
        yield Failure(f"freeze-{label}-{node.alias}", node.region, (step,), names, is_latent=program != "sshd")


def _closed_ports(
    admin: LabAdmin, node: LabNode, location: str, label: str, names: tuple[str, ...]
) -> Iterator[Failure]:
    in_pod = location != node_location(node)
    for line in admin.run(location, ["ss", "--no-header", "--listening", "--numeric", "-tu"]).out.splitlines():
        protocol, _, _, _, local, *_ = line.split()
        address, _, port = local.rpartition(":")
        if address.startswith(("127.", "[::1]")):
            continue
        refusal = "reject with tcp reset" if protocol == "tcp" else "reject"
        for verb, action in (("drop", "drop"), ("refuse", refusal)):
            step = NftFilter(location, chain("input", f"{protocol} dport {port} {action}"))
            yield Failure(f"{verb}-{protocol}-{port}-{label}", node.region, (step,), names, in_pod=in_pod)


def _of_network(admin: LabAdmin, node: LabNode) -> Iterator[Failure]:
    location = node_location(node)
    steps: dict[str, Step] = {}
    for protocol, (hook, device) in product(PROTOCOLS, (("input", "iifname"), ("output", "oifname"))):
        rule = f'{device} != "lo" meta l4proto {protocol} drop'
        steps[f"drop-{protocol}-{hook}"] = NftFilter(location, chain(hook, rule))
    for link in json.loads(admin.run(location, ["ip", "-j", "link"]).out):
        device = link["ifname"]
        if link["operstate"] == "DOWN" or device == "lo" or device.startswith(("cali", "lxc")):  # of a single pod
            continue
        set_mtu = ("ip", "link", "set", device, "mtu")
        steps[f"down-{device}"] = DeviceDown(location, device)
        steps[f"low-mtu-{device}"] = run_in_node(node, (*set_mtu, str(LOW_MTU)), (*set_mtu, str(link["mtu"])))
    forwarding = "echo {} > /proc/sys/net/ipv4/ip_forward"
    steps["forwarding-off"] = run_in_node(node, ("sh", "-c", forwarding.format(0)), ("sh", "-c", forwarding.format(1)))
    for name, step in steps.items():
        yield Failure(f"{name.replace('_', '-')}-{node.alias}", node.region, (step,), (node.name,))


def mesh_objects(admin: LabAdmin, region: str) -> dict[str, KubeObject]:
    """Return the objects that configure a region's CNI, DNS and database, by their API paths. Raises FaultError."""
    collections = [
        (group, resource, f"{group}/namespaces/{namespace}/{resource}")
        for namespace in sorted(mesh_namespaces(admin.plan, region))
        for group, resources in _NAMESPACED.items()
        for resource in resources
    ]
    for group in _CNI_GROUPS:
        served = (admin.get(region, group) or {}).get("resources", ())
        resources = (resource["name"] for resource in served if "/" not in resource["name"])
        collections += ((group, name, f"{group}/{name}") for name in resources if not _ALLOCATIONS.search(name))
    objects = {}
    for group, resource, collection in collections:
        for item in _items(admin, region, collection):
            name, namespace = item["metadata"]["name"], item["metadata"].get("namespace")
            if not (_NOT_OF_THE_MESH.search(name) or item["metadata"].get("ownerReferences")):
                scope = f"{group}/namespaces/{namespace}" if namespace else group
                objects[f"{scope}/{resource}/{name}"] = item
    return objects


def _deletions(admin: LabAdmin, region: LabRegion) -> Iterator[Failure]:
    for path, item in mesh_objects(admin, region.name).items():
        yield _of_object("delete", Delete(region.name, path), item)


def list_wrong_edits(admin: RunningLabAdmin, region: str) -> list[Failure]:
    """Return the edits of one field of `mesh_objects` that the API server would store. Raises FaultError."""
    failures = []
    for path, item in mesh_objects(admin, region).items():
        for edit in list_edits(item) if "/secrets/" not in path else ():
            if "sysctls" in edit.path:  # the kubelet rejects such a pod, and its controller creates thousands more
                continue
            stored, wanted = admin.preview(region, path, edit.patch), merged(item, edit.patch)
            if stored and all(stored.get(part) == wanted.get(part) for part in EDITABLE):  # no default has undone it
                field = (*edit.path, "removed") if edit.new is None else edit.path
                failure = _of_object("edit", Patch(region, path, edit.patch), item, *field)
                failures.append(replace(failure, edit=str(edit)))
    return failures


def _of_object(verb: str, step: Delete | Patch, item: KubeObject, *field: str | int) -> Failure:
    *_, resource, name = step.path.split("/")
    label = re.sub(r"[^a-z0-9]+", "-", " ".join(map(str, (verb, resource, name, *field))).lower())
    return Failure(label, step.region, (step,), (name, item.get("kind") or name), is_latent=True, path=step.path)


def _obstructions(region: LabRegion) -> Iterator[Failure]:
    """Yield failures in which admission control blocks new pods.

    Each has a second variant in which the region's nodes also look newly registered, as after autoscaling.
    """
    for name, create in OBSTRUCTIONS.items():
        steps = create(region, name)
        yield Failure(name, region.name, steps, (name,))
        yield Failure(f"{name}-young-nodes", region.name, (*map(RegisterAgain, region.nodes), *steps), (name,))


def _items(admin: LabAdmin, region: str, collection: str) -> list[KubeObject]:
    return list((admin.get(region, collection) or {}).get("items") or ())
