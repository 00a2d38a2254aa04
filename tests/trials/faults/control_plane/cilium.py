"""Control plane faults on Cilium (MESH-CP): kvstores, their mTLS and RBAC, and agent configuration."""

from collections.abc import Iterator

from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.cilium.keys import NODES, config_key
from meshproof.lab.cilium.settings import ADMIN_SECRET, CLUSTERMESH_SECRET, REMOTE_SECRET, SERVER_SECRET
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import KVSTORE_UNREACHABLE, REMOTE_STATE_LOST, ids
from tests.trials.faults.model import Confirm, Create, Fault, NftFilter, Patch
from tests.trials.faults.steps.cilium import DEPLOYMENTS, KVSTORE, SYSTEM, WithRestart, reconfigure_agents
from tests.trials.faults.steps.kvstore import PutKvstoreKey, is_restoring, remove_key, restore_deleted
from tests.trials.faults.steps.node import (
    SYN,
    cannot_connect,
    chain,
    command_succeeds,
    drop_on_node,
    filter_region,
    pings,
    python,
    while_down,
)
from tests.trials.faults.steps.objects import EditSecret, SecretData, create_service, read_secret, remove_options
from tests.trials.faults.steps.untrusted_ca import untrusted_ca_pem, untrusted_certificate

_SECRETS = f"{SYSTEM}/secrets"
_MISSPELT = "crdb-cilium-wetsus"
_KVSTORE_DOWN = KVSTORE_UNREACHABLE | ids("MESH-CP", 1, 10, 11) | ids("NET-ROUTE", 4, 17, 21)


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the control plane faults of a Cilium lab."""
    first, second, third = lab.regions
    yield from _access_faults(first, second)
    node, unhealthy = first.nodes[0], third.nodes[-1]
    yield Fault(
        name="component-without-replicas",
        summary=f"cilium-operator in {third.name} is scaled to zero",
        layer=Layer.AVAILABILITY,
        requirement="MESH-CP-001",
        steps=(Patch(third.name, f"{DEPLOYMENTS}/cilium-operator", {"spec": {"replicas": 0}}),),
    )
    yield Fault(
        name="kvstore-down",
        summary=f"the kvstore of {third.name} is down; the data plane keeps forwarding",
        layer=Layer.AVAILABILITY,
        requirement="MESH-CP-002",
        steps=(Patch(third.name, f"{DEPLOYMENTS}/{KVSTORE}", {"spec": {"replicas": 0}}),),
        confirm=cannot_connect(node, third.nodes[0].address, third.kvstore_port),
        follows=_KVSTORE_DOWN,
    )
    yield Fault(
        name="kvstore-foreign-entries",
        summary=f"the kvstore of {second.name} has a node of a cluster outside the mesh",
        layer=Layer.RIB,
        requirement="MESH-CP-003",
        steps=(PutKvstoreKey(second, f"{NODES}/crdb-cilium-test/node1", "{}"),),
        follows=frozenset({"NET-ROUTE-019"}),
    )
    withdraw = remove_key(second, config_key(str(second.plan.cluster_name)))
    yield Fault(
        name="kvstore-outage-cascades",
        summary=f"{second.name} removes its cluster config from its kvstore while that of {third.name} is down",
        layer=Layer.SERVICE,
        requirement="MESH-CP-010",
        steps=(while_down(second.nodes[0], third.nodes[:1], third.kvstore_port, withdraw),),
        follows=frozenset({"MESH-CP-011"}),
    )
    yield Fault(
        name="kvstore-cannot-resync",
        summary=f"the kvstore admin certificate in {third.name} is untrusted; the established connection persists",
        layer=Layer.SERVICE,
        requirement="MESH-CP-011",
        steps=(_replace_certificate(third, ADMIN_SECRET, "admin"),),
        follows=frozenset({"MESH-CP-010"}),
    )
    yield Fault(
        name="kvstore-blocked-from-one-node",
        summary=f"{node.name} drops new connections to the kvstore of {second.name}; established ones persist",
        layer=Layer.UNDERLAY,
        requirement="MESH-CP-012",
        steps=(drop_on_node(node, f"tcp dport {second.kvstore_port} {SYN}", "output"),),
        follows=KVSTORE_UNREACHABLE | {"NET-UNDR-011"},
    )
    yield Fault(
        name="tunnel-protocols-differ",
        summary=f"{second.name} uses Geneve; the other clusters use VXLAN",
        layer=Layer.ENCAPSULATION,
        requirement="MESH-CP-014",
        steps=(reconfigure_agents(second, "tunnel-protocol", "geneve"),),
        follows=REMOTE_STATE_LOST | {"NET-ROUTE-008", "NET-POD-006", "NET-MTU-006"},
    )
    yield Fault(
        name="health-port-blocked",
        summary=f"{unhealthy.name} drops cilium-health probes",
        layer=Layer.UNDERLAY,
        requirement="MESH-CP-015",
        steps=(
            NftFilter(node_location(unhealthy), chain("input", "tcp dport 4240 drop; icmp type echo-request drop")),
        ),
        confirm=pings(node, unhealthy.address, succeeds=False),
        follows=frozenset({"NET-POD-012", "NET-UNDR-006", "NET-UNDR-011"}),
    )
    yield Fault(
        name="global-service-of-one-cluster",
        summary=f"a global Service in {first.name} exists in no other cluster",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(
            create_service(first.name, "no-backends", {"service.cilium.io/global": "true"}, selector={"app": "none"}),
        ),
    )
    yield Fault(
        name="global-service-not-annotated",
        summary=f"a Service is global in two clusters, and local in {third.name}",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=tuple(
            Create(region.name, f"{SYSTEM}/services", _dns_service(is_global=region is not third))
            for region in lab.regions
        ),
    )
    remote_backend = f"ct original ip daddr {first.plan.service_cidr} ip daddr != {first.plan.pod_cidr}"
    yield Fault(
        name="global-services-local-only",
        summary=f"nodes in {first.name} reject Service traffic to remote backends",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        # The backend of the Service `kubernetes` is a node.
        steps=filter_region(
            first,
            chain(
                "forward", f"{remote_backend} ip daddr != {first.plan.node_cidr} meta l4proto tcp reject with tcp reset"
            ),
        ),
    )
    yield Fault(
        name="stale-backends",
        summary=f"a script restores deleted Service backends in the kvstore of {third.name}",
        layer=Layer.SERVICE,
        requirement="MESH-CP-018",
        steps=(restore_deleted(third, "backends"),),
        confirm=is_restoring(third),
    )


def _access_faults(region: LabRegion, remote: LabRegion) -> Iterator[Fault]:
    cluster, settings = str(remote.plan.cluster_name), f"{_SECRETS}/{CLUSTERMESH_SECRET}"

    def use_admin(values: SecretData, admin: LabAdmin) -> SecretData:
        secret = read_secret(admin, remote.name, f"{_SECRETS}/{ADMIN_SECRET}")
        edited = values[cluster].replace(b"common-etcd-client.", b"admin.")
        return {"admin.crt": secret["tls.crt"], "admin.key": secret["tls.key"], cluster: edited}

    yield Fault(
        name="remote-may-write",
        summary=f"{region.name} uses the admin certificate for the kvstore of {remote.name}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-004",
        steps=(EditSecret(region.name, settings, use_admin),),
    )
    yield Fault(
        name="client-certificate-untrusted",
        summary=f"the client certificate of {region.name} is from an untrusted CA; established connections persist",
        layer=Layer.SESSION,
        requirement="MESH-CP-002",
        steps=(_replace_certificate(region, REMOTE_SECRET, "remote"),),
        follows=KVSTORE_UNREACHABLE,
    )
    yield Fault(
        name="kvstore-without-mtls",
        summary=f"the kvstore of {remote.name} does not require client certificates",
        layer=Layer.CONTROL,
        requirement="MESH-CP-005",
        steps=(
            remove_options(remote.name, f"{DEPLOYMENTS}/{KVSTORE}", "etcd", "--client-cert-auth", "--trusted-ca-file"),
        ),
        confirm=_serves_anyone(remote),
        follows=_KVSTORE_DOWN | REMOTE_STATE_LOST,
    )
    yield Fault(
        name="kvstore-certificate-untrusted",
        summary=f"the kvstore of {remote.name} presents a certificate from an untrusted CA",
        layer=Layer.CONTROL,
        requirement="MESH-CP-006",
        steps=(WithRestart(_replace_certificate(remote, SERVER_SECRET, remote.kvstore_host), remote.name, KVSTORE),),
        follows=_KVSTORE_DOWN,
    )
    yield Fault(
        name="ca-not-shared",
        summary=f"{region.name} trusts only a CA that the other clusters do not share",
        layer=Layer.CONTROL,
        requirement="MESH-CP-006",
        steps=(EditSecret(region.name, f"{_SECRETS}/{REMOTE_SECRET}", lambda *_: {"ca.crt": untrusted_ca_pem()}),),
        follows=_KVSTORE_DOWN,
    )
    yield Fault(
        name="remote-name-misspelt",
        summary=f"{region.name} is configured for {_MISSPELT} instead of {cluster}",
        layer=Layer.CONTROL,
        requirement="MESH-CP-008",
        steps=(EditSecret(region.name, settings, lambda values, _: {_MISSPELT: values[cluster], cluster: None}),),
        follows=REMOTE_STATE_LOST,
    )
    yield Fault(
        name="client-key-missing",
        summary=f"{region.name} has a client certificate for remote kvstores but no private key",
        layer=Layer.CONTROL,
        requirement="MESH-CP-008",
        steps=(EditSecret(region.name, f"{_SECRETS}/{REMOTE_SECRET}", lambda *_: {"tls.key": b""}),),
        follows=_KVSTORE_DOWN,
    )


def _dns_service(*, is_global: bool) -> KubeObject:
    """Every cluster has DNS pods for a Service to select."""
    metadata = {"name": "partly-global", "annotations": {"service.cilium.io/global": "true"} if is_global else {}}
    spec = {"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}


def _replace_certificate(region: LabRegion, secret: str, name: str) -> EditSecret:
    def change(*_: object) -> SecretData:
        return dict(zip(("tls.crt", "tls.key"), untrusted_certificate([name]), strict=True))

    return EditSecret(region.name, f"{_SECRETS}/{secret}", change)


def _serves_anyone(region: LabRegion) -> Confirm:
    """Return a condition that the region's Cluster Mesh etcd responds to a client without a certificate."""
    node = region.nodes[0]
    url = f"https://{node.address}:{region.kvstore_port}/version"
    program = (
        f"import ssl, urllib.request as r; r.urlopen({url!r}, timeout=2, context=ssl._create_unverified_context())"
    )
    return command_succeeds(node_location(node), ("env", "no_proxy=*", *python(program)))
