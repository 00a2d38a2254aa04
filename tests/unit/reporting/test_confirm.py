"""The commands that confirm a violation."""

import shlex
from dataclasses import replace

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import Inventory
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.reporting.confirm import confirm_command
from meshproof.storage.facts import read_facts
from tests.unit.reporting.html_samples import RECORDINGS

CALICO, CILIUM = (
    (read_facts(folder / "fleet.json", Fleet), read_facts(folder / "facts/inventory.json", Inventory))
    for folder in (RECORDINGS / "aws-calico", RECORDINGS / "azure-cilium")
)


@pytest.mark.parametrize(
    ("subject", "region", "node"),
    [
        ("us-west-1-node-2 -> 192.168.0.0/26 (us-east-1-node-1)", "us-west-1", "us-west-1-node-2"),
        ("node us-east-2/us-east-2-node-2: session", "us-east-2", "us-east-2-node-2"),
    ],
)
def test_runs_in_the_agent_of_the_affected_node(subject, region, node):
    (pod,) = (pod for pod in CALICO[1].pods if pod.node == node and pod.name.startswith("calico-node"))
    assert confirm_command(load_catalogue().get("NET-ROUTE-008").confirm, subject, *CALICO) == (
        f"kubectl --context {region} -n {pod.namespace} exec {pod.name} -c calico-node -- ip route show"
    )


def test_subject_without_a_cluster_gives_a_line_for_each_and_skips_exceptions():
    default = confirm_command(["{node}"], "all 6 nodes", *CALICO).splitlines()
    others = confirm_command(["{node}"], f"all nodes but {default[0]}", *CALICO).splitlines()
    assert len(default) == len(others) == 3
    assert default[0] not in others


def test_every_template_can_be_filled():
    for template in {template for each in load_catalogue().requirements for template in each.confirm}:
        filled = [
            confirm_command([template], " -> ".join(region.name for region in fleet.plan.regions[:2]), fleet, inventory)
            for fleet, inventory in (CALICO, CILIUM)
        ]
        assert any(filled), template


def test_unknown_values_give_no_command():
    assert not confirm_command(["{calico} ip route"], "us-east-1", CALICO[0], Inventory((), (), ()))


def test_values_are_quoted():
    fleet = replace(CALICO[0], clusters=(ClusterHandle("us-east-1", "", "it's $(id)"),))
    assert shlex.split(confirm_command(["{kubectl}"], "us-east-1", fleet, CALICO[1]))[2:] == ["it's $(id)"]


def test_names_the_kubeconfig_if_regions_have_their_own():
    clusters = tuple(ClusterHandle(each.region, f"/{each.region}", "default") for each in CALICO[0].clusters)
    command = confirm_command(["{kubectl}"], "us-east-2", replace(CALICO[0], clusters=clusters), CALICO[1])
    assert command == "env KUBECONFIG=/us-east-2 kubectl --context default"


@pytest.mark.parametrize("requirement", ["NET-ADDR-003", "NET-ROUTE-008"])
def test_uses_the_agents_namespace_and_ignores_copies_of_their_label(requirement):
    fleet, inventory = CILIUM
    copies = [replace(pod, namespace="tenant", host_network=False) for pod in inventory.pods]
    pods = (*copies, *(replace(pod, namespace="cni") for pod in inventory.pods), *copies)
    command = confirm_command(load_catalogue().get(requirement).confirm, "", fleet, replace(inventory, pods=pods))
    assert command.count(" -n cni ") == len(fleet.plan.regions)
