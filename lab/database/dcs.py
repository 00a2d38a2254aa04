"""Manifests for Patroni's distributed configuration store (DCS): etcd with one member per region."""

from meshproof.lab.cluster.manifests import TOLERATE_ALL, WorkloadSpec, service, stateful_set, volume_claim
from meshproof.lab.database.certificates import DCS_NAME, DCS_NODE_SECRET
from meshproof.lab.database.standin import ETCD_IMAGE, UID
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.plan import DatabasePlan

CLIENT_PORT, PEER_PORT = 2379, 2380

_LABELS = {"app": DCS_NAME}
_PORTS = (("client", CLIENT_PORT), ("peer", PEER_PORT))
_CERTIFICATES, _DATA = "/etc/database-store", "/var/lib/database-store"
_DATA_BYTES = 64 << 20
_HEARTBEAT_MS, _ELECTION_MS = 150, 1500
"""etcd's heartbeat interval and election timeout in ms: 1.5 times the defaults, to tolerate a busy host."""

_SYSCTLS = [{"name": "net.ipv4.tcp_retries2", "value": "4"}]
"""Abort a peer connection after 6 s without an acknowledgement.

etcd 3.5 keeps it through a partition, and TCP's backoff then leaves it silent for up to as long again. Between two
followers that goes unnoticed, until the next outage takes their leader and they cannot elect another.
"""


def member_host(plan: DatabasePlan, region: str) -> str:
    """Return the FQDN of the region's etcd member."""
    return f"{DCS_NAME}-0.{DCS_NAME}.{plan.zone(region)}"


def objects(topology: LabTopology, region: LabRegion, plan: DatabasePlan, node: LabNode) -> list[KubeObject]:
    """Return the headless Service and StatefulSet of a region's etcd member, and its PersistentVolume on `node`."""
    namespace = plan.namespace(region.name)
    ports = [{"name": name, "port": port, "protocol": "TCP", "targetPort": name} for name, port in _PORTS]
    # Members must resolve each other before any is ready.
    headless = service(namespace, DCS_NAME, _LABELS, clusterIP="None", publishNotReadyAddresses=True, ports=ports)
    container = {
        "name": "etcd",
        "image": ETCD_IMAGE,
        "args": _arguments(topology, region, plan),
        "ports": [{"name": name, "containerPort": port, "protocol": "TCP"} for name, port in _PORTS],
        "readinessProbe": {"tcpSocket": {"port": CLIENT_PORT}, "periodSeconds": 1},
        "volumeMounts": [
            {"name": "certificates", "mountPath": _CERTIFICATES, "readOnly": True},
            {"name": "datadir", "mountPath": _DATA},
        ],
    }
    spec = {
        "automountServiceAccountToken": False,
        "containers": [container],
        "securityContext": {"runAsUser": UID, "runAsGroup": UID, "fsGroup": UID, "sysctls": _SYSCTLS},
        "terminationGracePeriodSeconds": 5,
        "tolerations": TOLERATE_ALL,
        "volumes": [
            {"name": "certificates", "secret": {"secretName": DCS_NODE_SECRET, "defaultMode": 0o400}},
        ],
    }
    workload = WorkloadSpec(namespace, DCS_NAME, spec, _LABELS)
    return [headless, *stateful_set(workload, [node], [volume_claim("datadir", _DATA_BYTES)])]


def _arguments(topology: LabTopology, region: LabRegion, plan: DatabasePlan) -> list[str]:
    def url(port: int, member: LabRegion = region) -> str:
        return f"https://{member_host(plan, member.name)}:{port}"

    members = ",".join(f"{other.name}={url(PEER_PORT, other)}" for other in topology.regions)
    tls = [
        argument
        for prefix in ("", "peer-")
        for argument in (
            f"--{prefix}cert-file={_CERTIFICATES}/node.crt",
            f"--{prefix}key-file={_CERTIFICATES}/node.key",
            f"--{prefix}trusted-ca-file={_CERTIFICATES}/ca.crt",
            f"--{prefix}client-cert-auth",
        )
    ]
    return [
        f"--name={region.name}",
        f"--data-dir={_DATA}/etcd",
        f"--listen-client-urls=https://0.0.0.0:{CLIENT_PORT}",
        f"--advertise-client-urls={url(CLIENT_PORT)}",
        f"--listen-peer-urls=https://0.0.0.0:{PEER_PORT}",
        f"--initial-advertise-peer-urls={url(PEER_PORT)}",
        f"--initial-cluster={members}",
        "--initial-cluster-state=new",
        f"--heartbeat-interval={_HEARTBEAT_MS}",
        f"--election-timeout={_ELECTION_MS}",
        "--pre-vote",
        # etcd verifies a peer's SAN by reverse DNS, and pod IPs have no PTR records here.
        "--experimental-peer-skip-client-san-verification",
        # At "warn", etcd logs every TCP readiness probe.
        "--log-level=error",
        *tls,
    ]
