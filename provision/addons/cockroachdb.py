"""Install CockroachDB with Helm: one StatefulSet per region, a shared CA, and a single `cockroach init`."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from meshproof.analysis.formation.members import database_of
from meshproof.kube.redaction import register
from meshproof.model.fleet import PodSettings
from meshproof.model.plan import CLIENT, DATABASE, DatabasePlan, Plan, RegionPlan
from meshproof.model.values import serialize_memory
from meshproof.provision.addons.cluster import AddonCluster, Chart, ClusterNode
from meshproof.provision.addons.credentials import DATABASE_CA, ROOT_CERTIFICATE, key_of, node_certificate
from meshproof.provision.addons.manifests import Manifest, deployment, manifest, secret
from meshproof.provision.errors import ProvisionError

CHART = Chart("cockroachdb", "https://charts.cockroachdb.com", "cockroachdb", "19.0.6")
"""The vendor's StatefulSet chart, which it has deprecated in favour of its operator."""

VERSION = "v25.4.16"
"""The patch release to install. The chart's own, v25.4.4, has technical advisories, one of them for loss of data."""

INIT_IMAGE = "busybox:1.37.0"
"""The image of the init container that copies the certificates."""

INIT_SCRIPT = 'output=$("$@" 2>&1) || case $output in *"already been initialized"*) ;; *) echo "$output"; exit 1;; esac'

LICENSE_SCRIPT = "/cockroach/cockroach sql > /dev/null 2>&1"
"""Reads the statement from stdin. Its output is discarded, because an error message may quote the key."""

LIVENESS_PROBE = {"periodSeconds": 30, "timeoutSeconds": 20, "failureThreshold": 10, "initialDelaySeconds": 30}
"""A lenient liveness probe. The chart needs one, and its own restarts a merely overloaded node (cockroach#44832)."""

ZONE_LABEL = "topology.kubernetes.io/zone"
ZONE_OF_NODE = "$(zones=${NODE_ZONES#*,$NODE_NAME=}; echo ${zones%%,*})"
"""Shell code that looks up the pod's node in "DEFAULT,NODE=ZONE,...". A pod cannot read its node's labels."""


def check_capacity(database: DatabasePlan, nodes: Sequence[ClusterNode]) -> None:
    """Raise `ProvisionError` unless there is a node of sufficient size for each database pod (DB-FORM-015, 017)."""
    fitting = sum(node.cpu > (database.cpu or 0) and node.memory > (database.memory or 0) for node in nodes)
    if fitting < database.replicas:
        raise ProvisionError(
            f"{database.replicas} database pods need a node each, and {fitting} of {len(nodes)} nodes are large enough",
            expected=", ".join(f"allocatable {name} above {amount}" for name, amount in _requests(database).items()),
            observed="; ".join(f"{n.name}: cpu {n.cpu}m, memory {serialize_memory(n.memory)}" for n in nodes),
            remedy="use more or larger machines, or lower database.replicas, cpu or memory",
        )


def install(cluster: AddonCluster) -> None:
    """Install CockroachDB's Secrets, Helm release and client pod. Its pods are not Ready before `initialize`."""
    database, certs = database_of(cluster.plan), cluster.installation.certs
    namespace = database.namespace(cluster.region.name)
    cluster.require_same_ca(namespace, database.node_secret, certs / DATABASE_CA)
    cluster.apply(
        [
            manifest("v1", "Namespace", namespace),
            # No token: the chart lets this account read the namespace's Secrets, and root's key is in one.
            manifest("v1", "ServiceAccount", database.service_account, namespace, automountServiceAccountToken=False),
            secret(
                database.node_secret, namespace, _files(certs, "node", node_certificate(database, cluster.region.name))
            ),
            secret(database.client_secret, namespace, _files(certs, "client.root", ROOT_CERTIFICATE)),
        ]
    )
    values = helm_values(cluster.plan, cluster.region, cluster.installation.nodes)
    cluster.install_chart(CHART, namespace, values | _image(cluster))
    server = cluster.get("statefulset", database.service, "-n", namespace)["spec"]["template"]["spec"]
    cluster.apply([_client(cluster.plan, cluster.region, server, cluster.installation.pod_settings)])


def _image(cluster: AddonCluster) -> Manifest:
    """Return the Helm values that select `VERSION`; none if the user's chart has a later patch or another series."""
    if CHART.release in cluster.installation.settings.charts:
        own = str(cluster.chart_metadata(CHART).get("appVersion", ""))
        theirs, ours = ([int(number) for number in re.findall(r"\d+", version)] for version in (own, VERSION))
        if theirs[:2] != ours[:2] or theirs > ours:
            return {}
    return {"image": {"tag": VERSION}}


def initialize(cluster: AddonCluster) -> None:
    """Run `cockroach init`, which the Helm chart skips when it is given a join list. Call it for one region only."""
    database = database_of(cluster.plan)
    namespace, client = database.namespace(cluster.region.name), f"deployment/{database.service}-client"
    if cluster.get("statefulset", database.service, "-n", namespace)["status"].get("readyReplicas"):
        return
    cluster.wait_for_rollout(namespace, client)
    host = f"{database.service}-0.{database.service}.{namespace}:{database.sql_port}"
    init = ("/cockroach/cockroach", "init", f"--host={host}")
    cluster.retry("cockroach init", "exec", client, "-n", namespace, "--", "sh", "-c", INIT_SCRIPT, "sh", *init)


def wait_until_ready(cluster: AddonCluster) -> None:
    """Wait until the region's CockroachDB StatefulSet is rolled out."""
    database = database_of(cluster.plan)
    cluster.wait_for_rollout(database.namespace(cluster.region.name), f"statefulset/{database.service}")


def read_license(path: Path) -> str:
    """Return the licence key in a file. Raises `ProvisionError`, which never quotes the file."""
    key = register(path.read_text(encoding="utf-8", errors="replace").strip())
    if not re.fullmatch(r"crl-\d+-[\w+/=-]+", key):
        raise ProvisionError(f"{path} is no licence key", where="addons.license_file", expected="one line: crl-0-...")
    return key


def install_license(cluster: AddonCluster) -> None:
    """Set CockroachDB's licence to the key in `addons.license_file`, if any. Call it for one region only."""
    database, path = database_of(cluster.plan), cluster.installation.settings.license_file
    if path is None:
        cluster.step.log("no addons.license_file: CockroachDB throttles a cluster without a licence after 7 days")
        return
    client = (f"deployment/{database.service}-client", "-n", database.namespace(cluster.region.name))
    statement = f"SET CLUSTER SETTING enterprise.license = '{read_license(path)}';\n"
    command = ("exec", "--stdin", *client, "--", "sh", "-c", LICENSE_SCRIPT)
    cluster.retry("CockroachDB to accept addons.license_file", *command, stdin=statement)


def helm_values(plan: Plan, region: RegionPlan, nodes: Mapping[str, Sequence[ClusterNode]] | None = None) -> Manifest:
    """Return CockroachDB's Helm values for a region. The locality has a zone if all `nodes` have a zone label."""
    database = database_of(plan)
    join = [
        database.join_name(peer.name, f"{database.service}-{ordinal}") + f":{database.sql_port}"
        for peer in plan.regions
        for ordinal in range(database.replicas)
    ]
    labels = (
        plan.policy.labels(DATABASE, region.name)
        if plan.policy
        else {"app": database.service, "geography": region.name}
    )
    sql = {"port": database.sql_port}
    zones = []
    if nodes and all(ZONE_LABEL in node.labels for group in nodes.values() for node in group):
        zones = [f"{node.name}={node.labels[ZONE_LABEL]}" for node in nodes[region.name]]
    locality = f"region={region.name}" + (f",zone={ZONE_OF_NODE}" if zones else "")
    variables = [
        {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        {"name": "NODE_ZONES", "value": ",".join(["unknown", *zones])},
    ]
    health = {"httpGet": {"path": "/health", "port": "http", "scheme": "HTTPS"}}
    return {
        "fullnameOverride": database.service,
        "clusterDomain": region.cluster_domain,
        "conf": {"join": join, "locality": locality, "max-offset": "250ms"},
        "labels": labels,  # not statefulset.labels, which become part of the immutable selector
        "statefulset": {
            "replicas": database.replicas,
            "podAntiAffinity": {"type": "hard"},
            "resources": {"requests": _requests(database), "limits": _requests(database)},
            "serviceAccount": {"create": False, "name": database.service_account},
            "terminationGracePeriodSeconds": 300,
            "customLivenessProbe": health | LIVENESS_PROBE,
            "env": variables if zones else [],
            # What the chart's init container copies from. With tls.certs.provided, the chart would also mount the key
            # group-readable in the database's container, and add root's key as a volume (SEC-TLS-008, 010).
            "volumes": [_secret_volume("certs-secret", database.node_secret)],
        },
        "service": {"ports": {"grpc": {"external": sql, "internal": sql}, "http": {"port": database.console_port}}},
        "storage": {"persistentVolume": {"size": str(serialize_memory(database.storage))} if database.storage else {}},
        "tls": {"copyCerts": {"image": INIT_IMAGE}, "certs": {"selfSigner": {"enabled": False}}},
    }


def _requests(database: DatabasePlan) -> dict[str, str]:
    cpu = {"cpu": f"{database.cpu}m"} if database.cpu else {}
    return cpu | ({"memory": str(serialize_memory(database.memory))} if database.memory else {})


def _files(certs: Path, stem: str, certificate: Path) -> dict[str, bytes]:
    paths = {"ca.crt": DATABASE_CA, f"{stem}.crt": certificate, f"{stem}.key": key_of(certificate)}
    return {name: (certs / path).read_bytes() for name, path in paths.items()}


def _secret_volume(name: str, secret_name: str) -> Manifest:
    return {"name": name, "secret": {"secretName": secret_name, "defaultMode": 0o400}}


def _client(plan: Plan, region: RegionPlan, server_pod: Manifest, settings: PodSettings) -> Manifest:
    """Build an idle Deployment with root's certificate, for `cockroach init` and a SQL shell."""
    database = database_of(plan)
    variables = {"COCKROACH_CERTS_DIR": "/certs", "COCKROACH_HOST": f"{database.public_service}:{database.sql_port}"}
    container = {
        "name": "client",
        "image": server_pod["containers"][0]["image"],
        "command": ["sleep", "infinity"],
        "env": [{"name": name, "value": value} for name, value in variables.items()],
        "volumeMounts": [{"name": "certs", "mountPath": "/certs"}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    pod = {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,  # a Service named cockroach would set COCKROACH_PORT to a URL
        "imagePullSecrets": server_pod.get("imagePullSecrets", []),
        "containers": [container],
        "volumes": [_secret_volume("certs", database.client_secret)],
    }
    labels = next((role.labels for role in (plan.policy.roles if plan.policy else ()) if role.name == CLIENT), {})
    settings = replace(settings, requests=(), limits=())  # sized for Python, not for cockroach
    return deployment(f"{database.service}-client", database.namespace(region.name), pod, settings, labels)
