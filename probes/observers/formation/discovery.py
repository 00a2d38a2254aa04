"""Describe the databases of a cluster without an environment file. Read-only."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import cast

from meshproof.analysis.parsers.cockroach import StartCommand, try_parse_start
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import (
    STATEFUL_SET,
    certificate_folder,
    command_of,
    controller_of,
    database_container,
    engine_of,
    select_database_pods,
    service_selects,
)
from meshproof.kube.errors import suppress_status
from meshproof.model.formatting import grouped
from meshproof.model.plan import DatabasePlan, Engine


def discover_databases(cluster: Cluster) -> Iterator[DatabasePlan]:
    """Yield a single-region plan for each CockroachDB or Patroni database found in the cluster. Raises ApiError.

    Each governing (usually headless) Service counts as one database. Settings that are not found keep their defaults.
    Secrets are not read, and no expected sizes are declared.
    """
    services, pods = cluster.items("/api/v1/services"), cluster.items("/api/v1/pods")
    subdomains = {(pod["metadata"]["namespace"], pod["spec"].get("subdomain")) for pod in pods}
    by_namespace = grouped((pod["metadata"]["namespace"], pod) for pod in pods)
    for service in services:
        metadata = service["metadata"]
        # CoreDNS also publishes the names of pods under a Service that has a ClusterIP.
        if service["spec"].get("clusterIP") != "None" and (metadata["namespace"], metadata["name"]) not in subdomains:
            continue
        plan = DatabasePlan(namespaces=((cluster.region, metadata["namespace"]),), service=metadata["name"])
        selected = [pod for pod in by_namespace[metadata["namespace"]] if service_selects(service, pod)]
        members = select_database_pods(cluster, plan, selected)
        if not members or not (engine := engine_of(container := database_container(members[0]["spec"], plan))):
            continue
        plan = replace(
            plan,
            engine=cast(Engine, engine),
            ports=_ports(container),
            replicas=_desired_replicas(cluster, members),
            service_account=members[0]["spec"].get("serviceAccountName") or "default",
            certificate_folder=certificate_folder(container, plan),
            operator=_operator(pods, metadata["namespace"]) if _has_operator(cluster, members[0]) else None,
        )
        yield replace(plan, public_service=_public_service(services, members[0], plan))


def _desired_replicas(cluster: Cluster, members: Sequence[KubeObject]) -> int:
    """Return the desired number of database pods: their StatefulSets' replicas if readable, else the pods found.

    The pods alone may be too few: with `OrderedReady`, the others are not created until the first is Ready.
    """
    counts = Counter(map(controller_of, members))
    if any(kind == STATEFUL_SET for kind, _ in counts):
        with suppress_status(HTTPStatus.FORBIDDEN):
            for item in cluster.items(f"/apis/apps/v1/namespaces/{members[0]['metadata']['namespace']}/statefulsets"):
                if (owner := (STATEFUL_SET, item["metadata"]["name"])) in counts:
                    counts[owner] = item["spec"].get("replicas") or counts[owner]
    return counts.total()


def _ports(container: KubeObject) -> tuple[int, ...]:
    """Return a database container's SQL, HTTP and RPC ports, in that order and without duplicates.

    Each comes from the flags of `cockroach start`, or else from the container's named ports, or else is the default.
    """
    start = try_parse_start(command_of(container)) or StartCommand("", ())
    named = {port.get("name"): port["containerPort"] for port in container.get("ports") or ()}

    def port(name: str, default: int, *flags: str) -> int:
        values = (start.value(flag).rpartition(":")[2] for flag in flags)
        return int(next(filter(str.isdigit, values), named.get(name, default)))

    rpc = port("grpc", named.get("sql", DatabasePlan().rpc_port), "--listen-addr", "--port")
    http = port("http", DatabasePlan().console_port, "--http-addr", "--http-port")
    return tuple(dict.fromkeys((port("sql", rpc, "--sql-addr"), http, rpc)))


def _public_service(services: Sequence[KubeObject], pod: KubeObject, plan: DatabasePlan) -> str:
    names: list[str] = [
        service["metadata"]["name"]
        for service in services
        if service_selects(service, pod)
        and service["spec"].get("clusterIP") != "None"
        and any(port["port"] == plan.sql_port for port in service["spec"].get("ports") or ())
    ]
    return min(names, key=lambda name: (not name.endswith("-public"), name), default=plan.service)


def _has_operator(cluster: Cluster, pod: KubeObject) -> bool:
    kind, name = controller_of(pod)
    if kind == STATEFUL_SET:
        with suppress_status(HTTPStatus.FORBIDDEN):
            stateful_sets = cluster.items(f"/apis/apps/v1/namespaces/{pod['metadata']['namespace']}/statefulsets")
            return any(item["metadata"]["name"] == name and controller_of(item)[0] for item in stateful_sets)
    return kind not in ("", STATEFUL_SET)


def _operator(pods: Sequence[KubeObject], database_namespace: str) -> str | None:
    """Guess the name of the CockroachDB operator's Deployment from its pods; None unless exactly one matches.

    It is guessed by name, because no reference leads from a custom resource to its controller.
    """
    owners = ((pod["metadata"]["namespace"], *controller_of(pod)) for pod in pods)
    found = {
        f"{namespace}/{name.rpartition('-')[0]}".removeprefix(f"{database_namespace}/")
        for namespace, kind, name in owners
        if kind == "ReplicaSet" and "cockroach" in name and "operator" in name
    }
    return found.pop() if len(found) == 1 else None
