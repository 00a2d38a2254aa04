"""Fill in the catalogue's read-only commands that confirm a violation (docs/internals/catalogue.md)."""

import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress

from meshproof.analysis.routing.expected import is_reflector
from meshproof.model.facts import Inventory, Node
from meshproof.model.fleet import Fleet
from meshproof.model.layer import Layer
from meshproof.model.plan import Cni, Plan
from meshproof.model.subjects import Location, Place
from meshproof.model.verdict import Setting

_AGENTS = {"calico": ("calico-node", "calico-node"), "cilium": ("cilium", "cilium-agent")}
"""By placeholder, the k8s-app label and the container of the CNI's agent."""

_ICMP_HEADERS = 28


def confirm_command(templates: Sequence[str], location: Location, fleet: Fleet, inventory: Inventory) -> str:
    """Return the first template whose placeholders are all known, filled in and shell-quoted; "" if there is none.

    The command is for the first place of `location`. If it has none, there is one line for each cluster.
    """
    regions = [region.name for region in fleet.plan.regions]
    places, targets = ([each for each in end if each.region in regions] for end in (location.places, location.targets))
    peer = _node(targets[0], fleet.plan, inventory) if targets else None
    lines = []
    for place in places[:1] or map(Place, regions):
        node = _node(place, fleet.plan, inventory)
        values = {name: shlex.join(words) for name, words in _placeholders(fleet, inventory, place.region, node, peer)}
        lines.append(_fill(templates, values))
    return "\n".join(filter(None, lines))


def ends_to_inspect(layer: Layer, location: Location) -> list[Location]:
    """Return the locations for `confirm_command`. The source of a path holds its routes and sessions.

    The target comes first for its ingress rules, and for its MTU if the finding singles out no node of the source.
    """
    only_target = any(each.node for each in location.targets) and not any(each.node for each in location.places)
    if location.targets and (layer is Layer.POLICY or (layer is Layer.MTU and only_target)):
        return [Location(location.targets, location.places), location]
    return [location]


def show_setting_command(setting: Setting, fleet: Fleet) -> str:
    """Return the shell command that prints the object of a setting."""
    kubectl = _kubectl(fleet, setting.region) + (["-n", setting.namespace] if setting.namespace else [])
    return " || ".join(shlex.join([*kubectl, "get", each, setting.name, "-o", "yaml"]) for each in setting.resources)


def _fill(templates: Sequence[str], values: dict[str, str]) -> str:
    for template in templates:
        with suppress(KeyError):
            return template.format_map(values)
    return ""


def _node(place: Place, plan: Plan, inventory: Inventory) -> Node | None:
    """Return the place's node, or that of its pod; otherwise prefer a route reflector of its region."""
    nodes = {node.name: node for node in inventory.nodes if node.region == place.region}
    hosts = {pod.name: pod.node for pod in inventory.pods if pod.region == place.region}
    if node := nodes.get(hosts.get(place.pod) or place.node):
        return node
    return max(nodes.values(), key=lambda node: is_reflector(plan.region(place.region), node), default=None)


def _kubectl(fleet: Fleet, region: str) -> list[str]:
    """Name the kubeconfig if the regions have their own: their contexts can have the same name."""
    cluster, words = fleet.cluster(region), ["kubectl"]
    if cluster.kubeconfig and len({each.kubeconfig for each in fleet.clusters}) > 1:
        words = ["env", f"KUBECONFIG={cluster.kubeconfig}", *words]  # unlike --kubeconfig, it can be a list
    return [*words, "--context", cluster.context] if cluster.context else words


def _placeholders(
    fleet: Fleet, inventory: Inventory, region: str, node: Node | None, peer: Node | None
) -> Iterator[tuple[str, list[str]]]:
    plan = fleet.plan
    kubectl = _kubectl(fleet, region)
    yield "kubectl", kubectl
    yield "kubectl_dns", [*kubectl, "-n", plan.dns.namespace]
    yield "dns_config_maps", list(plan.dns.config_maps)
    yield "ping_size", [str(plan.underlay.path_mtu - _ICMP_HEADERS)]
    if plan.cni is not Cni.NATIVE:
        yield "kubectl_calico" if plan.cni is Cni.CALICO_BGP else "kubectl_cilium", kubectl
    agents = (pod for pod in inventory.pods if pod.host_network and ("k8s-app", "cilium") in pod.labels)
    observed = next((pod.namespace for pod in agents if pod.region == region), "kube-system")
    yield "cilium_namespace", [plan.cni_settings.namespace or observed]
    if plan.database:
        yield "kubectl_database", [*kubectl, "-n", plan.database.namespace(region)]
    if plan.underlay.cloud == "aws":
        yield "aws", ["aws", "--region", region]
        yield "aws_target", ["aws", "--region", peer.region if peer else region]
    if peer and peer.internal_ip:
        yield "peer_ip", [str(peer.internal_ip)]
    if node is None:
        return
    yield "node", [node.name]
    if address := node.external_ip or node.internal_ip:
        yield "ssh", ["ssh", str(address)]
    for pod in (pod for pod in inventory.pods if (pod.region, pod.node, pod.phase) == (region, node.name, "Running")):
        for name, (label, container) in _AGENTS.items():
            if ("k8s-app", label) in pod.labels and pod.host_network:  # any tenant can copy the label
                yield name, [*kubectl, "-n", pod.namespace, "exec", pod.name, "-c", container, "--"]
