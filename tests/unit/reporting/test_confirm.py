"""The commands that confirm a violation."""

import shlex
from dataclasses import replace

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import Inventory
from meshproof.model.fleet import LAB_LABEL, ClusterHandle, Fleet
from meshproof.model.formatting import describe_members
from meshproof.model.subjects import ClusterRef, Location, NodeRef, PathRef, PodRef
from meshproof.reporting.confirm import confirm_command
from meshproof.storage.facts import read_facts
from tests.unit.reporting.html_samples import RECORDINGS

CALICO, CILIUM = (
    (read_facts(folder / "fleet.json", Fleet), read_facts(folder / "facts/inventory.json.gz", Inventory))
    for folder in (RECORDINGS / "aws-calico", RECORDINGS / "azure-cilium")
)


@pytest.mark.parametrize(
    ("subject", "region", "node"),
    [
        (PathRef(NodeRef("us-west-1", "us-west-1-node-2"), ClusterRef("us-east-1")), "us-west-1", "us-west-1-node-2"),
        ("node " + NodeRef("us-east-2", "us-east-2-node-2") + ": us-east-1", "us-east-2", "us-east-2-node-2"),
    ],
)
def test_runs_in_the_agent_of_the_affected_node(subject, region, node):
    (pod,) = (pod for pod in CALICO[1].pods if pod.node == node and pod.name.startswith("calico-node"))
    assert confirm_command(load_catalogue().get("NET-ROUTE-008").confirm, subject.location, *CALICO) == (
        f"kubectl --context {region} -n {pod.namespace} exec {pod.name} -c calico-node -- ip route show"
    )


def test_subject_without_a_place_gives_a_line_for_each_cluster():
    assert len(confirm_command(["{node}"], Location(), *CALICO).splitlines()) == 3


def test_skips_unaffected_nodes():
    nodes = sorted((node.region, node.name) for node in CALICO[1].nodes)
    for spared in nodes:
        subject = describe_members([node for node in nodes if node != spared], nodes, "nodes")
        chosen = confirm_command(["{node}"], subject.location, *CALICO).splitlines()
        assert len(chosen) == 3
        assert set(chosen) <= {name for _, name in nodes} - {spared[1]}


def test_runs_on_the_node_of_a_pod():
    for pod in CALICO[1].pods:
        assert confirm_command(["{node}"], PodRef(pod.region, pod.name).location, *CALICO) == pod.node


def test_every_template_can_be_filled():
    for template in {template for requirement in load_catalogue().requirements for template in requirement.confirm}:
        filled = [
            confirm_command(
                [template],
                PathRef(*(ClusterRef(region.name) for region in fleet.plan.regions[:2])).location,
                fleet,
                inventory,
            )
            for fleet, inventory in (CALICO, CILIUM)
        ]
        assert any(filled), template


def test_unknown_values_give_no_command():
    assert not confirm_command(
        ["{calico} ip route"], ClusterRef("us-east-1").location, CALICO[0], Inventory((), (), ())
    )


def test_values_are_quoted():
    fleet = replace(CALICO[0], clusters=(ClusterHandle("us-east-1", "", "it's $(id)"),))
    assert shlex.split(confirm_command(["{kubectl}"], ClusterRef("us-east-1").location, fleet, CALICO[1]))[2:] == [
        "it's $(id)"
    ]


def test_names_the_kubeconfig_if_regions_have_their_own():
    clusters = tuple(ClusterHandle(cluster.region, f"/{cluster.region}", "default") for cluster in CALICO[0].clusters)
    command = confirm_command(
        ["{kubectl}"], ClusterRef("us-east-2").location, replace(CALICO[0], clusters=clusters), CALICO[1]
    )
    assert command == "env KUBECONFIG=/us-east-2 kubectl --context default"


@pytest.mark.parametrize("requirement", ["NET-MTU-006", "NET-ROUTE-008"])
def test_uses_the_agents_namespace_and_ignores_copies_of_their_label(requirement):
    fleet, inventory = CILIUM
    copies = [replace(pod, namespace="tenant", host_network=False) for pod in inventory.pods]
    pods = (*copies, *(replace(pod, namespace="cni") for pod in inventory.pods), *copies)
    command = confirm_command(
        load_catalogue().get(requirement).confirm, Location(), fleet, replace(inventory, pods=pods)
    )
    assert command.count(" -n cni ") == len(fleet.plan.regions)


def test_subject_in_two_clusters_gives_a_line_for_each():
    subject = NodeRef("us-east-1", "us-east-1-node-2") + NodeRef("us-west-1", "us-west-1-node-2")
    assert confirm_command(["{node}"], subject.location, *CALICO) == "us-east-1-node-2\nus-west-1-node-2"


@pytest.mark.parametrize(
    ("template", "command"),
    [
        ("{ssh} ip route", "meshproof lab exec demo us-east-2/us-east-2-node-2 -- ip route"),
        ("{kubectl} get nodes", "meshproof lab exec demo us-east-2/us-east-2-node-1 -- kubectl get nodes"),
        ("{aws} ec2 describe-vpcs", ""),
    ],
)
def test_a_command_for_a_lab_reaches_nothing_outside_it(template, command):
    fleet, inventory = CALICO
    nodes = tuple(replace(node, labels=(*node.labels, (LAB_LABEL, "demo"))) for node in inventory.nodes)
    location = NodeRef("us-east-2", "us-east-2-node-2").location
    attached = replace(fleet, provider="attach")
    assert confirm_command([template], location, attached, replace(inventory, nodes=nodes)) == command


@pytest.mark.parametrize("requirement", ["NET-MTU-002", "NET-MTU-003", "NET-UNDR-011", "NET-DNS-012", "NET-POL-005"])
def test_no_command_for_what_only_the_probes_show(requirement):
    assert not load_catalogue().get(requirement).confirm
