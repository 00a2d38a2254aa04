"""Tell the objects of the mesh and of the declared roles and flows from those of other teams."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace

from meshproof.analysis.formation.members import database_of
from meshproof.model.cidr import covers
from meshproof.model.facts import Inventory, Pod, PodAddresses, Service
from meshproof.model.flows import FlowEnd
from meshproof.model.plan import Plan, PolicyRole

SYSTEM_NAMESPACES = ("kube-system", "calico-system", "calico-apiserver")
API_SERVICE = ("default", "kubernetes")
OWN_LABEL_PREFIX = "meshproof/"

PLUGIN_PODS = {
    "aws-node": "the AWS VPC CNI",
    "antrea-agent": "Antrea",
    "calico-node": "Calico",
    "canal": "Canal",
    "cilium": "Cilium",
    "kindnet": "kindnet",
    "kube-flannel": "Flannel",
    "kube-ovn-cni": "Kube-OVN",
    "kube-router": "kube-router",
    "weave-net": "Weave Net",
}
"""CNI plugins by DaemonSet name, which prefixes their pod names."""

_COMPONENTS = ("calico-", "canal", "cilium", "clustermesh-", "kube-dns", "coredns", "node-local-dns", "nodelocaldns")
_NAME_LABELS = ("k8s-app", "app", "app.kubernetes.io/name")


def mesh_namespaces(plan: Plan, region: str) -> set[str]:
    """Return the namespaces of a region's database, DNS servers and CNI."""
    planned = (database_of(plan).namespace(region), plan.dns.namespace, plan.cni_settings.namespace)
    return {*SYSTEM_NAMESPACES, *filter(None, planned)}


def declared_roles(plan: Plan) -> list[PolicyRole]:
    """Return the network policy roles in the plan's `policy.roles`, and one per namespace that a flow comes from."""
    roles = plan.policy.roles if plan.policy else ()
    return list(dict.fromkeys((*roles, *filter(None, map(plan.source_role, plan.flows)))))


def is_component(labels: Iterable[tuple[str, str]]) -> bool:
    """Return whether these are the labels of a CNI or DNS pod. That is no proof: any team's pod can have them."""
    return bool(component_of(labels))


def component_of(labels: Iterable[tuple[str, str]]) -> str:
    """Return the name of the CNI or DNS component in a pod's labels, such as "calico-node"; "" for other pods."""
    return min((value for key, value in labels if key in _NAME_LABELS and value.startswith(_COMPONENTS)), default="")


def cni_plugin_of(pod: Pod) -> str | None:
    """Return the CNI plugin whose node agent this pod is, or None."""
    if not pod.host_network:
        return None
    return next((plugin for name, plugin in PLUGIN_PODS.items() if pod.name.startswith(f"{name}-")), None)


def is_probe(labels: Iterable[tuple[str, str]]) -> bool:
    """Return whether these are the labels of a probe pod or test pod."""
    return any(key.startswith(OWN_LABEL_PREFIX) for key, _ in labels)


def is_flow_target(plan: Plan, namespace: str, service: str) -> bool:
    """Return whether a flow names a Service, directly or in a DNS name."""
    targets = (FlowEnd.parse(flow.target) for flow in plan.flows)
    return any(
        end.service == f"{namespace}/{service}" or f".{service}.{namespace}." in f".{end.host}." for end in targets
    )


def is_declared_service(plan: Plan, namespace: str, name: str) -> bool:
    """Return whether a Service is in a namespace of the mesh, in any region, or is the target of a flow."""
    of_mesh = any(namespace in mesh_namespaces(plan, region.name) for region in plan.regions)
    return of_mesh or (namespace, name) == API_SERVICE or is_flow_target(plan, namespace, name)


def restrict_inventory(inventory: Inventory, plan: Plan, unobserved: Iterable[Pod] = ()) -> Inventory:
    """Return the inventory without other teams' Services, and with other teams' pods reduced to their addresses.

    Whoever owns it, a pod or Service is kept whole if its address is outside the planned CIDRs, which is a fault of the
    cluster's IPAM, or if it is the node agent of a CNI plugin.
    The `unobserved` pods, of nodes that are excluded or down, are also reduced to their addresses.
    """
    namespaces = {(region.name, name) for region in plan.regions for name in mesh_namespaces(plan, region.name)}
    namespaces |= {
        (pod.region, pod.namespace) for pod in inventory.pods if pod.host_network and is_component(pod.labels)
    }
    roles = declared_roles(plan)
    kept, others = [], []
    for pod in inventory.pods:
        # The inventory has no ServiceAccounts.
        has_role = any(role.matches(dict(pod.labels), pod.namespace, role.service_account or "") for role in roles)
        if has_role or (pod.region, pod.namespace) in namespaces or is_probe(pod.labels) or _pod_matters(pod, plan):
            kept.append(pod)
        else:
            others.append(pod)
    others += (pod for pod in unobserved if covers(plan.region(pod.region).pod_cidrs, pod.ip))
    services = tuple(
        service
        for service in inventory.services
        if (service.region, service.namespace) in namespaces or _service_matters(service, plan)
    )
    return replace(inventory, pods=tuple(kept), services=services, other_pods=tuple(_addresses(others)))


def _pod_matters(pod: Pod, plan: Plan) -> bool:
    misplaced = pod.ip is not None and not pod.host_network and not covers(plan.region(pod.region).pod_cidrs, pod.ip)
    return misplaced or cni_plugin_of(pod) is not None


def _service_matters(service: Service, plan: Plan) -> bool:
    misplaced = service.cluster_ip is not None and service.cluster_ip not in plan.region(service.region).service_cidr
    return misplaced or is_declared_service(plan, service.namespace, service.name)


def _addresses(pods: Iterable[Pod]) -> Iterator[PodAddresses]:
    groups = defaultdict(list)
    for pod in pods:
        if pod.node and pod.ip and not pod.host_network:
            groups[pod.region, pod.node, pod.terminating].append(pod.ip)
    for (region, node, terminating), addresses in groups.items():
        yield PodAddresses(region, node, tuple(addresses), terminating)
