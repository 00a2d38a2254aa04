"""Control plane faults on Cilium (MESH-CP): kvstores, their mTLS and RBAC, and agent configuration."""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from lab.cilium.keys import NODES, config_key
from lab.cilium.names import ADMIN_SECRET, CLUSTERMESH_SECRET, REMOTE_SECRET, REMOTE_USER, SERVER_SECRET
from lab.cilium.settings import FOLDER
from lab.faults.expectations import KVSTORE_UNREACHABLE, REMOTE_STATE_LOST
from lab.faults.model import Create, Fault, NftFilter, Patch
from lab.faults.steps.cilium.components import (
    AGENT,
    KVSTORE,
    GrantKvstoreWrite,
    PutKvstoreKey,
    RetainStaleBackends,
    WithRestart,
    key_removal_commands,
    kvstore_presents,
)
from lab.faults.steps.cilium.topology import CONFIG, DEPLOYMENTS, EASTUS, EUROPE, SYSTEM, WESTUS
from lab.faults.steps.node import WhileRefused, command_succeeds, filter_region, node_location, table_is_loaded
from lab.faults.steps.objects import (
    PODS,
    SERVICES,
    EditSecret,
    field_equals,
    object_exists,
    pause_pod,
    read_secret,
    remove_options,
    secret_contains,
)
from lab.faults.steps.untrusted_ca import is_untrusted, untrusted_ca_pem, untrusted_certificate

_SECRETS = f"{SYSTEM}/secrets"
_WEST = str(WESTUS.plan.cluster_name)
_MISSPELT = "crdb-cilium-wetsus"
_OPERATOR = f"{DEPLOYMENTS}/cilium-operator"
_KVSTORE_DEPLOYMENT = f"{DEPLOYMENTS}/{KVSTORE}"
_A, _B = EASTUS.nodes[0], EASTUS.nodes[1]
_UNHEALTHY_NODE = EUROPE.nodes[1]
_FOREIGN_ENTRY = PutKvstoreKey(WESTUS, f"{NODES}/crdb-cilium-test/node1", "{}")
_STALE_BACKENDS = RetainStaleBackends(EUROPE)
_CASCADING_OUTAGE = WhileRefused(
    WESTUS.nodes[0], EUROPE.nodes[0].address, EUROPE.kvstore_port, key_removal_commands(WESTUS, config_key(_WEST))
)
_WRITE_PERMISSION = GrantKvstoreWrite(WESTUS, REMOTE_USER, "cilium/")
_KVSTORE_DOWN = KVSTORE_UNREACHABLE | {
    "MESH-CP-001",
    "MESH-CP-010",
    "MESH-CP-011",
    "NET-ROUTE-004",
    "NET-ROUTE-017",
    "NET-ROUTE-021",
}


def _tunnel_protocol(protocol: str) -> Patch:
    return Patch(WESTUS.name, CONFIG, {"data": {"tunnel-protocol": protocol}})


def _host_port(pod: dict[str, Any], port: int) -> dict[str, Any]:
    pod["spec"]["containers"][0]["ports"] = [{"containerPort": port, "hostPort": port, "protocol": "TCP"}]
    return pod


FAULTS: tuple[Fault, ...] = (
    Fault(
        name="component-without-replicas",
        summary=f"cilium-operator in {EUROPE.name} is scaled to zero",
        layer=Layer.CONTROL,
        requirement="MESH-CP-001",
        steps=(Patch(EUROPE.name, _OPERATOR, {"spec": {"replicas": 0}}),),
        confirm=field_equals(EUROPE.name, _OPERATOR, ("spec", "replicas"), 0),
    ),
    Fault(
        name="kvstore-down",
        summary=f"the kvstore of {EUROPE.name} is down; the data plane keeps forwarding",
        layer=Layer.CONTROL,
        requirement="MESH-CP-002",
        steps=(Patch(EUROPE.name, _KVSTORE_DEPLOYMENT, {"spec": {"replicas": 0}}),),
        confirm=command_succeeds(
            node_location(_A),
            ("timeout", "1", "bash", "-c", f": < /dev/tcp/{EUROPE.nodes[0].address}/{EUROPE.kvstore_port}"),
            succeeds=False,
        ),
        follows=_KVSTORE_DOWN,
    ),
    Fault(
        name="kvstore-foreign-entries",
        summary=f"the kvstore of {WESTUS.name} has a node of a cluster outside the mesh",
        layer=Layer.RIB,
        requirement="MESH-CP-003",
        steps=(_FOREIGN_ENTRY,),
        confirm=_FOREIGN_ENTRY.is_active,
        follows=frozenset({"NET-ROUTE-019"}),
    ),
    Fault(
        name="remote-may-write",
        summary=f"{EASTUS.name} uses the admin certificate for the kvstore of {WESTUS.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-004",
        steps=(
            EditSecret(
                EASTUS.name,
                f"{_SECRETS}/{CLUSTERMESH_SECRET}",
                lambda values, control: {
                    "admin.crt": read_secret(control, WESTUS.name, f"{_SECRETS}/{ADMIN_SECRET}")["tls.crt"],
                    "admin.key": read_secret(control, WESTUS.name, f"{_SECRETS}/{ADMIN_SECRET}")["tls.key"],
                    _WEST: values[_WEST]
                    .replace(b"common-etcd-client.crt", b"admin.crt")
                    .replace(b"common-etcd-client.key", b"admin.key"),
                },
            ),
        ),
        confirm=secret_contains(EASTUS.name, f"{_SECRETS}/{CLUSTERMESH_SECRET}", _WEST, f"{FOLDER}/admin.key".encode()),
    ),
    Fault(
        name="remote-role-may-write",
        summary=f"the role for remote clusters has write permission in the kvstore of {WESTUS.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-004",
        steps=(_WRITE_PERMISSION,),
        confirm=_WRITE_PERMISSION.is_active,
    ),
    Fault(
        name="kvstore-without-mtls",
        summary=f"the kvstore of {WESTUS.name} does not require client certificates",
        layer=Layer.CONTROL,
        requirement="MESH-CP-005",
        steps=(remove_options(WESTUS.name, _KVSTORE_DEPLOYMENT, "etcd", "--client-cert-auth", "--trusted-ca-file"),),
        confirm=command_succeeds(
            node_location(_A),
            (
                *("curl", "--silent", "--insecure", "--max-time", "2", "--output", "/dev/null"),
                f"https://{WESTUS.nodes[0].address}:{WESTUS.kvstore_port}/version",
            ),
        ),
        follows=_KVSTORE_DOWN | REMOTE_STATE_LOST,
    ),
    Fault(
        name="kvstore-certificate-untrusted",
        summary=f"the kvstore of {WESTUS.name} presents a certificate from an untrusted CA",
        layer=Layer.CONTROL,
        requirement="MESH-CP-006",
        steps=(
            WithRestart(
                EditSecret(
                    WESTUS.name,
                    f"{_SECRETS}/{SERVER_SECRET}",
                    lambda _values, _control: dict(
                        zip(("tls.crt", "tls.key"), untrusted_certificate([WESTUS.kvstore_host]), strict=True)
                    ),
                ),
                WESTUS.name,
                (KVSTORE,),
            ),
        ),
        confirm=kvstore_presents(WESTUS, is_untrusted),
        follows=_KVSTORE_DOWN,
    ),
    Fault(
        name="ca-not-shared",
        summary=f"{EASTUS.name} trusts only a CA that the other clusters do not share",
        layer=Layer.CONTROL,
        requirement="MESH-CP-007",
        steps=(
            EditSecret(
                EASTUS.name,
                f"{_SECRETS}/{REMOTE_SECRET}",
                lambda _values, _control: {"ca.crt": untrusted_ca_pem()},
            ),
        ),
        confirm=secret_contains(EASTUS.name, f"{_SECRETS}/{REMOTE_SECRET}", "ca.crt", untrusted_ca_pem()),
        follows=_KVSTORE_DOWN,
    ),
    Fault(
        name="remote-name-misspelt",
        summary=f"{EASTUS.name} is configured for {_MISSPELT} instead of {_WEST}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-008",
        steps=(
            EditSecret(
                EASTUS.name,
                f"{_SECRETS}/{CLUSTERMESH_SECRET}",
                lambda values, _: {_MISSPELT: values[_WEST], _WEST: None},
            ),
        ),
        confirm=secret_contains(EASTUS.name, f"{_SECRETS}/{CLUSTERMESH_SECRET}", _MISSPELT, b"endpoints"),
        follows=REMOTE_STATE_LOST | {"MESH-CP-007", "MESH-CP-009"},
    ),
    Fault(
        name="client-key-missing",
        summary=f"{EASTUS.name} has a client certificate for remote kvstores but no private key",
        layer=Layer.CONTROL,
        requirement="MESH-CP-009",
        steps=(EditSecret(EASTUS.name, f"{_SECRETS}/{REMOTE_SECRET}", lambda _values, _control: {"tls.key": b""}),),
        confirm=lambda control: not read_secret(control, EASTUS.name, f"{_SECRETS}/{REMOTE_SECRET}")["tls.key"],
        follows=_KVSTORE_DOWN,
    ),
    Fault(
        name="kvstore-blocked-from-one-node",
        summary=f"{_A.name} drops new connections to the kvstore of {WESTUS.name}; established ones persist",
        layer=Layer.UNDERLAY,
        requirement="MESH-CP-012",
        steps=(
            NftFilter(
                node_location(_A),
                "  chain output { type filter hook output priority -10; "
                f"tcp dport {WESTUS.kvstore_port} tcp flags & (syn | ack) == syn counter drop; }}",
            ),
        ),
        confirm=table_is_loaded(node_location(_A)),
        follows=KVSTORE_UNREACHABLE - {"MESH-CP-012"} | {"NET-UNDR-011"},
    ),
    Fault(
        name="kvstore-on-etcd-port",
        summary=f"a load balancer pod claims host port 2379 on {_B.name}, which the cluster's etcd uses",
        layer=Layer.CONTROL,
        requirement="MESH-CP-013",
        steps=(Create(EASTUS.name, PODS, _host_port(pause_pod(_B, "svclb-clustermesh-apiserver"), 2379)),),
        confirm=field_equals(EASTUS.name, f"{PODS}/svclb-clustermesh-apiserver", ("status", "phase"), "Running"),
    ),
    Fault(
        name="tunnel-protocols-differ",
        summary=f"{WESTUS.name} uses Geneve; the other clusters use VXLAN",
        layer=Layer.ENCAPSULATION,
        requirement="MESH-CP-014",
        steps=(WithRestart(_tunnel_protocol("geneve"), WESTUS.name, (AGENT,)),),
        confirm=field_equals(WESTUS.name, CONFIG, ("data", "tunnel-protocol"), "geneve"),
        follows=REMOTE_STATE_LOST | {"NET-ROUTE-010", "NET-POD-006", "NET-ROUTE-009", "NET-MTU-006"},
    ),
    Fault(
        name="health-port-blocked",
        summary=f"{_UNHEALTHY_NODE.name} drops cilium-health probes",
        layer=Layer.UNDERLAY,
        requirement="MESH-CP-015",
        steps=(
            NftFilter(
                node_location(_UNHEALTHY_NODE),
                "  chain input { type filter hook input priority -10; "
                "tcp dport 4240 counter drop; icmp type echo-request counter drop; }",
            ),
        ),
        confirm=command_succeeds(
            node_location(_A), ("ping", "-c", "1", "-W", "1", str(_UNHEALTHY_NODE.address)), succeeds=False
        ),
        follows=frozenset({"NET-POD-012", "NET-UNDR-006", "NET-UNDR-018"}),
    ),
    Fault(
        name="kvstore-outage-cascades",
        summary=f"{WESTUS.name} removes its cluster config from its kvstore while that of {EUROPE.name} is down",
        layer=Layer.SERVICE,
        requirement="MESH-CP-010",
        steps=(_CASCADING_OUTAGE,),
        confirm=_CASCADING_OUTAGE.is_active,
        follows=frozenset({"MESH-CP-011"}),
    ),
    Fault(
        name="kvstore-cannot-resync",
        summary=f"the kvstore admin certificate in {EUROPE.name} is untrusted; the established connection persists",
        layer=Layer.SERVICE,
        requirement="MESH-CP-011",
        steps=(
            EditSecret(
                EUROPE.name,
                f"{_SECRETS}/{ADMIN_SECRET}",
                lambda _values, _control: dict(
                    zip(("tls.crt", "tls.key"), untrusted_certificate(["admin"]), strict=True)
                ),
            ),
        ),
        confirm=lambda control: is_untrusted(
            read_secret(control, EUROPE.name, f"{_SECRETS}/{ADMIN_SECRET}")["tls.crt"]
        ),
        follows=frozenset({"MESH-CP-010"}),
    ),
    Fault(
        name="global-service-of-one-cluster",
        summary=f"a global Service in {EASTUS.name} exists in no other cluster",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(
            Create(
                EASTUS.name,
                SERVICES,
                {
                    "apiVersion": "v1",
                    "kind": "Service",
                    "metadata": {"name": "no-backends", "annotations": {"service.cilium.io/global": "true"}},
                    "spec": {"ports": [{"port": 80}], "selector": {"app": "nonexistent"}},
                },
            ),
        ),
        confirm=object_exists(EASTUS.name, f"{SERVICES}/no-backends"),
    ),
    Fault(
        name="global-services-local-only",
        summary=f"nodes in {EASTUS.name} reject Service traffic to remote backends",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=filter_region(
            EASTUS,
            "  chain forward { type filter hook forward priority -10; "
            f"ct original ip daddr {EASTUS.plan.service_cidr} ip daddr != {EASTUS.plan.pod_cidr} "
            "meta l4proto tcp reject with tcp reset; }",
        ),
        confirm=table_is_loaded(node_location(_A)),
    ),
    Fault(
        name="stale-backends",
        summary=f"a script restores deleted Service backends in the kvstore of {EUROPE.name}",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(_STALE_BACKENDS,),
        confirm=_STALE_BACKENDS.is_active,
    ),
    Fault(
        name="etcd-member-not-voting",
        summary=f"the etcd member on {_B.name} is a non-voting learner",
        layer=Layer.CONTROL,
        requirement="MESH-CP-019",
        steps=(
            Patch(
                EASTUS.name,
                f"/api/v1/nodes/{_B.name}/status",
                {
                    "status": {
                        "conditions": [
                            {"type": "Ready", "status": "True", "reason": "KubeletReady"},
                            {"type": "EtcdIsVoter", "status": "False", "reason": "MemberIsLearner"},
                        ]
                    }
                },
            ),
        ),
        confirm=lambda control: "MemberIsLearner" in str(control.get(EASTUS.name, f"/api/v1/nodes/{_B.name}")),
    ),
)
