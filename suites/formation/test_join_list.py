"""Verify the --join list and --cluster-name of every `cockroach start` command (DB-FORM-007)."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping

from meshproof import Finding, Plan, Verdict, conclude, gap_findings, not_applicable, requirement
from meshproof.analysis.formation.members import (
    PlannedMember,
    database_of,
    database_region_gaps,
    expected_members,
    is_external_name,
    is_stand_in,
    pod_templates,
    stand_in_lacks,
)
from meshproof.analysis.parsers.cockroach import CLUSTER_NAME, DNS_SRV, PROGRAM, StartCommand, expanded_start
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import (
    Database,
    DatabasePod,
    StatefulSet,
    Workloads,
)
from meshproof.model.formatting import check_file_first, format_list, pluralize
from meshproof.model.plan import CLUSTERSET_DOMAIN
from meshproof.model.suggestions import did_you_mean

JOINS_PER_REGION = 2
"""The manual of `cockroach start` advises more than one node of each region, and against listing all nodes."""

DEFAULT_PORT = "26257"

_SRV_NAME = re.compile(r"_(?P<port>[^.]+)\._tcp\.(?P<host>.+)")
"""The name of the SRV record of a Service's named port (Kubernetes DNS specification, 2.3.2 and 2.4.2)."""


@requirement("DB-FORM-007")
def test_join_lists_cover_all_regions(plan: Plan, workloads: Workloads, database: Database) -> Verdict:
    """Verify that every join list has only database nodes and covers all regions."""
    expected = "every join list leads to database nodes only, and to several of each region that has several"
    if is_stand_in(database):
        return not_applicable(expected, stand_in_lacks("join list: its members use etcd for discovery"))
    violations: list[Finding] = []
    gaps = gap_findings(workloads.gaps, "stateful_sets")
    sources, starts = pod_templates(workloads), {}
    for subject, source in sources.items():
        try:
            start = expanded_start(source.command, dict(source.variables))
        except ValueError as error:
            gaps.append(Finding(subject, "a valid shell command", str(error)))
            continue
        if start is None:
            gaps.append(Finding(subject, f"a command with `{PROGRAM} start`", _abbreviate_command(source)))
        elif unresolved := [entry for entry in (*start.join_addresses, start.value(CLUSTER_NAME)) if "$" in entry]:
            gaps.append(Finding(subject, "a static join list", f"{unresolved[0]} is expanded when the pod starts"))
        else:
            starts[subject] = start
            violations += _check_join_list(plan, workloads, subject, source.region, start, gaps)
    names = (database_of(plan).join_name(member.region, member.pod) for member in expected_members(plan, workloads))
    return conclude(
        expected=expected,
        examined=len(sources),
        what="join lists",
        measured=f"entries in the shortest: {min((len(start.join_addresses) for start in starts.values()), default=0)}",
        violations=[*violations, *_check_cluster_names(starts)],
        gaps=gaps or database_region_gaps(plan, (source.region for source in sources.values()), "its start command"),
        reference_gaps=gap_findings(workloads.gaps, "pods", "services"),
        remedy=check_file_first(
            "database.replicas, database.ports, database.namespaces and database.service",
            f"set --join {','.join(names)} and the same {CLUSTER_NAME}, if any, in every region",
        ),
    )


def _join_targets(plan: Plan, workloads: Workloads, client: str) -> dict[str, set[PlannedMember]]:
    """Map every name that resolves to database pods in the region `client` to those pods."""
    database, members = database_of(plan), expected_members(plan, workloads)
    targets: dict[str, set[PlannedMember]] = {}
    for member in sorted(members, key=lambda member: member.region == client):  # local names shadow remote ones
        targets |= {name: {member} for name in database.pod_aliases(member.region, member.pod, client)}
    prefix = f"*.{database.service}"
    for region, service in sorted(workloads.services, key=lambda service: service[0] == client):
        backends = {member for member in members if member.region == region}
        aliases = (name for name in database.pod_aliases(region, "*", client) if name.startswith(prefix))
        targets |= {service + name.removeprefix(prefix): backends for name in aliases}
        if database.clusterset_ids:
            targets.setdefault(f"{service}.{database.namespace(region)}.svc.{CLUSTERSET_DOMAIN}", set()).update(
                backends
            )
    return targets


def _check_join_list(
    plan: Plan, workloads: Workloads, subject: str, region: str, start: StartCommand, gaps: list[Finding]
) -> Iterator[Finding]:
    """Yield the violations, and add to `gaps` what may lead to any database pod."""
    if start.verb != "start":
        yield Finding(subject, f"`{PROGRAM} start --join ...`", f"`{PROGRAM} {start.verb}`, which joins no cluster")
        return
    database, targets = database_of(plan), _join_targets(plan, workloads, region)
    joined: set[PlannedMember] = set()
    errors: list[str] = []
    unsupported: list[str] = []
    for entry in start.join_addresses:
        host, _, port = entry.lower().partition(":")
        record = _SRV_NAME.fullmatch(host)
        host = record["host"] if record else host
        joined |= (pods := targets.get(host.removesuffix("."), set()))
        if record and not start.enables(DNS_SRV):
            errors.append(f"{entry} is the name of an SRV record, which needs {DNS_SRV}")
        elif not pods and (host.startswith("[") or parse_ipv4(host) or is_external_name(plan, host)):
            unsupported.append(entry)
        elif not pods:
            errors.append(f"{entry} is not a planned node{did_you_mean(host, targets)}")
        elif record:  # the record's port replaces the entry's
            ports = {(pod.region, host.partition(".")[0], record["port"], database.rpc_port) for pod in pods}
            if not ports.issubset(workloads.service_ports):
                errors.append(f"{entry} does not name the Service's port {database.rpc_port}")
        elif (port or DEFAULT_PORT) != str(database.rpc_port):
            errors.append(f"{entry} does not use port {database.rpc_port}")
    if errors:
        yield Finding(subject, "names of planned nodes only", "; ".join(errors), "a name or port is wrong")
    counts = Counter(member.region for member in joined)
    missing = [
        database.join_name(member.region, member.pod)
        for member in expected_members(plan, workloads)
        if member not in joined and counts[member.region] < JOINS_PER_REGION
    ]
    if unsupported:
        observed = f"{format_list(unsupported)}: IP addresses and names outside cluster DNS are not supported"
        gaps.append(Finding(subject, "names of pods or Services", observed))
    elif missing and (computed := start.computed_arguments):
        gaps.append(Finding(subject, "a static join list", f"{computed[0]} is expanded when the pod starts"))
    elif not start.join_addresses:
        yield Finding(subject, "a join list", "no --join flag", "each pod waits to be initialised separately")
    elif missing:
        cause = "those names are misspelt" if errors else "the list was not updated when regions were added"
        expected = f"{pluralize(JOINS_PER_REGION, 'node')} of each region in --join, or its only one"
        yield Finding(subject, expected, f"{format_list(missing)} missing", cause)


def _check_cluster_names(starts: Mapping[str, StartCommand]) -> Iterator[Finding]:
    names = {
        subject: start.value(CLUSTER_NAME)
        for subject, start in starts.items()
        if not start.enables("--disable-cluster-name-verification")
        and (start.value(CLUSTER_NAME) or not start.computed_arguments)
    }
    for usual, _ in Counter(names.values()).most_common(1):
        for subject, name in names.items():
            if name != usual:
                cause = "nodes with different cluster names reject each other"
                yield Finding(subject, f"{CLUSTER_NAME} {usual!r}", f"{CLUSTER_NAME} {name!r}", cause)


def _abbreviate_command(source: StatefulSet | DatabasePod) -> str:
    text = " ".join(source.command) or f"none (image {source.image})"
    return text if len(text) < 80 else f"{text[:77]}..."
