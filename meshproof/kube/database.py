"""Find the database's pods and their database container by selector and references. Read-only."""

from collections.abc import Iterator

from meshproof.analysis.formation.members import has_ordinal
from meshproof.analysis.parsers.cockroach import PROGRAM, STARTS, expand_variables, try_parse_start
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.labels import OWNED
from meshproof.model.facts import COCKROACHDB, POSTGRESQL
from meshproof.model.plan import DatabasePlan

STATEFUL_SET = "StatefulSet"
STATELESS_CONTROLLERS = ("Job", "ReplicaSet", "DaemonSet")
"""The controllers whose pods are no database nodes. Init jobs and clients often have the database's labels."""

PROXIES = frozenset({"istio-proxy", "linkerd-proxy", "kuma-sidecar", "consul-dataplane", "envoy-sidecar"})
"""The names of the containers that service meshes inject."""

AMBIENT = "ambient.istio.io/redirection"
"""Istio sets this annotation to "enabled" on a pod whose traffic it redirects without a sidecar."""


def proxy_of(pod: KubeObject) -> str:
    """Return the name of the service mesh's proxy through which a pod's traffic passes; "" if there is none."""
    if (pod["metadata"].get("annotations") or {}).get(AMBIENT) == "enabled":
        return "ztunnel"
    containers = (*pod["spec"]["containers"], *(pod["spec"].get("initContainers") or ()))
    return next((container["name"] for container in containers if container.get("name") in PROXIES), "")


def list_database_pods(cluster: Cluster, database: DatabasePlan) -> list[KubeObject]:
    """Return a cluster's database pods, including terminating ones, in ordinal or name order. Raises ApiError."""
    pods = cluster.items(f"/api/v1/namespaces/{database.namespace(cluster.region)}/pods")
    return select_database_pods(cluster, database, pods)


def list_stateful_sets(cluster: Cluster, database: DatabasePlan) -> list[KubeObject]:
    """Return the StatefulSets that refer to the headless Service, by `serviceName` or name. Raises ApiError."""
    service = database.service_in(cluster.region)
    items = cluster.items(f"/apis/apps/v1/namespaces/{database.namespace(cluster.region)}/statefulsets")
    return [
        workload for workload in items if service in (workload["metadata"]["name"], workload["spec"].get("serviceName"))
    ]


def select_database_pods(cluster: Cluster, database: DatabasePlan, pods: list[KubeObject]) -> list[KubeObject]:
    """Return the database's pods among `pods`, by name, subdomain or its headless Service. Raises ApiError."""
    namespace = database.namespace(cluster.region)
    members, candidates = [], []
    for pod in pods:
        if OWNED in (pod["metadata"].get("labels") or {}):  # a test pod can have the database's labels and ports
            continue
        if is_member(pod, database, cluster.region):
            members.append(pod)
        elif pod["metadata"]["namespace"] == namespace and controller_of(pod)[0] not in ("", *STATELESS_CONTROLLERS):
            candidates.append(pod)
    for service in cluster.items(f"/api/v1/namespaces/{namespace}/services") if candidates else ():
        if service["metadata"]["name"] == database.service_in(cluster.region):
            selected = (pod for pod in candidates if service_selects(service, pod) and not pod["spec"].get("subdomain"))
            # Outages kill these pods, so labels alone must not make a backup workflow or a client a member.
            members += (
                pod for pod in selected if any(_database_traits(database_container(pod["spec"], database), database))
            )
    return sorted(members, key=lambda pod: (len(pod["metadata"]["name"]), pod["metadata"]["name"]))


def is_member(pod: KubeObject, database: DatabasePlan, region: str) -> bool:
    """Return whether a pod is a database node: its subdomain is the headless Service, or its name SERVICE-ORDINAL.

    Such a pod counts even with wrong labels, so that they are reported.
    """
    metadata = pod["metadata"]
    if metadata["namespace"] != database.namespace(region) or controller_of(pod)[0] in STATELESS_CONTROLLERS:
        return False
    return has_ordinal(database, region, metadata["name"]) or pod["spec"].get("subdomain") == database.service_in(
        region
    )


def may_be_member(pod: KubeObject, database: DatabasePlan, region: str) -> bool:
    """Return whether a pod in the database's namespace may be a database node, by its name, owner or containers.

    This holds for every pod of `select_database_pods`, whatever its state.
    """
    return pod["metadata"]["namespace"] == database.namespace(region) and not is_non_member(pod, database, region)


def is_non_member(pod: KubeObject, database: DatabasePlan | None, region: str) -> bool:
    """Return whether a pod's name, owner and spec rule it out as a database node; False if `database` is None.

    The pod's labels are ignored.
    """
    return database is not None and not (is_member(pod, database, region) or _resembles_server(pod, database))


def _resembles_server(pod: KubeObject, database: DatabasePlan) -> bool:
    kind, _ = controller_of(pod)
    has_operator = kind not in ("", *STATELESS_CONTROLLERS)
    traits = (_database_traits(container, database) for container in pod["spec"].get("containers") or ())
    return kind == STATEFUL_SET or any(starts or port or (name and has_operator) for starts, port, name in traits)


def service_selects(service: KubeObject, pod: KubeObject) -> bool:
    """Return whether a Service has a selector that matches the pod."""
    selector, metadata = service["spec"].get("selector"), pod["metadata"]
    local = service["metadata"]["namespace"] == metadata["namespace"]
    return bool(local and selector and selector.items() <= (metadata.get("labels") or {}).items())


def controller_of(obj: KubeObject) -> tuple[str, str]:
    """Return (kind, name) of the object's controller; empty strings if it has none."""
    owners = obj["metadata"].get("ownerReferences") or ()
    return next(((owner["kind"], owner["name"]) for owner in owners if owner.get("controller") is True), ("", ""))


def database_container(pod_spec: KubeObject, database: DatabasePlan) -> KubeObject:
    """Return the database's container in a pod spec.

    The one that runs `cockroach start` is preferred, then one that declares the SQL port, then one with a usual name.
    """
    containers: list[KubeObject] = pod_spec["containers"]
    return max(containers, key=lambda container: _database_traits(container, database))


def _database_traits(container: KubeObject, database: DatabasePlan) -> tuple[bool, ...]:
    return (
        try_parse_start(command_of(container)) is not None,
        any(port["containerPort"] == database.sql_port for port in container.get("ports") or ()),
        container["name"] in (database.service, *dict(database.service_by_region).values(), "cockroachdb", "db"),
    )


def literal_environment(container: KubeObject, namespace: str) -> dict[str, str]:
    """Return a container's environment variables whose values follow from its manifest, with references expanded."""
    values: dict[str, str] = {}
    for variable in container.get("env") or ():
        name, source = variable["name"], variable.get("valueFrom")
        if not source:
            values[name] = expand_variables(variable.get("value", ""), values, shell=False)
        elif source.get("fieldRef", {}).get("fieldPath") == "metadata.namespace":
            values[name] = namespace
        else:
            values.pop(name, None)
    return values


def command_of(container: KubeObject) -> tuple[str, ...]:
    """Return a container's `command` and `args`."""
    return (*(container.get("command") or ()), *(container.get("args") or ()))


def certificate_folder(container: KubeObject, database: DatabasePlan) -> str:
    """Return the container's --certs-dir if that is a literal absolute path, or else the planned directory."""
    start = try_parse_start(command_of(container))
    folder = start.value("--certs-dir") if start else ""
    return folder.rstrip("/") if folder.startswith("/") and "$" not in folder else database.certificate_folder


def volume_secrets(volume: KubeObject) -> Iterator[str]:
    """Yield the names of the Secrets in a `secret` or `projected` volume."""
    sources = [volume, *((volume.get("projected") or {}).get("sources") or ())]
    for secret in (source["secret"] for source in sources if "secret" in source):
        yield secret.get("secretName") or secret["name"]


def pod_secrets(pod: KubeObject) -> set[str]:
    """Return the names of the Secrets in a pod's volumes."""
    return {name for volume in pod["spec"].get("volumes") or () for name in volume_secrets(volume)}


def runs_database(pod: KubeObject) -> bool:
    """Return whether a pod can be a node of CockroachDB or Patroni, by its controller and its containers."""
    return controller_of(pod)[0] not in STATELESS_CONTROLLERS and any(map(engine_of, pod["spec"]["containers"]))


def runs_cockroachdb(pod: KubeObject) -> bool:
    """Return whether a pod is a node of CockroachDB. A client can have the same image, but has no such controller."""
    is_stateful = controller_of(pod)[0] not in ("", *STATELESS_CONTROLLERS)
    return is_stateful and COCKROACHDB in map(engine_of, pod["spec"]["containers"])


def engine_of(container: KubeObject) -> str:
    """Return the database engine that a container runs; "" for none."""
    if "patroni" in container["image"]:
        return POSTGRESQL
    command = command_of(container)
    # Names and arguments do not suffice: clients and idle placeholders mention CockroachDB too.
    starts = try_parse_start(command) and (command[0] not in STARTS or PROGRAM in container["name"])
    return COCKROACHDB if starts or PROGRAM in container["image"].rpartition("/")[2] else ""
