"""Install RBAC, storage, the simulated CNI, the database, its policy and sample pods in a kubeadm lab.

In a lab started with `--until`, run `python -m lab.kubeadm.workloads FOLDER`.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from analysis.core.plan import Cni
from analysis.formation.members import database_of
from lab import database
from lab.boot import seed
from lab.cluster import rbac
from lab.cluster.manifests import STORAGE_CLASS, config_map, namespace, service_account, storage_class, volume_claim
from lab.database import standin
from lab.kube.objects import SELECTED_NODE, KubeObject
from lab.kubeadm import images, mesh, operator, remote_pods
from lab.runtime.namespace_exec import command_at
from lab.runtime.paths import LabFolder
from lab.topology import LabNode, LabRegion, LabTopology, topology_from_spec
from provision.errors import ProvisionError
from provision.progress import NoProgress
from provision.steps import Step, StepContext, StepRunner

_APPLY = ("kubectl", "apply", "--server-side", "--force-conflicts", "--validate=false", "--filename=-")


def install(folder: LabFolder) -> None:
    """Apply the objects to every cluster. Raises ProvisionError."""
    topology = topology_from_spec(json.loads(folder.spec.read_text()))
    StepRunner(folder.logs, NoProgress()).run(
        Step("apply workloads", region.name, partial(_apply, folder, topology, region)) for region in topology.regions
    )


def coredns(topology: LabTopology, region: LabRegion) -> KubeObject:
    """Return the CoreDNS ConfigMap, with a short cache TTL instead of `disable`, which CoreDNS 1.8 lacks."""
    corefile = re.sub(r"cache 30 \{.*?\}", "cache 2", seed.corefile(topology, region), flags=re.DOTALL)
    return config_map("kube-system", "coredns", {"Corefile": corefile})


def objects(topology: LabTopology, region: LabRegion, secrets: list[KubeObject]) -> list[KubeObject]:
    """Return the region's objects in creation order."""
    plan = database_of(topology.plan)
    db_ns = plan.namespace(region.name)
    samples = [(node, number + 1) for node in region.nodes for number in range(topology.pods_per_node)]
    items = [
        namespace(db_ns),
        *(service_account(each, "default") for each in (db_ns, "default")),  # pods need not wait for the controller
        storage_class() | {"provisioner": "kubernetes.io/no-provisioner"},
        *_for_real_controllers(mesh.objects(topology, region) if topology.simulated_cni else []),
        *secrets,
        *seed.dns_node_port(topology, region),
        *(
            (_free_volume(node, plan.storage or 0) for node in region.nodes)
            if topology.real_database
            else _for_real_controllers(database.objects(topology, region, plan, seed.PAUSE_IMAGE, images.STAND_IN))
        ),
        *(seed.demo_pod(node, number) for node, number in samples),
        *rbac.verifier_roles(topology.plan, region.name),
        *(remote_pods.policies(topology.plan, region.plan) if topology.cni is Cni.NATIVE else ()),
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


def _for_real_controllers(seeded: list[KubeObject]) -> Iterator[KubeObject]:
    """Leave pods and claims to the controllers, and provide a local volume for each claim."""
    for item in seeded:
        item["metadata"].pop("uid", None)
        if item["kind"] == "PersistentVolumeClaim":
            metadata = item["metadata"]
            claim = {"namespace": metadata["namespace"], "name": metadata["name"]}
            yield _local_volume(metadata["name"], metadata["annotations"][SELECTED_NODE], item["spec"], claimRef=claim)
        elif "ownerReferences" not in item["metadata"]:
            yield item


def _free_volume(node: LabNode, size: int) -> KubeObject:
    """Return a volume for whichever pod of the CockroachDB chart is scheduled on the node."""
    return _local_volume(node.name, node.name, volume_claim(node.name, size)["spec"])


def _local_volume(name: str, node: str, claim: KubeObject, **fields: KubeObject) -> KubeObject:
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": node}},
        "spec": {
            "accessModes": claim["accessModes"],
            "capacity": claim["resources"]["requests"],
            **fields,
            "storageClassName": STORAGE_CLASS,
            "local": {"path": f"/var/lib/volumes/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
    }


if __name__ == "__main__":
    try:
        install(LabFolder(Path(sys.argv[1])))
    except ProvisionError as error:
        sys.exit(str(error))
