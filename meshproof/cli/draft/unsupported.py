"""Recognize databases whose nodes do not connect from pod address to pod address, which is the path that runs probe."""

import re
from collections.abc import Iterable, Iterator

from meshproof.cli.draft.database import start_flag
from meshproof.cli.draft.survey import Survey
from meshproof.kube.cluster import KubeObject
from meshproof.kube.database import command_of, database_container, proxy_of, service_selects
from meshproof.model.cidr import parse_ipv4
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import DatabasePlan

NODE_FIELDS = ("status.hostIP", "spec.nodeName")
"""The fields of the downward API that identify a pod's node."""

EXTERNAL_DNS = "external-dns.alpha.kubernetes.io/"
"""The prefix of ExternalDNS's annotations. For a headless Service, it publishes POD.HOSTNAME with the pod's address."""

STILL_VERIFIED = ("DB-FORM-001", "DB-FORM-010", "DB-FORM-011", "DB-FORM-013", "DB-FORM-014", "DB-SURV-012")
"""The requirements that need only connections to the database from within each cluster."""


def describe_unsupported(surveys: Iterable[Survey]) -> Iterator[str]:
    """Yield a sentence for each unsupported database setup, such as hostNetwork, then one on what can be verified."""
    designs = grouped((design, survey.context) for survey in surveys for design in _designs(survey))
    for design, contexts in designs.items():
        yield f"meshproof cannot verify this design: in {format_list(contexts)}, the database's pods {design}."
    if designs:
        options = " ".join(f"--requirement {requirement}" for requirement in STILL_VERIFIED)
        yield (
            "The checks of routes, reachability, MTU, DNS and policy probe the pod network, so they can fail although "
            "the database works, or pass although it does not. Outages are not supported. If a probe pod can log in "
            "within each cluster (database.access), a run still shows whether the nodes are live and connected, serve "
            f"SQL, and have replicas that tolerate the loss of a region: `meshproof run FILE {options}`."
        )


def _designs(survey: Survey) -> Iterator[str]:
    if any(pod["spec"].get("hostNetwork") for pod in survey.members):
        yield "use the host network"
    elif any(map(_advertises_host_port, survey.members)):
        yield "advertise the addresses of their nodes, with a host port"
    elif survey.members and _advertises_external_address(survey):
        yield "advertise addresses outside the cluster, such as those of load balancers"
    if any(map(proxy_of, survey.members)):
        yield "are in a service mesh"


def _advertises_host_port(pod: KubeObject) -> bool:
    """Return whether a database pod both has a host port and advertises its node's address or name.

    Neither alone proves that the database is reached through the node.
    """
    container = database_container(pod["spec"], DatabasePlan())
    ports = container.get("ports") or ()
    if not any(port.get("hostPort") for port in ports):
        return False
    command = " ".join(command_of(container))
    for variable in container.get("env") or ():
        field = (variable.get("valueFrom") or {}).get("fieldRef", {}).get("fieldPath")
        if field in NODE_FIELDS and re.search(rf"advertise-\w+[= ]\S*{re.escape(variable['name'])}\b", command):
            return True
    return False


def _advertises_external_address(survey: Survey) -> bool:
    """Return whether the database's nodes seem to reach each other at addresses outside cluster DNS.

    They do if a node advertises such an address, or if --join has one and each pod is exposed separately.
    """
    if _is_external(survey, start_flag(survey, "--advertise-host", "--advertise-addr")):
        return True
    by_locality = start_flag(survey, "--locality-advertise-addr").split(",")  # each is TIER=VALUE@ADDRESS
    if any(_is_external(survey, entry.partition("@")[2]) for entry in by_locality):
        return True
    joins_outside = any(_is_external(survey, entry) for entry in start_flag(survey, "--join").split(","))
    return joins_outside and _exposes_each_pod(survey)


def _is_external(survey: Survey, address: str) -> bool:
    """Return whether HOST[:PORT], which may contain variables, is an IP address or a name outside cluster DNS."""
    host = re.sub(r":[^.]*$", "", address).lower().removesuffix(".")
    if parse_ipv4(host):
        return True
    labels = host.split(".")
    is_short_name = labels[1:-1] == [survey.database["service"].value]
    is_service_name = "svc" in labels or host.endswith(".cluster.local")
    if is_short_name or is_service_name or host.endswith(published_domains(survey)):
        return False
    namespace = survey.members[0]["metadata"]["namespace"]
    return len(labels) > 2 and labels[-1].isalpha() and labels[-1] != namespace


def published_domains(survey: Survey) -> tuple[str, ...]:
    """Return ".DOMAIN" for each domain in which ExternalDNS points names at the addresses of the database's pods."""
    domains: list[str] = []
    for service in survey.services:
        annotations = service["metadata"].get("annotations") or {}
        has_other_targets = any(EXTERNAL_DNS + key in annotations for key in ("target", "endpoints-type"))
        is_headless = service["spec"].get("clusterIP") == "None"
        if is_headless and not has_other_targets and any(service_selects(service, pod) for pod in survey.members):
            domains += annotations.get(f"{EXTERNAL_DNS}hostname", "").replace(",", " ").split()
    return tuple(f".{domain.lower().strip('.')}" for domain in domains)


def _exposes_each_pod(survey: Survey) -> bool:
    exposed = [service for service in survey.services if service["spec"].get("type") in ("LoadBalancer", "NodePort")]
    backends = []
    for service in exposed:
        backends.append([pod for pod in survey.members if service_selects(service, pod)])
    return all([pod] in backends for pod in survey.members)
