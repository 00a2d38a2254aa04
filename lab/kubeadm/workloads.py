"""Install RBAC, storage, the simulated CNI, the database, its policy and sample pods in a kubeadm lab.

In a lab started with `--until`, run `python -m meshproof.lab.kubeadm.workloads FOLDER`.
"""

import json
import sys
from functools import partial
from pathlib import Path

from meshproof.analysis.formation.members import database_of
from meshproof.lab import database
from meshproof.lab.cluster import dns
from meshproof.lab.cluster.manifests import (
    local_volume,
    namespace,
    sample_pod,
    service_account,
    storage_class,
    volume_claim,
)
from meshproof.lab.database import standin
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.kubeadm import mesh, network_policy, operator
from meshproof.lab.runtime.namespace_exec import command_at
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import NoProgress
from meshproof.provision.steps import Step, StepContext, StepRunner
lazy from meshproof.lab.cluster.verifier import verifier_roles

_APPLY = ("kubectl", "apply", "--server-side", "--force-conflicts", "--validate=false", "--filename=-")


def install(folder: LabFolder) -> None:
    """Apply RBAC, storage, the simulated CNI, the database and sample pods to every cluster. Raises ProvisionError."""
    topology = folder.topology()
    StepRunner(folder.logs, NoProgress()).run(
        Step("apply workloads", region.name, partial(_apply, folder, topology, region)) for region in topology.regions
    )


def objects(topology: LabTopology, region: LabRegion, secrets: list[KubeObject]) -> list[KubeObject]:
    """Return a region's RBAC, storage, simulated CNI, Secret, database and sample pod objects in creation order."""
    plan = database_of(topology.plan)
    db_ns = plan.namespace(region.name)
    samples = [(node, number + 1) for node in region.nodes for number in range(topology.pods_per_node)]
    items = [
        namespace(db_ns),
        *(
            service_account(namespace, "default") for namespace in (db_ns, "default")
        ),  # pods need not wait for the controller
        storage_class(),
        *(mesh.objects(topology, region) if topology.simulated_cni else ()),
        *secrets,
        *(() if topology.plan.services_routed else (dns.node_port_service(region),)),
        *(
            # For whichever pod of the CockroachDB chart is scheduled on the node.
            (local_volume(node.name, node, volume_claim(node.name, plan.storage or 0)) for node in region.nodes)
            if topology.real_database
            else database.objects(topology, region, plan)
        ),
        *(sample_pod(node, number) for node, number in samples),
        *verifier_roles(topology.plan, region.name),
        *(network_policy.database_policies(topology.plan, region.plan) if topology.cni is Cni.NATIVE else ()),
    ]
    return list(operator.convert(items, plan, region.name)) if plan.operator else items


def _apply(folder: LabFolder, topology: LabTopology, region: LabRegion, step: StepContext) -> None:
    items = objects(topology, region, json.loads(folder.seed(region.name).read_text()))
    for volume in (item for item in items if item["kind"] == "PersistentVolume"):
        node = volume["metadata"]["labels"]["kubernetes.io/hostname"]
        step.run(
            command_at(node, ["install", "--directory", f"--owner={standin.UID}", volume["spec"]["local"]["path"]])
        )
    control_plane = region.nodes[0].name
    if definitions := [item for item in items if item["kind"] == "CustomResourceDefinition"]:
        step.run(command_at(control_plane, _APPLY), stdin=_list(definitions))
        step.run(command_at(control_plane, ["kubectl", "wait", "--for=condition=Established", "crd", "--all"]))
    step.run(command_at(control_plane, _APPLY), stdin=_list([item for item in items if item not in definitions]))


def _list(items: list[KubeObject]) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": items})


if __name__ == "__main__":
    try:
        install(LabFolder(Path(sys.argv[1])))
    except ProvisionError as error:
        sys.exit(str(error))
