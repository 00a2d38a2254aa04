"""Fill in the catalogue's read-only commands that confirm a violation (docs/internals/catalogue.md)."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress

from meshproof.analysis.diagnosis.root_cause import regions_named
from meshproof.analysis.routing.expected import is_reflector
from meshproof.model.facts import Inventory, Node
from meshproof.model.fleet import Fleet
from meshproof.model.plan import Cni, Plan

_AGENTS = {"calico": ("calico-node", "calico-node"), "cilium": ("cilium", "cilium-agent")}
"""By placeholder, the k8s-app label and the container of the CNI's agent."""

_ICMP_HEADERS = 28
_WORD = re.compile(r"[\w.-]*\w")


def confirm_command(templates: Sequence[str], subject: str, fleet: Fleet, inventory: Inventory) -> str:
    """Return the first template whose placeholders are all known, filled in and shell-quoted; "" if there is none.

    `subject` is a `Finding.subject`. If it names no cluster, there is one line for each.
    """
    source, _, target = subject.partition(" -> ")
    peers = (node for region in _regions(target, fleet.plan) if (node := _node(target, region, fleet.plan, inventory)))
    peer = next(peers, None)
    lines = []
    for region in _regions(source, fleet.plan)[:1] or [region.name for region in fleet.plan.regions]:
        node = _node(source, region, fleet.plan, inventory)
        values = {name: shlex.join(words) for name, words in _placeholders(fleet, inventory, region, node, peer)}
        lines.append(_fill(templates, values))
    return "\n".join(filter(None, lines))


def _fill(templates: Sequence[str], values: dict[str, str]) -> str:
    for template in templates:
        with suppress(KeyError):
            return template.format_map(values)
    return ""


def _regions(text: str, plan: Plan) -> list[str]:
    """Return the regions that the text names, in order of appearance."""
    named = regions_named([text.partition(" but ")[0]], [region.name for region in plan.regions])
    return sorted(named, key=lambda name: (text.index(name), -len(name)))


def _node(text: str, region: str, plan: Plan, inventory: Inventory) -> Node | None:
    """Return the first node that the text names, directly or by a pod; otherwise prefer a route reflector."""
    included, _, excluded = (_WORD.findall(part) for part in text.partition(" but "))
    nodes = {node.name: node for node in inventory.nodes if node.region == region and node.name not in excluded}
    hosts = {pod.name: pod.node for pod in inventory.pods if pod.region == region}
    for word in included:
        if node := nodes.get(hosts.get(word) or word):
            return node
    return max(nodes.values(), key=lambda node: is_reflector(plan.region(region), node), default=None)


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
