"""Check the database's membership, start flags, inter-node connections and clocks."""

from __future__ import annotations

from collections import defaultdict

from meshproof import ObjectRef, PodRef, RegionRef, requirement
from meshproof.analysis.formation.members import (
    current_nodes,
    database_of,
    database_region_gaps,
    describe_database_node,
    host_of,
    is_external_name,
    is_stand_in,
    member_of,
    planned_members,
    stand_in_lacks,
)
from meshproof.analysis.formation.membership import check_links, check_live_nodes, gossip_gaps
from meshproof.model.facts import (
    Database,
    DatabaseNode,
    Workloads,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_counts, format_values
from meshproof.model.plan import Plan
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Verdict, conclude, not_applicable, not_tested

NOT_READY = 503
READINESS = "/health?ready=1"
WAITING = "waiting for cluster initialization"
"""Part of CockroachDB's readiness response before `cockroach init`."""

SHUTDOWN_OFFSET_FRACTION = 0.8
"""A CockroachDB node shuts down if its offset from half of its peers exceeds this fraction of --max-offset."""


@requirement("DB-FORM-001")
def test_all_nodes_are_live(plan: Plan, database: Database) -> Verdict:
    return check_live_nodes(plan, database)


@requirement("DB-FORM-010")
def test_every_node_is_connected_to_every_other(plan: Plan, database: Database) -> Verdict:
    return check_links(plan, database)


@requirement("DB-FORM-002")
def test_all_nodes_belong_to_one_database(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-002: verify that all regions report the same cluster ID."""
    ids: defaultdict[str, list[str]] = defaultdict(list)
    for gateway in database.gateways:
        if gateway.cluster and gateway.region not in ids[gateway.cluster]:
            ids[gateway.cluster].append(gateway.region)
    majority = max(ids, key=lambda cluster: len(ids[cluster]), default="")
    observed = {region for regions in ids.values() for region in regions}
    return conclude(
        expected="clients in every region reach the same database cluster",
        examined=len(observed),
        what="regions",
        measured=format_values(ids, "cluster ID"),
        violations=[
            Finding(
                "database in " + format_list(map(RegionRef, regions)),
                f"cluster {majority}, as in {format_list(ids[majority])}",
                f"cluster {cluster}",
                "these nodes were initialised separately before they joined the others",
            )
            for cluster, regions in ids.items()
            if cluster != majority
        ],
        gaps=gap_findings(database.gaps, "gateways") or database_region_gaps(plan, observed, "its cluster id"),
    )


@requirement("DB-FORM-003")
def test_localities_match_regions(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-003: verify the region tier of every node's locality and the cluster's list of regions."""
    names = [region.name for region in plan.regions]
    violations = []
    nodes = [node for node in current_nodes(plan, database) if node.has_descriptor]
    for node in nodes:
        member = member_of(plan, node)
        if node.region != member.region if member else node.region not in names:
            observed = f"region {node.region!r}{did_you_mean(node.region, names)}" if node.region else "no region"
            violations.append(
                Finding(
                    describe_database_node(plan, node),
                    f"region {member.region}" if member else f"one of {format_list(names)}",
                    f"{observed} (locality {node.locality!r})",
                    "the pod has a wrong --locality" if node.region else "the region tier is missing",
                )
            )
    known = set(database.regions)
    gaps = gap_findings(database.gaps, "nodes", "regions") + gossip_gaps(plan, database)
    if not known and not gaps:
        gaps.append(Finding("the database", "a list of regions", "no regions reported"))
    unplanned = sorted(known - set(names))
    if known and known != set(names):
        missing = [name for name in names if name not in known]
        parts = [f"{format_list(missing)} missing"] if missing else []
        parts += [f"{name} is not planned{did_you_mean(name, names)}" for name in unplanned]
        subject = "the database's regions (" + format_list([*map(RegionRef, missing), *unplanned]) + ")"
        violations.append(Finding(subject, f"exactly {format_list(names)}", "; ".join(parts)))
    return conclude(
        expected=f"every node's locality names its region, and the database's regions are exactly {format_list(names)}",
        examined=len(nodes),
        what="node localities",
        measured=format_counts(node.locality for node in nodes),
        violations=violations,
        gaps=gaps,
    )


@requirement("DB-FORM-005", tested_if="a CockroachDB pod or client pod has root's certificate")
def test_second_init_is_rejected(database: Database) -> Verdict:
    """DB-FORM-005: verify that a second `cockroach init` is rejected."""
    expected = "the database rejects a second init"
    if is_stand_in(database):
        return not_applicable(
            expected, stand_in_lacks("init command: the first member bootstraps under a lock in etcd")
        )
    if reason := next((attempt.detail for attempt in database.init if attempt.lacks_client), ""):
        return not_tested(expected, reason, opt_in=True)
    return conclude(
        expected=expected,
        examined=sum(attempt.refused is not None for attempt in database.init),
        what="init attempts",
        measured=format_values(attempt.detail for attempt in database.init),
        violations=[
            Finding(
                PodRef(attempt.region, attempt.pod), "rejection of a second init", f"init succeeded: {attempt.detail}"
            )
            for attempt in database.init
            if attempt.refused is False
        ],
        gaps=[
            *gap_findings(database.gaps, "init"),
            *(
                Finding(PodRef(attempt.region, attempt.pod), "the result of a second init", attempt.detail)
                for attempt in database.init
                if attempt.refused is None
            ),
        ],
    )


@requirement("DB-FORM-006", tested_if="CockroachDB is not yet initialised")
def test_pods_wait_for_initialisation(database: Database, workloads: Workloads) -> Verdict:
    """DB-FORM-006: verify that uninitialised pods are Running but not Ready."""
    expected = f"before initialisation, pods are Running but not Ready, and {READINESS} returns {NOT_READY}"
    if is_stand_in(database):
        return not_applicable(expected, stand_in_lacks("uninitialised state"))
    responses = [response for response in database.health if response.path == READINESS]
    uninitialised = any(WAITING in response.detail for response in responses)
    if not uninitialised and any(response.status is not None for response in responses):
        return not_tested(expected, "needs a run before cockroach init: the database is initialised", opt_in=True)
    pods = {(pod.region, pod.name): pod for pod in workloads.pods}
    examined = [
        (response, pods[key])
        for response in responses
        if uninitialised and (key := (response.region, response.pod)) in pods
    ]
    return conclude(
        expected=expected,
        examined=len(examined),
        what="uninitialised pods",
        measured=format_counts(f"{pod.phase} with HTTP {response.status}" for response, pod in examined),
        violations=[
            Finding(
                PodRef(response.region, response.pod),
                f"Running, not Ready, {NOT_READY} from {READINESS}",
                f"{pod.phase}, {'Ready' if pod.ready else 'not Ready'}, {response.status or 'no response'}",
                "the pod was initialised before the others, or its readiness probe uses a different path",
            )
            for response, pod in examined
            if (pod.phase, pod.ready, response.status) != ("Running", False, NOT_READY)
        ],
        gaps=[*gap_findings(database.gaps, "health"), *gap_findings(workloads.gaps, "pods")],
    )


@requirement("DB-FORM-008")
def test_nodes_advertise_fqdn(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-008: verify that every node advertises its pod's FQDN."""
    names = [member.name for member in planned_members(plan, database.pods)]
    port = database_of(plan).rpc_port
    violations, gaps = [], gap_findings(database.gaps, "nodes") + gossip_gaps(plan, database)
    advertised: defaultdict[str, list[DatabaseNode]] = defaultdict(list)
    nodes = [node for node in current_nodes(plan, database) if node.has_descriptor]
    for node in nodes:
        host, advertised_port = host_of(node.advertised), node.advertised.rpartition(":")[2]
        if node.live:
            advertised[node.advertised].append(node)
        member = member_of(plan, node)
        subject = ObjectRef(node.region, f"node {node.name}") if node.region else f"node {node.name}"
        if member is None and node.live and is_external_name(plan, host):
            gaps.append(Finding(subject, "its pod's FQDN", f"{host}: names outside cluster DNS are not supported"))
        elif member is None or (node.live and database.pods and (member.region, member.pod) not in database.pods):
            observed = f"advertises {node.advertised or 'nothing'}{did_you_mean(host, names)}"
            cause = "--advertise-host is not $(hostname -f), or the pod has no FQDN"
            violations.append(Finding(subject, "its pod's FQDN", observed, cause))
        elif advertised_port != str(port):
            violations.append(
                Finding(describe_database_node(plan, node), f"port {port}", f"advertises {node.advertised}")
            )
    violations += [
        Finding(f"nodes {format_list(node.name for node in nodes)}", "unique addresses", f"all advertise {name}")
        for name, nodes in advertised.items()
        if name and len(nodes) > 1
    ]
    return conclude(
        expected="every node advertises a name of its pod that is valid in all regions, and the RPC port",
        examined=len(nodes),
        what="advertised addresses",
        measured=format_values(node.advertised for node in nodes),
        violations=violations,
        gaps=gaps,
    )


@requirement("DB-FORM-022")
def test_clock_offsets_are_below_limit(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-022: verify that clock offsets are below the shutdown threshold, or else the budget."""
    gaps = gap_findings(database.gaps, "nodes", "maximum_offset")
    limit, basis = plan.budgets.clock_offset.total_seconds(), "the clock offset budget"
    if database.maximum_offset is not None:
        limit, basis = (
            database.maximum_offset * SHUTDOWN_OFFSET_FRACTION,
            f"{SHUTDOWN_OFFSET_FRACTION:.0%} of --max-offset",
        )
    elif not is_stand_in(database):
        gaps.append(Finding("the database", "a maximum clock offset", "--max-offset not reported"))
    measured = [
        (node, abs(node.clock_offset)) for node in current_nodes(plan, database) if node.clock_offset is not None
    ]
    gaps += [
        Finding(describe_database_node(plan, node), "a clock offset", "clock offset not reported")
        for node in database.nodes
        if node.clock_offset is None and node.live is not False
    ]
    largest = max((offset for _, offset in measured), default=0.0)
    return conclude(
        expected=f"clock offsets below {limit * 1000:.0f} ms, {basis}",
        examined=len(measured),
        measured=f"largest offset {largest * 1000:.0f} ms, limit {limit * 1000:.0f} ms",
        what="node clocks",
        violations=[
            Finding(
                describe_database_node(plan, node),
                f"an offset below {limit * 1000:.0f} ms",
                f"{offset * 1000:.0f} ms",
                "its host's clock is not synchronised",
            )
            for node, offset in measured
            if offset >= limit and (database.maximum_offset is not None or is_stand_in(database))
        ],
        gaps=gaps,
    )
