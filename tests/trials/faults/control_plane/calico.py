"""Control plane faults on Calico (MESH-CP): kube-controllers, Typha and cluster federation."""

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping

from meshproof.lab.admin import LabAdmin
from meshproof.lab.calico.control_plane import (
    CONTROLLERS_RULES,
    FEDERATION_ACCOUNT,
    FEDERATION_NAMESPACE,
    KUBE_CONTROLLERS,
    TYPHA,
    remote_cluster_name,
)
from meshproof.lab.calico.federation import SELECTOR
from meshproof.lab.calico.resources import empty_block
from meshproof.lab.calico.seed import CALICO_VERSION
from meshproof.lab.topology import API_SERVER_PORT, LabRegion, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import FEDERATION_DOWN
from tests.trials.faults.model import Confirm, Create, Delete, Fault, Patch
from tests.trials.faults.steps.calico import CALICO, EditBirdConfig, bird_shows
from tests.trials.faults.steps.node import cannot_connect, crash_during_run, drop_on_node, run_in_node
from tests.trials.faults.steps.objects import EditSecret, SecretData, create_service, set_image_tag
from tests.trials.faults.steps.untrusted_ca import untrusted_ca_pem

_OLD_VERSION = "v3.20.6"
_TYPHA_IMAGE = "docker.io/calico/typha"
_SYSTEM = "namespaces/calico-system"
_RBAC = "rbac.authorization.k8s.io"
_ACCOUNT = {"kind": "ServiceAccount", "name": FEDERATION_ACCOUNT, "namespace": FEDERATION_NAMESPACE}
_ANONYMOUS = {"kind": "Group", "name": "system:unauthenticated", "apiGroup": _RBAC}


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the control plane faults of a Calico lab."""
    first, second, third = lab.regions
    yield from _federation_faults(first, second)
    yield Fault(
        name="component-without-replicas",
        summary=f"{KUBE_CONTROLLERS} in {third.name} is scaled to zero",
        layer=Layer.AVAILABILITY,
        requirement="MESH-CP-001",
        steps=(
            Patch(third.name, f"/apis/apps/v1/{_SYSTEM}/deployments/{KUBE_CONTROLLERS}", {"spec": {"replicas": 0}}),
        ),
        follows=frozenset({"MESH-CP-018"}),
    )
    yield Fault(
        name="typha-crashes-during-run",
        summary=f"Typha in {third.name} is killed once the probe pods have started",
        layer=Layer.CONTROL,
        requirement="MESH-CP-001",
        steps=(crash_during_run(third, f"/api/v1/{_SYSTEM}/pods?labelSelector=k8s-app=calico-typha"),),
        follows=frozenset({"MESH-CP-002"}),
    )
    worker, remote_server = first.nodes[-1], second.nodes[0]
    block = list(second.plan.pod_cidr.subnets(new_prefix=second.plan.block_size))[50]
    yield Fault(
        name="block-of-another-cluster",
        summary=f"the datastore of {second.name} has a block of a node in {first.name}, as if they shared it",
        layer=Layer.RIB,
        requirement="MESH-CP-003",
        steps=(Create(second.name, f"{CALICO}/ipamblocks", empty_block(worker.name, block)),),
        follows=frozenset({"NET-ROUTE-008", "NET-ROUTE-021"}),
    )
    yield Fault(
        name="api-server-blocked-from-one-node",
        summary=f"{worker.name} cannot connect to the API server of {second.name}",
        layer=Layer.UNDERLAY,
        requirement="MESH-CP-012",
        steps=(drop_on_node(worker, f"ip daddr {remote_server.address} tcp dport {API_SERVER_PORT}", "output"),),
        confirm=cannot_connect(worker, remote_server.address, API_SERVER_PORT),
        # The scheduler may have placed Typha and kube-controllers, which maintains federated Services, on that node.
        follows=FEDERATION_DOWN | {"NET-UNDR-011", "MESH-CP-018"},
    )
    ctr, old = ("ctr", "--namespace=k8s.io", "images"), f"{_TYPHA_IMAGE}:{_OLD_VERSION}"
    tag, untag = (*ctr, "tag", f"{_TYPHA_IMAGE}:{CALICO_VERSION}", old), (*ctr, "delete", old)
    yield Fault(
        name="old-typha",
        summary=f"Typha in {second.name} runs an outdated version",
        layer=Layer.CONTROL,
        requirement="MESH-CP-014",
        steps=(
            *(run_in_node(node, tag, untag) for node in second.nodes),
            set_image_tag(second.name, f"/apis/apps/v1/{_SYSTEM}/deployments/{TYPHA}", _OLD_VERSION),
        ),
        confirm=_typha_runs(second, old),
        follows=FEDERATION_DOWN | {"MESH-CP-001"},
    )
    stray = first.plan.node_cidr[99]
    session = (
        f"local as {first.plan.as_number}; neighbor {stray} as 65001; multihop; ipv4 {{ import none; export none; }};"
    )
    yield Fault(
        name="undeclared-peer",
        summary=f"{worker.name} has a manually configured BGP peer, {stray}",
        layer=Layer.SESSION,
        requirement="MESH-CP-015",
        steps=(EditBirdConfig(worker, append=f"protocol bgp undeclared {{ {session} }}"),),
        confirm=bird_shows(worker, "protocols", "undeclared"),
    )
    yield Fault(
        name="federated-service-without-backends",
        summary=f"a federated Service in {first.name} selects no Service in any cluster",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(create_service(first.name, "no-backends", {SELECTOR: "run == 'front'"}),),
    )
    create_only = [
        {**rule, "verbs": [verb for verb in rule["verbs"] if verb not in ("update", "delete")]}
        for rule in CONTROLLERS_RULES
    ]
    yield Fault(
        name="stale-backends",
        summary=f"{KUBE_CONTROLLERS} in {first.name} may create federated endpoints but not update or delete them",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(Patch(first.name, f"/apis/{_RBAC}/v1/clusterroles/{KUBE_CONTROLLERS}", {"rules": create_only}),),
    )


def _federation_faults(region: LabRegion, remote: LabRegion) -> Iterator[Fault]:
    untrusted = b64encode(untrusted_ca_pem()).decode()
    for name, requirement, entry, key, value, description in (
        ("token-revoked", "MESH-CP-002", "user", "token", "revoked", "a revoked token"),
        ("wrong-ca", "MESH-CP-006", "cluster", "certificate-authority-data", untrusted, "the wrong CA"),
        ("token-missing", "MESH-CP-008", "user", "token", None, "no token"),
    ):
        yield Fault(
            name=f"federation-{name}",
            summary=f"the Secret that {region.name} uses to access {remote.name} has {description}",
            layer=Layer.CONTROL,
            requirement=requirement,
            steps=(_edit_kubeconfig(region, remote, entry, key, value),),
            follows=FEDERATION_DOWN,
        )
    for name, requirement, subject in (
        ("federation-account-may-write", "MESH-CP-004", _ACCOUNT),
        ("anonymous-may-write", "MESH-CP-005", _ANONYMOUS),
    ):
        summary = f"the {subject['kind']} {subject['name']} is bound to cluster-admin in {remote.name}"
        yield Fault(name, summary, Layer.CONTROL, requirement, (_bind_admin(remote, name, subject),))
    yield Fault(
        name="remote-cluster-not-configured",
        summary=f"{region.name} has lost its RemoteClusterConfiguration for {remote.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-008",
        steps=(Delete(region.name, f"{CALICO}/remoteclusterconfigurations/{remote_cluster_name(remote.name)}"),),
        follows=FEDERATION_DOWN | {"MESH-CP-006", "MESH-CP-008", "MESH-CP-012"},
    )


def _bind_admin(region: LabRegion, name: str, subject: Mapping[str, str]) -> Create:
    manifest = {
        "apiVersion": f"{_RBAC}/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": _RBAC, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [dict(subject)],
    }
    return Create(region.name, f"/apis/{_RBAC}/v1/clusterrolebindings", manifest)


def _edit_kubeconfig(region: LabRegion, remote: LabRegion, entry: str, key: str, value: str | None) -> EditSecret:
    """`entry` is "user" or "cluster". A `value` of None removes the key."""

    def change(values: SecretData, _admin: LabAdmin) -> SecretData:
        document = json.loads(values["kubeconfig"])
        item = document[f"{entry}s"][0]
        item[entry] = {name: field for name, field in (item[entry] | {key: value}).items() if field is not None}
        return {"kubeconfig": json.dumps(document).encode()}

    return EditSecret(region.name, f"/api/v1/{_SYSTEM}/secrets/remote-cluster-secret-cluster-{remote.name}", change)


def _typha_runs(region: LabRegion, image: str) -> Confirm:
    def confirm(admin: LabAdmin) -> bool:  # a container's status names the image by its first tag, so read the spec
        pods = (admin.get(region.name, f"/api/v1/{_SYSTEM}/pods?labelSelector=k8s-app={TYPHA}") or {})["items"]
        return [(pod["spec"]["containers"][0]["image"], pod["status"].get("phase")) for pod in pods] == [
            (image, "Running")
        ]

    return confirm
