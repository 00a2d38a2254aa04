"""Generate the database's StatefulSet and Services for a lab cluster.

Modelled on `cloud/kubernetes/multiregion` in cockroachdb/cockroach. Unless the database is enabled, the pods run
`pause` and serve only as targets for DNS, routing and policy checks.
"""

from typing import Any

import yaml

from meshproof.kube.stores import PATRONI_DATA
from meshproof.lab.cluster.manifests import (
    PAUSE_IMAGE,
    TOLERATE_ALL,
    WorkloadSpec,
    config_map,
    service,
    service_account,
    stateful_set,
    volume_claim,
)
from meshproof.lab.database import dcs, standin
from meshproof.lab.database.certificates import DCS_CLIENT_SECRET
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.plan import DatabasePlan

_LABELS = {"app": "cockroachdb"}
_CERTIFICATES = "certs"
_GRACE_S = 60
_DATA_BYTES = 1 << 30
_DNS_CONFIG = {"options": [{"name": "timeout", "value": "1"}, {"name": "attempts", "value": "2"}]}
"""A short resolver timeout: before a failover, Patroni looks up the lost member, whose region's DNS is down too."""


def objects(topology: LabTopology, region: LabRegion, plan: DatabasePlan) -> list[KubeObject]:
    """Return the database's Services and StatefulSet for a region, and Patroni's objects and volumes if it runs."""
    namespace = plan.namespace(region.name)
    workers = [node for node in region.nodes if not node.is_control_plane]
    nodes = [workers[number % len(workers)] for number in range(plan.replicas)]
    claims = [volume_claim("datadir", plan.storage or _DATA_BYTES)] if topology.database else []
    cluster_ip = str(region.plan.service_cidr[plan.sql_port])
    policy = topology.plan.policy
    # Only network policies select on this label.
    region_labels = {policy.region_label: region.name} if policy and policy.region_label else {}
    workload = WorkloadSpec(namespace, plan.service, _pod_spec(topology, region, plan), _LABELS, region_labels)
    ports = [{"name": name, "port": port, "protocol": "TCP", "targetPort": name} for name, port in _ports(plan)]
    return [
        service(namespace, plan.service, _LABELS, clusterIP="None", publishNotReadyAddresses=True, ports=ports),
        service(namespace, plan.public_service, _LABELS, clusterIP=cluster_ip, clusterIPs=[cluster_ip], ports=ports),
        *(_patroni_objects(topology, region, plan, nodes[-1]) if topology.database else ()),
        *stateful_set(workload, nodes, claims),
    ]


def _pod_spec(topology: LabTopology, region: LabRegion, plan: DatabasePlan) -> dict[str, Any]:
    container = {
        "name": "cockroachdb",
        "image": PAUSE_IMAGE,
        "ports": [{"name": name, "containerPort": port, "protocol": "TCP"} for name, port in _ports(plan)],
        "resources": _resources(plan),
    }
    spec: dict[str, Any] = {
        "automountServiceAccountToken": False,
        "containers": [container],
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
    }
    if not topology.database:
        return spec
    container["volumeMounts"] = [
        {"name": _CERTIFICATES, "mountPath": plan.certificate_folder},
        {"name": "datadir", "mountPath": standin.DATA_FOLDER},
    ]
    spec |= {
        "serviceAccountName": plan.service_account,
        "dnsConfig": _DNS_CONFIG,
        "terminationGracePeriodSeconds": _GRACE_S,
        "volumes": [
            {"name": _CERTIFICATES, "secret": {"secretName": plan.node_secret, "defaultMode": 0o400}},
        ],
    }
    _configure_patroni(spec, container, plan, region.name)
    return spec


def _configure_patroni(spec: dict[str, Any], container: dict[str, Any], plan: DatabasePlan, region: str) -> None:
    container |= {
        "image": standin.MEMBER_IMAGE,
        "env": [
            {"name": PATRONI_DATA, "value": standin.DATA_DIRECTORY},
            {"name": standin.CERTIFICATES_VARIABLE, "value": plan.certificate_folder},
            {"name": standin.ETCD_VARIABLE, "value": f"https://{dcs.member_host(plan, region)}:{dcs.CLIENT_PORT}"},
        ],
        # /readiness would fail on every standby during a failover; surviving CockroachDB nodes stay Ready.
        "readinessProbe": _readiness_probe("/health"),
    }
    container["volumeMounts"] += [
        {"name": "patroni", "mountPath": str(standin.CONFIGURATION.parent), "readOnly": True},
        {"name": "store-certs", "mountPath": str(standin.DCS_CERTIFICATES), "readOnly": True},
        {"name": "run", "mountPath": str(standin.RUN)},
    ]
    # With an fsGroup the kubelet makes the keys group-readable (SEC-TLS-010), and on every mount the data directory
    # group-writable, which PostgreSQL refuses. The container starts as root, like CockroachDB's.
    spec["securityContext"] = {"sysctls": [{"name": name, "value": value} for name, value in standin.SYSCTLS.items()]}
    spec["volumes"] += [
        {"name": "patroni", "configMap": {"name": plan.service}},
        {"name": "store-certs", "secret": {"secretName": DCS_CLIENT_SECRET, "defaultMode": 0o400}},
        {"name": "run", "emptyDir": {"medium": "Memory"}},
    ]


def _patroni_objects(
    topology: LabTopology, region: LabRegion, plan: DatabasePlan, dcs_node: LabNode
) -> list[KubeObject]:
    namespace = plan.namespace(region.name)
    dcs_endpoint = f"{dcs.member_host(plan, region.name)}:{dcs.CLIENT_PORT}"
    files = {}
    for ordinal in range(plan.replicas):
        name = f"{plan.service}-{ordinal}.yaml" if ordinal else standin.CONFIGURATION.name
        files[name] = yaml.safe_dump(standin.configuration(plan, region.name, ordinal, dcs_endpoint), sort_keys=False)
    budget = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": f"{plan.service}-budget", "namespace": namespace, "labels": dict(_LABELS)},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": dict(_LABELS)}},
    }
    return [
        service_account(namespace, plan.service_account),
        budget,
        config_map(namespace, plan.service, files),
        *dcs.objects(topology, region, plan, dcs_node),
    ]


def _readiness_probe(path: str) -> dict[str, Any]:
    """Return CockroachDB's readiness probe for `path`: no initial delay, 1 s period, 5 s timeout for a busy host."""
    request = {"path": path, "port": "http", "scheme": "HTTPS"}
    return {"httpGet": request, "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 2}


def _ports(plan: DatabasePlan) -> tuple[tuple[str, int], ...]:
    return (("grpc", plan.sql_port), ("http", plan.console_port))


def _resources(plan: DatabasePlan) -> dict[str, Any]:
    quantities = {"cpu": plan.cpu and f"{plan.cpu}m", "memory": plan.memory and str(plan.memory)}
    requests = {name: quantity for name, quantity in quantities.items() if quantity}
    return {"requests": requests, "limits": requests} if requests else {}
