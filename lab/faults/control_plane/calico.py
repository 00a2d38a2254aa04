"""Control plane faults on Calico (MESH-CP): kube-controllers, Typha and cluster federation."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from typing import Any

from analysis.core.layer import Layer
from lab.calico.birdconfig import TUNNEL_DEVICE
from lab.calico.control_plane import (
    CONTROLLERS_RULES,
    FEDERATION_ACCOUNT,
    FEDERATION_NAMESPACE,
    KUBE_CONTROLLERS,
    TYPHA,
    remote_cluster_name,
)
from lab.calico.federated_services import SELECTOR
from lab.calico.resources import empty_block
from lab.faults.expectations import BGP_DOWN, FEDERATION_DOWN
from lab.faults.model import Confirm, Control, Create, Delete, Fault, NftFilter, Patch
from lab.faults.steps.calico.bird import EditBirdConfig, RunBirdcl, birdcl, session_is, session_name
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO, WEST
from lab.faults.steps.node import command_succeeds, node_location
from lab.faults.steps.objects import (
    SERVICES,
    EditSecret,
    SecretData,
    field_equals,
    object_exists,
    object_is_absent,
    read_secret,
    runs_image_with_tag,
    set_image_tag,
)
from lab.faults.steps.untrusted_ca import untrusted_ca_pem
from lab.topology import API_SERVER_PORT, VXLAN_VNI

OLD_VERSION = "v3.20.6"
_WEST_A = WEST.nodes[1]
_DEPLOYMENTS = "/apis/apps/v1/namespaces/calico-system/deployments"
_BINDINGS = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"
_OHIO_SECRET = f"/api/v1/namespaces/calico-system/secrets/remote-cluster-secret-cluster-{OHIO.name}"
_OHIO_REMOTE = f"{CALICO}/remoteclusterconfigurations/{remote_cluster_name(OHIO.name)}"
_OHIO_API = OHIO.nodes[0].address
_CONTROLLERS_ROLE = f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{KUBE_CONTROLLERS}"
_CREATE_ONLY_RULES = [
    {**rule, "verbs": [verb for verb in rule["verbs"] if verb not in ("update", "delete")]}
    for rule in CONTROLLERS_RULES
]
_STRAY_PEER = EAST.plan.node_cidr[99]
_WORKER = EAST.nodes[2]
"""Runs neither the control plane nor Typha."""

_ACCOUNT = {"kind": "ServiceAccount", "name": FEDERATION_ACCOUNT, "namespace": FEDERATION_NAMESPACE}
_ANONYMOUS = {"kind": "Group", "name": "system:unauthenticated", "apiGroup": "rbac.authorization.k8s.io"}


def _binding(name: str, role: str, subject: Mapping[str, str]) -> dict[str, Any]:
    return {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [dict(subject)],
    }


def _edit_kubeconfig(values: SecretData, section: str, entry: str, key: str, value: str | None) -> dict[str, bytes]:
    """Return Secret data with one kubeconfig field set, or removed if `value` is None."""
    document = json.loads(values["kubeconfig"])
    fields = document[section][0][entry]
    document[section][0][entry] = {name: item for name, item in (fields | {key: value}).items() if item is not None}
    return {"kubeconfig": json.dumps(document).encode()}


def _kubeconfig_has(section: str, entry: str, key: str, value: str | None) -> Confirm:
    def confirm(control: Control) -> bool:
        document = json.loads(read_secret(control, EAST.name, _OHIO_SECRET)["kubeconfig"])
        return bool(document[section][0][entry].get(key) == value)

    return confirm


_FOREIGN_BLOCK = empty_block(EAST.nodes[1].name, list(OHIO.plan.pod_cidr.subnets(new_prefix=OHIO.plan.block_size))[50])
_UNTRUSTED_CA = b64encode(untrusted_ca_pem()).decode()

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="component-without-replicas",
        summary=f"{KUBE_CONTROLLERS} in {WEST.name} is scaled to zero",
        layer=Layer.CONTROL,
        requirement="MESH-CP-001",
        steps=(Patch(WEST.name, f"{_DEPLOYMENTS}/{KUBE_CONTROLLERS}", {"spec": {"replicas": 0}}),),
        confirm=field_equals(WEST.name, f"{_DEPLOYMENTS}/{KUBE_CONTROLLERS}", ("spec", "replicas"), 0),
        follows=frozenset({"MESH-CP-018"}),
    ),
    Fault(
        name="federation-token-revoked",
        summary=f"{EAST.name} has a revoked token for {OHIO.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-002",
        steps=(
            EditSecret(
                EAST.name, _OHIO_SECRET, lambda values, _: _edit_kubeconfig(values, "users", "user", "token", "revoked")
            ),
        ),
        confirm=_kubeconfig_has("users", "user", "token", "revoked"),
        follows=FEDERATION_DOWN,
    ),
    Fault(
        name="block-of-another-cluster",
        summary=f"the datastore of {OHIO.name} has a block of a node in {EAST.name}, as if they shared it",
        layer=Layer.RIB,
        requirement="MESH-CP-003",
        steps=(Create(OHIO.name, f"{CALICO}/ipamblocks", _FOREIGN_BLOCK),),
        confirm=object_exists(OHIO.name, f"{CALICO}/ipamblocks/{_FOREIGN_BLOCK['metadata']['name']}"),
        follows=frozenset({"NET-ROUTE-008", "NET-ROUTE-009", "NET-ROUTE-021"}),
    ),
    Fault(
        name="federation-account-may-write",
        summary=f"the federation ServiceAccount in {OHIO.name} is bound to cluster-admin",
        layer=Layer.CONTROL,
        requirement="MESH-CP-004",
        steps=(Create(OHIO.name, _BINDINGS, _binding("federation-admin", "cluster-admin", _ACCOUNT)),),
        confirm=object_exists(OHIO.name, f"{_BINDINGS}/federation-admin"),
    ),
    Fault(
        name="anonymous-may-write",
        summary=f"unauthenticated users are bound to cluster-admin in {OHIO.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-005",
        steps=(Create(OHIO.name, _BINDINGS, _binding("anonymous-admin", "cluster-admin", _ANONYMOUS)),),
        confirm=object_exists(OHIO.name, f"{_BINDINGS}/anonymous-admin"),
    ),
    Fault(
        name="federation-wrong-ca",
        summary=f"{EAST.name} verifies the API server of {OHIO.name} against the wrong CA",
        layer=Layer.CONTROL,
        requirement="MESH-CP-006",
        steps=(
            EditSecret(
                EAST.name,
                _OHIO_SECRET,
                lambda values, _: _edit_kubeconfig(
                    values, "clusters", "cluster", "certificate-authority-data", _UNTRUSTED_CA
                ),
            ),
        ),
        confirm=_kubeconfig_has("clusters", "cluster", "certificate-authority-data", _UNTRUSTED_CA),
        follows=FEDERATION_DOWN,
    ),
    Fault(
        name="remote-cluster-not-configured",
        summary=f"{EAST.name} has lost its RemoteClusterConfiguration for {OHIO.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-008",
        steps=(Delete(EAST.name, _OHIO_REMOTE),),
        confirm=object_is_absent(EAST.name, _OHIO_REMOTE),
        follows=FEDERATION_DOWN | {"MESH-CP-006", "MESH-CP-009", "MESH-CP-012"},
    ),
    Fault(
        name="federation-token-missing",
        summary=f"the Secret that {EAST.name} uses to access {OHIO.name} has no token",
        layer=Layer.CONTROL,
        requirement="MESH-CP-009",
        steps=(
            EditSecret(
                EAST.name, _OHIO_SECRET, lambda values, _: _edit_kubeconfig(values, "users", "user", "token", None)
            ),
        ),
        confirm=_kubeconfig_has("users", "user", "token", None),
        follows=FEDERATION_DOWN,
    ),
    Fault(
        name="api-server-blocked-from-one-node",
        summary=f"{_WORKER.name} cannot connect to the API server of {OHIO.name}",
        layer=Layer.UNDERLAY,
        requirement="MESH-CP-012",
        steps=(
            NftFilter(
                node_location(_WORKER),
                "  chain output { type filter hook output priority -10; "
                f"ip daddr {_OHIO_API} tcp dport {API_SERVER_PORT} counter drop; }}",
            ),
        ),
        confirm=command_succeeds(
            node_location(_WORKER),
            ("timeout", "1", "bash", "-c", f": < /dev/tcp/{_OHIO_API}/{API_SERVER_PORT}"),
            succeeds=False,
        ),
        follows=frozenset({"NET-UNDR-011"}),
    ),
    Fault(
        name="old-typha",
        summary=f"Typha in {OHIO.name} runs an outdated version",
        layer=Layer.CONTROL,
        requirement="MESH-CP-014",
        steps=(set_image_tag(OHIO.name, f"{_DEPLOYMENTS}/{TYPHA}", OLD_VERSION),),
        confirm=runs_image_with_tag(OHIO.name, f"{_DEPLOYMENTS}/{TYPHA}", OLD_VERSION),
        follows=FEDERATION_DOWN | {"MESH-CP-001"},
    ),
    Fault(
        name="remote-worker-session-down",
        summary=f"{OHIO.nodes[2].name} has disabled its BGP session to the route reflector",
        layer=Layer.SESSION,
        requirement="MESH-CP-015",
        steps=(
            RunBirdcl(OHIO.nodes[2], ("disable", session_name(OHIO.nodes[0])), ("enable", session_name(OHIO.nodes[0]))),
        ),
        confirm=session_is(OHIO.nodes[0], session_name(OHIO.nodes[2]), up=False),
        follows=BGP_DOWN | {"NET-ROUTE-005"},
    ),
    Fault(
        name="undeclared-peer",
        summary=f"{EAST.nodes[1].name} has a manually configured BGP peer, {_STRAY_PEER}",
        layer=Layer.SESSION,
        requirement="MESH-CP-016",
        steps=(
            EditBirdConfig(
                EAST.nodes[1],
                append=f"protocol bgp undeclared {{ local as {EAST.plan.as_number}; neighbor {_STRAY_PEER} as 65001; "
                "multihop; ipv4 { import none; export none; }; }",
            ),
        ),
        confirm=lambda control: "undeclared" in birdcl(control, EAST.nodes[1], "show", "protocols"),
        follows=frozenset({"MESH-CP-015"}),
    ),
    Fault(
        name="federated-service-without-backends",
        summary=f"a federated Service in {EAST.name} selects no Service in any cluster",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(
            Create(
                EAST.name,
                SERVICES,
                {
                    "apiVersion": "v1",
                    "kind": "Service",
                    "metadata": {"name": "no-backends", "annotations": {SELECTOR: "run == 'front'"}},
                    "spec": {"ports": [{"port": 80}]},
                },
            ),
        ),
        confirm=object_exists(EAST.name, f"{SERVICES}/no-backends"),
    ),
    Fault(
        name="stale-backends",
        summary=f"{KUBE_CONTROLLERS} in {EAST.name} may create federated endpoints but not update or delete them",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(Patch(EAST.name, _CONTROLLERS_ROLE, {"rules": _CREATE_ONLY_RULES}),),
        confirm=field_equals(EAST.name, _CONTROLLERS_ROLE, ("rules",), _CREATE_ONLY_RULES),
    ),
    Fault(
        name="wrong-vni",
        summary=f"Felix in {WEST.name} uses a different VNI from the other clusters",
        layer=Layer.ENCAPSULATION,
        requirement="MESH-CP-014",
        steps=(Patch(WEST.name, f"{CALICO}/felixconfigurations/default", {"spec": {"vxlanVNI": VXLAN_VNI + 1}}),),
        confirm=lambda control: (
            f"vxlan id {VXLAN_VNI + 1} "
            in control.run(node_location(_WEST_A), ["ip", "-details", "link", "show", TUNNEL_DEVICE], check=False).out
        ),
        follows=BGP_DOWN | {"NET-ROUTE-009", "NET-ROUTE-010"},
    ),
)
