"""Cluster DNS: what it is told, who serves it, and what it answers to whom.

One pod of each region asks all questions in one run of the agent. Database pods are asked how they see themselves and
the join list by programs that every image with a C library has, because a real database image holds no Python.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from ipaddress import IPv4Address
from typing import Any

from analysis.core.cidr import read_address
from analysis.core.fleet import Capability, Stand
from analysis.core.plan import Plan
from analysis.dns.config import SERVICE_DOMAIN, namespace_of, zone_of
from analysis.dns.coredns import reloaded_every, zone_forwards
from analysis.dns.coredns import within as lies_within
from analysis.facts import (
    DatabaseMember,
    DatabaseService,
    Dns,
    DnsAnswer,
    DnsConfiguration,
    DnsEntrance,
    DnsForward,
    DnsServer,
    Gap,
    Networks,
    Node,
    ProbeOutcome,
    ProbeProtocol,
    Purpose,
)
from analysis.formation.members import database_of
from analysis.parsers.corefile import parse
from analysis.parsers.images import image_tag
from kube.cluster import Cluster, KubeObject
from kube.errors import ApiError, ProbeError
from probes.observers.formation.members import is_member
from probes.observers.inventory import read_node
from probes.observers.load_balancers import balancer_addresses
from probes.observers.underlay.nodes import public_nodes
from probes.runtime.agent_client import ask_probe
from probes.runtime.deploy import ipv4_of, is_ready
from probes.runtime.mesh import Mesh
from probes.runtime.permissions import COREDNS_CONFIG, COREDNS_CUSTOM, DNS_NAMESPACE
from probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node
from probes.runtime.vantage_point import outposts, run_agent_at

TIMEOUT_S = 3.0
TRIES = 2
"""A resolver asks again too; the time is counted from the first question."""

SERVER_FAILURE = "SERVFAIL"

OUTSIDE_TIMEOUT_S = 1.5
WITHIN = timedelta(seconds=15)
MEMBER_WITHIN = timedelta(seconds=12)
LOG_LINES = 2000
"""Servers that log questions soon leave behind what they once said about their configuration."""

DNS_PORT = 53
DNS_LABEL = ("k8s-app", "kube-dns")
LOCAL_NAME = f"kubernetes.default.{SERVICE_DOMAIN}"
OWNER = "objectset.rio.cattle.io/owner-gvk"
"""Annotation in which k3s notes that an object belongs to one of the components that it brings along."""

RECONCILED = ("addonmanager.kubernetes.io/mode", "Reconcile")
"""Label of objects that the add-on manager (AKS, GKE) periodically resets to its own manifest."""

K3S = "k3s"
COMPLAINTS = ("[ERROR] Restart failed", "[ERROR] plugin/reload", "[FATAL]", "plugin/loop", "Corefile")
"""What log lines hold in which CoreDNS refuses a configuration or sees itself in a loop."""

UNREADABLE = "Corefile parse failed"
"""This it says again each time it looks, and nothing more once the former text is back."""

MEMBER_SCRIPT = """
command -v timeout > /dev/null || timeout() { shift; "$@"; }
echo "$(timeout 6 hostname -f)"
cat /etc/resolv.conf
look_up() {
    found=$(timeout 6 getent ahostsv4 "$1")
    status=$?
    case $status in
        0 | 2 | 124 | 143) echo "= $1 $found" ;;
        127) echo "! the image has no program getent" ;;
        *) echo "! getent ahostsv4 failed with exit code $status" ;;
    esac
}
for name do look_up "$name" & done
wait
"""
"""The full name, the resolver's settings, and a line for each name; what is late counts as not there.

Only "not found" (2) and a timeout (124, or 143 with BusyBox) say that a name does not resolve.
"""


@dataclass(frozen=True)
class Question:
    """A question for a DNS server; the fields are those of the answer."""

    server: IPv4Address
    port: int
    server_region: str
    direct: bool
    purpose: Purpose
    name: str
    region: str
    kind: str = "A"
    protocol: ProbeProtocol = ProbeProtocol.UDP

    @property
    def spec(self) -> list[Any]:
        """As the agent takes it."""
        return [str(self.server), self.port, self.name, self.kind, self.protocol.value]


@dataclass(frozen=True)
class Listed:
    """What one cluster's API lists about its DNS and its database."""

    configuration: DnsConfiguration
    servers: tuple[DnsServer, ...]
    frontends: tuple[DnsEntrance, ...]
    services: tuple[DatabaseService, ...]
    members: tuple[DatabaseMember, ...]
    nodes: tuple[Node, ...] = ()
    gaps: tuple[Gap, ...] = ()


def observe_dns(mesh: Mesh, probe_set: ProbeSet) -> Dns:
    """Read what the clusters list, then ask from everywhere at once."""
    plan = mesh.fleet.plan
    gaps: list[Gap] = []
    listed: dict[str, Listed] = {}
    for region, read in mesh.each_region(lambda cluster: list_dns(cluster, plan)):
        if isinstance(read, ProbeError):
            gaps.append(Gap(region, "DNS configuration, servers and database pods", str(read)))
        else:
            listed[region] = read
            gaps += read.gaps
    members = [member for read in listed.values() for member in read.members]
    with ThreadPoolExecutor(max_workers=3, thread_name_prefix="dns") as pool:
        namespaces = pool.submit(_see_namespaces, mesh, listed)
        outside = pool.submit(_ask_from_outside, mesh, listed)
        inside = pool.submit(_ask_members, mesh, members)
        answers, answer_gaps = _ask(mesh, probe_set, listed)
        (there, namespace_gaps), (knocked, outside_gaps), (asked, member_gaps) = (
            namespaces.result(),
            outside.result(),
            inside.result(),
        )
    return Dns(
        configurations=tuple(read.configuration for read in listed.values()),
        servers=tuple(server for read in listed.values() for server in read.servers),
        responses=answers,
        members=asked,
        services=tuple(service for read in listed.values() for service in read.services),
        frontends=tuple(frontend for read in listed.values() for frontend in read.frontends),
        namespaces=there,
        outside=knocked,
        gaps=(*gaps, *answer_gaps, *namespace_gaps, *outside_gaps, *member_gaps),
    )


def observe_forwards(mesh: Mesh) -> tuple[tuple[DnsForward, ...], tuple[Gap, ...]]:
    """Where every region's DNS sends on what it cannot answer itself."""
    forwards: list[DnsForward] = []
    gaps: list[Gap] = []
    for region, read in mesh.each_region(read_configuration):
        if isinstance(read, ProbeError):
            gaps.append(Gap(region, "DNS configuration", str(read)))
        else:
            found = zone_forwards(parse(read.files))
            forwards += (DnsForward(region, forward.zone, forward.forward.targets) for forward in found)
    return tuple(forwards), tuple(gaps)


# --- what the API lists -------------------------------------------------------------------------------------------


def list_dns(cluster: Cluster, plan: Plan) -> Listed:
    """Configuration, servers and frontends of a cluster's DNS, Services and pods of the database. Raises ApiError."""
    database = database_of(plan)
    namespace = database.namespace(cluster.region)
    services = cluster.items("/api/v1/services")
    pods = cluster.items("/api/v1/pods")
    nodes = cluster.items("/api/v1/nodes")
    servers = [
        pod
        for pod in pods
        if pod["metadata"]["namespace"] == DNS_NAMESPACE and DNS_LABEL in (pod["metadata"].get("labels") or {}).items()
    ]
    configuration = read_configuration(cluster)
    looks = reloaded_every(parse(configuration.files))
    balancers = {each["metadata"]["name"]: balancer_addresses(each) for each in services if _serves_dns(each)}
    logs = [_complaints(cluster, pod["metadata"]["name"], looks) for pod in servers]
    return Listed(
        configuration=configuration,
        servers=tuple(
            read_server(cluster.region, pod, log if isinstance(log, tuple) else ())
            for pod, log in zip(servers, logs, strict=True)
        ),
        frontends=tuple(
            read_frontends(cluster.region, services, nodes, {name: found for name, (found, _) in balancers.items()})
        ),
        services=tuple(
            read_service(cluster.region, service)
            for service in services
            if service["metadata"]["namespace"] == namespace
            and service["metadata"]["name"] in (database.service, database.public_service)
        ),
        members=tuple(
            DatabaseMember(cluster.region, pod["metadata"]["name"], namespace, ipv4_of(pod), ready=is_ready(pod))
            for pod in pods
            if is_member(pod, database, cluster.region) and not pod["metadata"].get("deletionTimestamp")
        ),
        nodes=tuple(read_node(cluster.region, node) for node in nodes),
        gaps=(
            *(
                Gap(
                    cluster.region,
                    f"load balancer of Service {name}",
                    f"its name does not resolve: {why}",
                    ("frontends",),
                )
                for name, (_, unresolved) in balancers.items()
                for why in unresolved
            ),
            *(
                Gap(cluster.region, f"log of {pod['metadata']['name']}", str(log), ("servers",))
                for pod, log in zip(servers, logs, strict=True)
                if isinstance(log, ProbeError)
            ),
        ),
    )


def read_configuration(cluster: Cluster) -> DnsConfiguration:
    """The files of the configuration: those of `coredns`, the Corefile first, and those of `coredns-custom`.

    Raises:
        ApiError: the first of the two could not be read; the second need not be there.
    """
    path = f"/api/v1/namespaces/{DNS_NAMESPACE}/configmaps"
    config_map = cluster.get(f"{path}/{COREDNS_CONFIG}")
    own = config_map.get("data") or {}
    owner = (config_map["metadata"].get("annotations") or {}).get(OWNER, "")
    try:
        custom = cluster.get(f"{path}/{COREDNS_CUSTOM}")
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        custom = {}
    files = [
        ("coredns/Corefile", own.get("Corefile") or ""),
        *((f"{COREDNS_CONFIG}/{key}", text) for key, text in sorted(own.items()) if key != "Corefile"),
        *((f"{COREDNS_CUSTOM}/{key}", text) for key, text in sorted((custom.get("data") or {}).items())),
    ]
    reconciler = K3S if owner.startswith(f"{K3S}.") else _reconciler(config_map)
    return DnsConfiguration(cluster.region, tuple(files), reconciler, _reconciler(custom))


def _reconciler(config_map: KubeObject) -> str:
    labels = config_map.get("metadata", {}).get("labels") or {}
    return "the add-on manager" if RECONCILED in labels.items() else ""


def _complaints(cluster: Cluster, pod: str, looks: float) -> tuple[str, ...] | ProbeError:
    """Lines of a server's log in which it refuses its configuration, each once; the newest configuration counts.

    Args:
        cluster: the server's.
        pod: the server.
        looks: how many seconds may pass until it looks at its configuration again.
    """
    path = f"/api/v1/namespaces/{DNS_NAMESPACE}/pods/{pod}/log"
    try:
        complaints = read_complaints(cluster.text(path, tailLines=str(LOG_LINES)).splitlines())
        if any(UNREADABLE in line for line in complaints):
            lately = cluster.text(path, sinceSeconds=str(round(2 * looks)))
            complaints = tuple(line for line in complaints if UNREADABLE not in line or UNREADABLE in lately)
        return complaints
    except ProbeError as error:
        return error


def read_complaints(lines: Sequence[str]) -> tuple[str, ...]:
    """What a server complains about since it last took a configuration."""
    complaints: dict[str, None] = {}
    for line in lines:
        if "Reloading complete" in line or line.startswith("CoreDNS-"):
            complaints.clear()
        elif any(word in line for word in COMPLAINTS):
            complaints[line.strip()] = None
    return tuple(complaints)


def read_server(region: str, pod: KubeObject, errors: tuple[str, ...]) -> DnsServer:
    """A pod that serves DNS."""
    states = pod.get("status", {}).get("containerStatuses") or []
    images = (container.get("image", "") for container in pod["spec"].get("containers", ()))
    return DnsServer(
        region,
        pod["metadata"]["name"],
        pod["spec"].get("nodeName") or "",
        ipv4_of(pod),
        is_ready(pod),
        sum(state.get("restartCount", 0) for state in states),
        errors,
        next((image_tag(image) for image in images if "coredns" in image), ""),
    )


def _serves_dns(service: KubeObject) -> bool:
    selected = DNS_LABEL in (service["spec"].get("selector") or {}).items()
    return bool(service["metadata"]["namespace"] == DNS_NAMESPACE and selected)


def read_frontends(
    region: str,
    services: Iterable[KubeObject],
    nodes: Iterable[KubeObject],
    balancers: Mapping[str, Sequence[IPv4Address]],
) -> Iterator[DnsEntrance]:
    """Where the Services in front of the DNS servers can be asked: ClusterIP, ports of nodes, load balancers.

    Args:
        region: whose they are.
        services: all of the cluster.
        nodes: likewise.
        balancers: addresses of the load balancers, by Service.
    """
    addresses = [
        address
        for node in nodes
        for item in node.get("status", {}).get("addresses") or []
        if item["type"] == "InternalIP" and (address := read_address(item["address"]))
    ]
    for service in filter(_serves_dns, services):
        spec, name = service["spec"], service["metadata"]["name"]
        for port in spec.get("ports") or []:
            if port.get("targetPort", port["port"]) not in (DNS_PORT, "dns", "dns-tcp") and port["port"] != DNS_PORT:
                continue
            protocol = ProbeProtocol(port.get("protocol", "TCP").lower())
            if own := read_address(spec.get("clusterIP")):
                yield DnsEntrance(region, name, own, port["port"], protocol, internal=True)
            for address in addresses if port.get("nodePort") else ():
                yield DnsEntrance(region, name, address, port["nodePort"], protocol, internal=False)
            for address in balancers.get(name, ()):
                yield DnsEntrance(region, name, address, port["port"], protocol, internal=False, balancer=True)


def read_service(region: str, service: KubeObject) -> DatabaseService:
    """A Service of the database."""
    spec = service["spec"]
    return DatabaseService(
        region,
        service["metadata"]["namespace"],
        service["metadata"]["name"],
        headless=spec.get("clusterIP") == "None",
        publish_not_ready=bool(spec.get("publishNotReadyAddresses")),
        address=read_address(spec.get("clusterIP")),
        ports=tuple((port.get("name", ""), port["port"]) for port in spec.get("ports") or []),
    )


# --- what is asked from pods --------------------------------------------------------------------------------------


def _ask(
    mesh: Mesh, probe_set: ProbeSet, listed: Mapping[str, Listed]
) -> tuple[tuple[DnsAnswer, ...], tuple[Gap, ...]]:
    """All questions of every region, from one of its pods."""
    plan = mesh.fleet.plan
    askers = {pod.region: pod for pod in reversed(first_on_each_node(probe_set))}
    gaps = [
        Gap(region, "DNS", "no probe pod runs there", ("responses",)) for region in mesh.regions if region not in askers
    ]
    databases = Capability.DATABASE_PODS in mesh.fleet.capabilities
    limit = plan.budgets.dns_answer.total_seconds()

    def ask(cluster: Cluster, pod: ProbePod) -> list[DnsAnswer]:
        return ask_patiently(
            lambda questions: ask_names(cluster, pod, questions),
            lambda: list(questions_of(plan, pod.region, listed, databases=databases)),
            limit,
        )

    answers: list[DnsAnswer] = []
    for pod, told in mesh.each(askers.values(), lambda pod: pod.region, ask):
        if isinstance(told, ProbeError):
            gaps.append(Gap(pod.region, f"answers of DNS to {pod.name}", str(told), ("responses",)))
        else:
            answers += told
    return tuple(answers), tuple(gaps)


def ask_names(
    cluster: Cluster, pod: ProbePod, questions: Sequence[Question], *, timeout: float = TIMEOUT_S
) -> list[DnsAnswer]:
    """Ask from a pod, all at once.

    Raises:
        ProbeError: the agent did not answer, or must not be believed.
    """
    operation = {"op": "dns", "queries": [each.spec for each in questions], "timeout": timeout, "tries": TRIES}
    answers = ask_probe(cluster, pod, operation, within=WITHIN)["answers"]
    return [read_answer(pod, each, told) for each, told in zip(questions, answers, strict=True)]


def ask_patiently(
    ask: Callable[[Sequence[Question]], list[DnsAnswer]], questions: Callable[[], Sequence[Question]], limit: float
) -> list[DnsAnswer]:
    """Ask, and ask again what a server failed to find out, or told too late.

    It may have lost a packet of its own, and a machine that is busy is late now and then; what is wrong by design is
    wrong twice.

    Args:
        ask: asks all at once.
        questions: all questions in the same order each time, but with new names that nobody has: servers remember them.
        limit: for an answer (s).
    """
    answers = ask(questions())
    vain = [
        place
        for place, each in enumerate(answers)
        if each.code == SERVER_FAILURE or (each.code and each.seconds > limit)
    ]
    if vain:
        anew = questions()
        for place, answer in zip(vain, ask([anew[place] for place in vain]), strict=True):
            answers[place] = answer
    return answers


def questions_of(plan: Plan, region: str, listed: Mapping[str, Listed], *, databases: bool) -> Iterator[Question]:
    """What is asked from a region.

    Args:
        plan: whose names.
        region: the asker's.
        listed: what the clusters list.
        databases: whether there are database pods to ask for.
    """
    own = plan.region(region).dns_address
    nobody = secrets.token_hex(4)  # a name that nobody has asked for yet, so that no cache knows it

    def local(purpose: Purpose, name: str, owner: str, **more: Any) -> Question:
        return Question(own, DNS_PORT, region, False, purpose, name, owner, **more)

    yield local(Purpose.LOCAL, LOCAL_NAME, region)
    if plan.external_name:
        yield local(Purpose.EXTERNAL, plan.external_name, "")
    for other in plan.regions:
        zone = zone_of(plan, other.name)
        if databases:
            yield from _database_questions(plan, other.name, local)
        if other.name == region:
            continue
        # Another name for each protocol: servers keep answers, whichever way they came.
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP):
            name = f"nobody-{nobody}-{protocol.value}.{zone}"
            yield local(Purpose.ABSENT, name, other.name, protocol=protocol)
        known = (
            next((server for server in listed[other.name].servers if server.address), None)
            if other.name in listed
            else None
        )
        if known:
            host = str(known.address).replace(".", "-")
            yield local(Purpose.PRIVATE, f"{host}.kube-dns.{DNS_NAMESPACE}.{SERVICE_DOMAIN}", other.name)
    if region in listed:
        yield from _direct_questions(plan, listed[region], f"nobody-{nobody}")


def _database_questions(plan: Plan, owner: str, local: Callable[..., Question]) -> Iterator[Question]:
    database, zone = database_of(plan), zone_of(plan, owner)
    for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP):
        ask = partial(local, owner=owner, protocol=protocol)
        for number in range(database.replicas):
            yield ask(Purpose.DATABASE_POD, f"{database.service}-{number}.{database.service}.{zone}")
        yield ask(Purpose.DATABASE_MEMBERS, f"{database.service}.{zone}")
        yield ask(Purpose.DATABASE_PORTS, f"_grpc._tcp.{database.service}.{zone}", kind="SRV")
        yield ask(Purpose.DATABASE_PUBLIC, f"{database.public_service}.{zone}")


def _direct_questions(plan: Plan, own: Listed, host: str) -> Iterator[Question]:
    """The targets of the region's forwards are asked themselves."""
    regions = {zone_of(plan, region.name): region.name for region in plan.regions}
    seen: set[tuple[IPv4Address, int]] = set()
    for found in zone_forwards(parse(own.configuration.files)):
        if found.zone not in regions:
            continue
        for address, port in found.forward.targets:
            if (address, port) in seen:
                continue
            seen.add((address, port))
            region = regions[found.zone]
            for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP):
                name = f"{host}.{found.zone}"
                yield Question(address, port, region, True, Purpose.ABSENT, name, region, protocol=protocol)


def read_answer(pod: ProbePod, question: Question, told: Mapping[str, Any]) -> DnsAnswer:
    """What came of a question."""
    records = [*told.get("answers", ()), *(told.get("additional", ()) if question.kind == "SRV" else ())]
    addresses = [address for _, kind, _, value in records if kind == "A" and (address := read_address(value))]
    services = [value.split() for _, kind, _, value in told.get("answers", ()) if kind == "SRV"]
    return DnsAnswer(
        source=pod.endpoint,
        server=question.server,
        server_region=question.server_region,
        direct=question.direct,
        purpose=question.purpose,
        name=question.name,
        kind=question.kind,
        protocol=question.protocol,
        region=question.region,
        outcome=ProbeOutcome(told["outcome"]),
        code=told.get("code", ""),
        addresses=tuple(sorted(addresses)),
        targets=tuple(sorted((host, int(port)) for _priority, _weight, port, host in services)),
        ttl=min((ttl for _, _, ttl, _ in told.get("answers", ())), default=None),
        seconds=round(told["seconds"], 4),
        truncated=bool(told.get("truncated")),
        detail=told["detail"],
        port=question.port,
    )


# --- what database pods say ---------------------------------------------------------------------------------------


def _ask_members(mesh: Mesh, members: Sequence[DatabaseMember]) -> tuple[tuple[DatabaseMember, ...], tuple[Gap, ...]]:
    """How each database pod sees itself and the join list."""
    if Capability.DATABASE_PODS not in mesh.fleet.capabilities:
        return (), ()
    plan = mesh.fleet.plan
    names = join_list(plan)

    def ask(cluster: Cluster, member: DatabaseMember) -> str:
        command = ["/bin/sh", "-c", MEMBER_SCRIPT, "sh", *names]
        done = cluster.exec(member.namespace, member.pod, command, within=MEMBER_WITHIN)
        if done.exit_code:
            output = (done.stderr or done.stdout).decode("utf-8", "replace").strip()
            raise ProbeError(f"/bin/sh failed with exit code {done.exit_code}: {output}")
        return done.stdout.decode("utf-8", "replace")

    seen: list[DatabaseMember] = []
    gaps: list[Gap] = []
    for member, told in mesh.each(members, lambda member: member.region, ask):
        if isinstance(told, ProbeError):
            gaps.append(Gap(member.region, f"names inside {member.namespace}/{member.pod}", str(told), ("members",)))
            seen.append(member)
        else:
            seen.append(read_member(member, told.splitlines()))
    return tuple(seen), tuple(gaps)


def join_list(plan: Plan) -> list[str]:
    """The names by which members look for each other, as the published manifests write them."""
    database = database_of(plan)
    return [
        f"{database.service}-{number}.{database.service}.{namespace_of(plan, region.name)}"
        for region in plan.regions
        for number in range(database.replicas)
    ]


def read_member(member: DatabaseMember, lines: Sequence[str]) -> DatabaseMember:
    """What the script said in a database pod."""
    words = [line.split() for line in lines[1:]]
    options = [option for line in words if line[:1] == ["options"] for option in line[1:]]
    dots = [option.partition(":")[2] for option in options if option.startswith("ndots:")]
    return replace(
        member,
        full_name=lines[0].strip() if lines else "",
        short_names=tuple((line[1], read_address("".join(line[2:3]))) for line in words if line[:1] == ["="]),
        search=tuple(name for line in words if line[:1] == ["search"] for name in line[1:]),
        ndots=int(dots[-1]) if dots and dots[-1].isdigit() else 1,
        lookup_error=next((" ".join(line[1:]) for line in words if line[:1] == ["!"]), ""),
    )


# --- namespaces, and the outside ----------------------------------------------------------------------------------


def _see_namespaces(
    mesh: Mesh, listed: Mapping[str, Listed]
) -> tuple[tuple[tuple[str, tuple[str, ...]], ...], tuple[Gap, ...]]:
    """Which of the namespaces that zones are named after are there, in each cluster."""
    plan = mesh.fleet.plan
    names = {namespace_of(plan, region.name) for region in plan.regions}
    for read in listed.values():
        for found in zone_forwards(parse(read.configuration.files)):
            if lies_within(found.zone, SERVICE_DOMAIN) and found.zone != SERVICE_DOMAIN:
                names.add(found.zone.removesuffix(f".{SERVICE_DOMAIN}").rpartition(".")[2])

    def look(cluster: Cluster) -> tuple[str, ...]:
        return tuple(name for name in sorted(names) if cluster.has_namespace(name))

    there: list[tuple[str, tuple[str, ...]]] = []
    gaps: list[Gap] = []
    for region, seen in mesh.each_region(look):
        if isinstance(seen, ProbeError):
            gaps.append(Gap(region, "namespaces", str(seen), ("namespaces",)))
        else:
            there.append((region, seen))
    return tuple(there), tuple(gaps)


OutsideAnswers = tuple[tuple[str, IPv4Address, int, ProbeOutcome], ...]


def _ask_from_outside(mesh: Mesh, listed: Mapping[str, Listed]) -> tuple[OutsideAnswers, tuple[Gap, ...]]:
    """Ask every public address of a node for a name, at port 53 and at the ports of DNS on nodes."""
    places = outposts(mesh.fleet, Stand.INTERNET)[:1]
    if not places:
        return (), ()
    targets, gaps = outside_targets(mesh.networks(), listed)
    questions = [
        [str(address), port, LOCAL_NAME, "A", protocol.value]
        for _, address, port in targets
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP)
    ]
    operation: dict[str, Any] = {
        "op": "dns",
        "queries": questions,
        "timeout": OUTSIDE_TIMEOUT_S,
        "tries": TRIES,
    }
    if places[0].address is not None:
        operation["source"] = str(places[0].address)
    try:
        (told,) = run_agent_at(places[0], [operation], within=WITHIN).operations
        if "error" in told:
            raise ProbeError(f"{places[0].name}: {told['error']}")
    except ProbeError as error:
        return (), (Gap("", f"DNS questions from {places[0].name}", str(error), ("outside",)),)
    outcomes = [ProbeOutcome(answer["outcome"]) for answer in told["answers"]]
    rows = [target for target in targets for _ in range(2)]
    return tuple((*row, outcome) for row, outcome in zip(rows, outcomes, strict=True)), tuple(gaps)


def outside_targets(
    told: Networks, listed: Mapping[str, Listed]
) -> tuple[list[tuple[str, IPv4Address, int]], list[Gap]]:
    """Where nodes could answer the internet: region, public address, port.

    What the cloud does not tell of a region is a gap only where the cluster knows no public address either.
    """
    targets = [
        (node.region, node.public_address, port)
        for node in public_nodes(told, (node for read in listed.values() for node in read.nodes))
        if node.public_address is not None
        for port in sorted(_public_ports(listed[node.region]))
    ]
    known = {region for region, _, _ in targets}
    return targets, [replace(gap, parts=("outside",)) for gap in told.gaps if gap.region not in known]


def _public_ports(read: Listed) -> set[int]:
    """Ports at which a node could answer DNS questions."""
    return {DNS_PORT} | {frontend.port for frontend in read.frontends if not frontend.internal}
