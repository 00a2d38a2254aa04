"""Verify each cluster's connections to remote datastores, and the Services that span clusters (MESH-CP)."""

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import assert_never

from meshproof import ClusterRef, NodeRef, PathRef, RegionRef, Subject, not_tested, requirement
from meshproof.analysis.cni_state import (
    CANNOT_RECONNECT,
    NEEDS_CONTROLLER,
    disconnection_cause,
    ready_remotes,
    slow_reconnect_gaps,
    supports_global_services,
)
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.advice import NextCheck
from meshproof.model.availability import quoted
from meshproof.model.cni import Cni
from meshproof.model.facts import (
    DatastoreProbe,
    Federation,
    GlobalService,
    Inventory,
    LoadBalancingTrial,
    ProbeOutcome,
    RemoteCluster,
    RemoteClusterConfig,
)
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_nodes, gap_findings, node_gap, remote_ref
from meshproof.model.facts.shared_rows import reporting_nodes
from meshproof.model.formatting import NodeKey, format_list, group_by_location, grouped, missing_region_gaps, pluralize
from meshproof.model.measurements import format_groups, format_values
from meshproof.model.plan import Plan, RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.model.sampling import coverage_note
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Findings, Unplanned, Verdict, conclude
from meshproof.polling import poll
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.global_service import GlobalServiceScenario
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence

UNKNOWN_CLUSTER = "an unknown cluster"
"""The owner of backends that belong to no cluster, such as deleted pods."""


@requirement("MESH-CP-002")
def test_all_clusters_are_connected(plan: Plan, federation: Federation) -> Verdict:
    """Verify that all connections from every cluster to every remote datastore are up (MESH-CP-002)."""
    links = grouped(((link.region, link.remote), link) for link in federation.remotes)
    reported = {link.region for link in federation.remotes}
    incomplete = {gap.region for gap in federation.gaps_in("remotes")}
    observed = reported | (_observed_regions(federation) - incomplete)
    configured = {(setting.region, setting.remote) for setting in federation.settings}
    violations: list[Finding] = []
    examined = 0
    for region, remote in plan.ordered_pairs():
        present = links[region.name, mesh_name(remote)]
        unreported = region.name in incomplete and not present and (region.name, mesh_name(remote)) in configured
        if region.name not in observed or unreported:
            continue
        examined += 1
        subject = PathRef(RegionRef(region.name), remote_ref(plan, mesh_name(remote)))
        violations += _connection_failures(subject, present)
    return conclude(
        expected="every cluster is connected to the datastore of every other cluster",
        examined=examined,
        what="ordered cluster pairs",
        measured=format_groups((link.region, link.remote) for link in federation.remotes if link.connected),
        violations=violations,
        gaps=gap_findings(federation.gaps, "remotes", "reconnects")
        + slow_reconnect_gaps(plan, federation)
        + missing_region_gaps(plan, observed, "its remote cluster connections"),
    )


def _connection_failures(subject: str, links: Sequence[RemoteCluster]) -> Iterator[Finding]:
    """Report a cluster that has no connection to a remote one, has one that is down, or cannot open a new one."""
    down = [link for link in links if not link.connected]
    refused = next((link.reconnect_error for link in links if link.reconnect_error and not link.reconnect_was_slow), "")
    if not links:
        yield Finding(subject, "a connection", "not configured")
    elif down:
        yield _connections_down(subject, down, len(links), refused)
    elif refused:
        observed = f"{CANNOT_RECONNECT}: {refused}"
        yield Finding(subject, "a new connection", observed, cause=disconnection_cause(refused))


def _connections_down(subject: str, down: Sequence[RemoteCluster], total: int, reconnect_error: str) -> Finding:
    message = reconnect_error or next((link.message for link in down if link.message), "")
    summary = f"{len(down)} of {pluralize(total, 'connection')} are down" if total > 1 else "down"
    observed = f"{summary}: {message}" if message else summary
    return Finding(subject, "connected", observed, cause=disconnection_cause(message))


@requirement("MESH-CP-008")
def test_remote_clusters_are_configured(plan: Plan, federation: Federation) -> Verdict:
    """Verify that every cluster has an endpoint and credentials for exactly the other clusters (MESH-CP-008)."""
    settings: defaultdict[str, dict[str, RemoteClusterConfig]] = defaultdict(dict)
    for setting in federation.settings:
        settings[setting.region][setting.remote] = setting
    observed = _observed_regions(federation) | set(settings)
    unread = {gap.region for gap in federation.gaps_naming("settings")}
    found = Findings(gaps=gap_findings(federation.gaps, "settings"))
    for region in plan.regions:
        if region.name not in observed:
            continue
        expected = {mesh_name(other) for other in plan.others(region.name)}
        present = settings[region.name]
        found.examined += len(expected)
        if region.name not in unread:
            found.violations += _unconfigured_clusters(plan, region, expected - present.keys())
        found.violations += _unplanned_clusters(region, expected, settings)
        for name in sorted(expected & present.keys()):
            found.add(_check_endpoint_and_credentials(region, present[name], federation))
    return conclude(
        expected="every cluster has an endpoint and credentials for exactly the planned remote clusters",
        examined=found.examined,
        what="remote cluster configurations",
        measured=format_groups((config.remote, f"{config.host}:{config.port}") for config in federation.settings),
        violations=found.violations,
        gaps=found.gaps + missing_region_gaps(plan, observed, "its remote cluster configurations"),
    )


def _unconfigured_clusters(plan: Plan, region: RegionPlan, names: set[str]) -> Iterator[Finding]:
    for name in sorted(names):
        cause = _why_unconfigured(plan.cni, name)
        expected, remote = f"a configuration for {name}", regions_by_mesh_name(plan)[name].name
        yield Finding(ClusterRef(region.name), expected, f"{name} is not configured", cause=cause, lacks=remote)


def _why_unconfigured(cni: Cni, name: str) -> str | None:
    match cni:
        case Cni.CALICO_BGP:
            return f"it has no RemoteClusterConfiguration for {name}"
        case Cni.CILIUM_CLUSTERMESH | Cni.NATIVE:
            return None
        case _:
            assert_never(cni)


def _unplanned_clusters(
    region: RegionPlan, expected: set[str], settings: Mapping[str, Mapping[str, RemoteClusterConfig]]
) -> Iterator[Finding]:
    """Yield a finding for each remote cluster that `region` has configured, but whose name is not in `expected`.

    If all clusters that have remote clusters configure that name, the plan may lack a new region, so the finding is
    marked `Unplanned`.
    """
    for name in sorted(settings[region.name].keys() - expected - {mesh_name(region)}):
        is_in_all = all(name in present for present in settings.values() if present)
        yield Finding(
            ClusterRef(region.name),
            "configurations for planned clusters only",
            f"configuration for {name}{did_you_mean(name, expected)}",
            cause="the name is misspelled, or the cluster has left the mesh",
            unplanned=Unplanned() if is_in_all else None,
        )


def _check_endpoint_and_credentials(
    region: RegionPlan, config: RemoteClusterConfig, federation: Federation
) -> Findings:
    subject, credentials = ClusterRef(region.name) + f": configuration for {config.remote}", config.credentials
    found = Findings()
    if not (config.host and config.port):
        found.violations.append(Finding(subject, "a host and port", "no endpoint"))
    if credentials is None:
        found.gaps.append(Finding(subject, "credentials", "not observed"))
        return found
    needed = ("ca",) if "token" in credentials else ("ca", "certificate", "key")
    if missing := [kind for kind in needed if kind not in credentials]:
        present = f"; found {format_list(credentials)}" if credentials else ""
        connections = (
            connection
            for connection in federation.remotes
            if (connection.region, connection.remote) == (region.name, config.remote)
        )
        logged = next(
            (connection.message for connection in connections if connection.node is None), ""
        )  # Typha names the Secret
        found.violations.append(
            Finding(
                subject,
                "a CA certificate, and a client key pair or a token",
                f"no {' and no '.join(missing)}{present}",
                cause=quoted(logged) if logged else "a Secret is missing or empty",
                advice=NextCheck(
                    f"Check the Secret with which {region.name} connects to {config.remote}, and its keys."
                ),
            )
        )
    return found


@requirement("MESH-CP-012", needs=["node-probes"])
def test_mesh_endpoints_are_open(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every node can connect to every configured address of the remote datastores (MESH-CP-012)."""
    regions = regions_by_mesh_name(plan)
    probes = [
        probe for probe in federation.connects if probe.remote in regions and regions[probe.remote].name != probe.region
    ]
    conclusive = [probe for probe in probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    pairs = {((probe.region, probe.node), (probe.remote, f"{probe.address}:{probe.port}")) for probe in probes}
    return conclude(
        expected="every node can connect to all configured addresses of the remote datastores",
        examined=len(conclusive),
        what=f"TCP connections to remote datastores{coverage_note(pairs)}",
        measured=format_values(f"{probe.address}:{probe.port} {probe.outcome.value}" for probe in conclusive),
        violations=_closed_endpoints(plan, inventory, conclusive),
        gaps=[
            *gap_findings(inventory.gaps),
            *_inconclusive_connections(plan, probes),
            *_unprobed_datastores(plan, inventory, federation, probes),
        ],
    )


def _closed_endpoints(plan: Plan, inventory: Inventory, conclusive: Sequence[DatastoreProbe]) -> Iterator[Finding]:
    spare = _spare_endpoints(inventory, conclusive)
    closed = [
        ((probe.region, probe.node), (probe.remote, f"{probe.address}:{probe.port}", OUTCOME_TEXT[probe.outcome]))
        for probe in conclusive
        if probe.outcome is not ProbeOutcome.OPEN
    ]
    for nodes, failures in group_by_location(closed):
        for remote, endpoint, outcome in failures:
            cause = "a firewall drops the packets, or the node with that address is down"
            if outcome == OUTCOME_TEXT[ProbeOutcome.REFUSED]:
                cause = "the datastore is down or listens on another port"
            path = PathRef(describe_nodes(nodes, inventory), remote_ref(plan, remote) + f" ({endpoint})")
            controls = None
            if all((node, remote, endpoint) in spare for node in nodes):
                cause, controls = "no node has that address any more", ("NET-ROUTE-006", "NET-POD-002")
            yield Finding(path, "an open port", outcome, cause=cause, controls=controls)


def _spare_endpoints(inventory: Inventory, probes: Sequence[DatastoreProbe]) -> set[tuple[NodeKey, str, str]]:
    """Return (probing node, remote cluster, ADDRESS:PORT) for each datastore address that is configured but unused.

    An address is unused if no node has it and, unlike a load balancer, it accepts no connection. It is listed only if
    the probing node reached the same datastore at a node's IP.
    """
    addresses = {node.internal_ip for node in inventory.registered_nodes}
    opened = [probe for probe in probes if probe.outcome is ProbeOutcome.OPEN]
    reached = {(probe.region, probe.node, probe.remote) for probe in opened if probe.address in addresses}
    in_use = addresses | {probe.address for probe in opened}
    return {
        ((probe.region, probe.node), probe.remote, f"{probe.address}:{probe.port}")
        for probe in probes
        if (probe.region, probe.node, probe.remote) in reached and probe.address not in in_use
    }


def _inconclusive_connections(plan: Plan, probes: Iterable[DatastoreProbe]) -> Iterator[Finding]:
    for probe in probes:
        if probe.outcome is ProbeOutcome.INCONCLUSIVE:
            target = remote_ref(plan, probe.remote) + f" ({probe.address}:{probe.port})"
            path = PathRef(NodeRef(probe.region, probe.node), target)
            yield Finding(path, "a conclusive connection attempt", probe.detail)


def _unprobed_datastores(
    plan: Plan, inventory: Inventory, federation: Federation, probes: Iterable[DatastoreProbe]
) -> Iterator[Finding]:
    probed = {(probe.region, probe.node, probe.remote) for probe in probes}
    for node in planned_nodes(plan, inventory):
        for remote in plan.others(node.region):
            if (node.region, node.name, mesh_name(remote)) not in probed:
                yield node_gap(node, f"a connection to the datastore of {mesh_name(remote)}", federation.gaps)


def _observed_regions(federation: Federation) -> set[str]:
    """Return the regions whose list of remote clusters is known, even if it is empty.

    The list is known to be empty if the region's datastore was read, it reports no connections, and reading its
    connections, settings and nodes caused no error.
    """
    reported = {row.region for family in (federation.remotes, federation.settings) for row in family}
    reported |= {region for region, _ in reporting_nodes(federation.nodes)}
    incomplete = {gap.region for gap in federation.gaps_in("remotes", "settings", "nodes")}
    read = {content.region for content in federation.contents} - incomplete
    return reported | read


@requirement("MESH-CP-018", supplementary=True)
def test_global_services_span_clusters(plan: Plan, federation: Federation) -> Verdict:
    """Verify that global Services have backends in several clusters and are not the database's (MESH-CP-018)."""
    expected = "global Services have backends in several clusters, and none is in a database namespace"
    gaps = gap_findings(federation.gaps, "services")
    if not federation.services and not gaps:
        return not_tested(expected, "needs a global or federated Service", opt_in=True)
    violations = list(_wrong_service_scopes(plan, federation.services))
    by_name = grouped(
        ((service.namespace, service.name), service) for service in federation.services if service.annotated
    )
    for name in sorted(by_name):
        violations += _wrong_backends(plan, by_name[name])
    return conclude(
        expected=expected,
        examined=len(federation.services),
        what="per-cluster views of global Services",
        measured=format_groups(
            (service.name, name) for service in federation.services for name, n in service.backends if n
        ),
        violations=violations,
        gaps=gaps,
        remarks=_stale_backend_remarks(federation.services),
    )


def _service_ref(service: GlobalService) -> str:
    return f"service {service.namespace}/{service.name} in " + RegionRef(service.region)


def _backend_clusters(service: GlobalService) -> list[str]:
    return sorted(cluster or UNKNOWN_CLUSTER for cluster, backends in service.backends if backends)


def _wrong_service_scopes(plan: Plan, services: Iterable[GlobalService]) -> Iterator[Finding]:
    """Report Services that are global only in other clusters, and global ones in a database namespace."""
    database_namespaces = (
        {(region.name, plan.database.namespace(region.name)) for region in plan.regions} if plan.database else set()
    )
    for service in services:
        if not service.annotated:
            yield Finding(
                _service_ref(service),
                "the annotation service.cilium.io/global, as in other clusters",
                "the Service is not global",
                cause="this cluster uses only its own backends, and no other cluster uses them",
            )
        elif (service.region, service.namespace) in database_namespaces:
            yield Finding(
                _service_ref(service),
                "only cluster-local Services in the database namespace",
                "the Service is global",
                cause="connections to a regional name can reach database nodes of other regions",
            )


def _wrong_backends(plan: Plan, services: Sequence[GlobalService]) -> Iterator[Finding]:
    """Report each cluster that sees wrong backends for a global Service. `services` has each cluster's view of it.

    The backends are wrong if they span fewer than two clusters, omit a cluster that shares the Service, or include a
    cluster that is not in the plan.
    """
    by_region = {view.region: view for view in services}
    views = [by_region[region] for region in sorted(by_region)]
    yield from _single_cluster_backends(views)
    yield from _missing_shared_backends(views, _exporting_clusters(plan, services))
    yield from _unplanned_backends(plan, views)


def _single_cluster_backends(views: Sequence[GlobalService]) -> Iterator[Finding]:
    for view in views:
        named = [cluster for cluster in _backend_clusters(view) if cluster != UNKNOWN_CLUSTER]
        if len(named) < 2:
            yield Finding(
                _service_ref(view),
                "backends in more than one cluster",
                f"backends in {format_list(named)} only" if named else "no backends",
                cause="the remote clusters lack the Service, do not share it, or are disconnected",
            )


def _exporting_clusters(plan: Plan, views: Sequence[GlobalService]) -> set[str]:
    names = {region.name: mesh_name(region) for region in plan.regions}
    exporters = set()
    for view in views:
        if view.shared and names.get(view.region) in _backend_clusters(view):
            exporters.add(names[view.region])
    return exporters


def _missing_shared_backends(views: Sequence[GlobalService], exporters: set[str]) -> Iterator[Finding]:
    for view in views:
        clusters = _backend_clusters(view)
        missing = exporters.difference(clusters)
        if len(clusters) > 1 and missing:
            yield Finding(
                _service_ref(view),
                "the backends of every cluster that shares the Service",
                f"no backends in {format_list(sorted(missing))}",
                cause="the cluster is disconnected, or does not export the namespace",
            )


def _unplanned_backends(plan: Plan, views: Sequence[GlobalService]) -> Iterator[Finding]:
    regions = regions_by_mesh_name(plan)
    for view in views:
        unknown = [cluster for cluster in _backend_clusters(view) if cluster not in regions]
        if unknown:
            observed = f"backends in {format_list(unknown)}"
            yield Finding(_service_ref(view), "backends in planned clusters only", observed, unplanned=Unplanned())


def _stale_backend_remarks(services: Iterable[GlobalService]) -> list[str]:
    without_ttl = sorted({service.region for service in services if service.keeps_stale_backends})
    if not without_ttl:
        return []
    return [
        f"{pluralize(len(without_ttl), 'cluster')} will keep sending connections to a failed region: "
        f"clustermesh-cache-ttl is not set in {format_list(without_ttl)}"
    ]


@requirement("MESH-CP-018", tested_if="the clusters run Cilium, or Calico's federated Services controller")
def test_connections_reach_all_clusters(plan: Plan, federation: Federation) -> Verdict:
    """Verify that connections to a global Service reach backends in every connected cluster (MESH-CP-018)."""
    expected = "connections to a global Service reach backends in every connected cluster"
    if not supports_global_services(federation):
        return not_tested(expected, NEEDS_CONTROLLER)
    violations: list[Finding] = []
    examined = 0
    for trial in federation.balance:
        targets = _regions_to_reach(plan, federation, trial)
        examined += len(targets) > 1
        reached = {name for name, _ in trial.served_by}
        violations += [
            _unreached_region(trial, region.name, _unreached_cause(federation, trial, region))
            for region in targets
            if region.name not in reached
        ]
    return conclude(
        expected=expected,
        examined=examined,
        what="clients of the global test Service",
        measured=format_groups(((t.region, name) for t in federation.balance for name, _ in t.served_by), "served by"),
        violations=violations,
        gaps=gap_findings(federation.gaps, "balance", "remotes")
        + missing_region_gaps(plan, (trial.region for trial in federation.balance), "connections to a global Service"),
    )


def _regions_to_reach(plan: Plan, federation: Federation, trial: LoadBalancingTrial) -> list[RegionPlan]:
    """Return the regions whose backends a client must reach through a global Service.

    They are the client's own region and the connected ones, limited to those whose pods the client reaches directly.
    """
    connected = ready_remotes(federation.remotes, trial.region, trial.node)
    if federation.without_agents:
        connected = frozenset(map(mesh_name, plan.regions))
    return [
        region
        for region in plan.regions
        if region.name in trial.direct and (region.name == trial.region or mesh_name(region) in connected)
    ]


def _unreached_region(trial: LoadBalancingTrial, region: str, cause: str) -> Finding:
    total = sum(number for _, number in trial.served_by) + trial.failed
    served = [f"{number} reached {name}" for name, number in trial.served_by]
    failed = [f"{trial.failed} failed ({trial.detail})"] if trial.failed else []
    return Finding(
        "global Service from " + NodeRef(trial.region, trial.node),
        f"some connections to reach {region}, whose pods are directly reachable",
        f"of {pluralize(total, 'connection')}, {format_list([*served, *failed], limit=6)}",
        cause=cause,
    )


def _unreached_cause(federation: Federation, trial: LoadBalancingTrial, region: RegionPlan) -> str:
    if federation.without_agents and trial.failed:
        return "connections fail, so the node has remote backends, but the packets that it forwards to them are lost"
    if federation.without_agents:
        return f"{trial.region} is not connected to {region.name}, or the node does not forward to remote backends"
    if mesh_name(region) in trial.known:
        return (
            "the node has these backends, but forwarded packets are dropped or, with Cilium, kube-proxy handles the "
            "ClusterIP and selects local backends only"
        )
    return f"the node lacks these backends: {region.name} does not share the Service or its namespace"


@requirement("MESH-CP-018", needs=["cilium-agents"], supplementary=True)
def test_deleted_backend_is_withdrawn(
    plan: Plan, federation: Federation, churn: PodChurn, global_service: GlobalServiceScenario, evidence: Evidence
) -> Verdict:
    region, budget = plan.regions[-1].name, plan.budgets.convergence
    expected = (
        f"within {budget.total_seconds():g} s of deleting a global Service's last backend in {region}, remote "
        "clusters have removed it, and connections that succeeded before succeed again"
    )
    if not supports_global_services(federation):
        return not_tested(expected, NEEDS_CONTROLLER)
    observers = connected_observers(federation, plan.regions[-1], churn.remote_observers(outside=region))
    pod = churn.reuse_or_start(region, churn.probe_pods(on_host=False, inside=region)[-1].node)
    if global_service.create(region):
        delete_backend(churn, global_service, pod, observers, budget)

    churn.save_evidence(evidence)
    return check_convergence(expected, churn.history)


def delete_backend(
    churn: PodChurn, service: GlobalServiceScenario, pod: ProbePod, observers: Sequence[ProbePod], budget: timedelta
) -> None:
    """Delete a region's only backend, then wait until remote nodes remove it and connections stop failing."""
    subject = Subject(f"backend {pod.address} of the global test Service in {pod.region}", RegionRef(pod.region))
    has_backend, fails = service.has_backend(pod), service.loses_connections(pod)
    if not churn.check_baseline(pod.region, observers, has_backend, what=subject, within=budget):
        return
    regions = (pod.region, *(observer.region for observer in observers))
    cannot_recover = churn.has_dead_path(observers, *regions)
    unobserved = service.regions_lacking_listeners()  # waiting for their backends would be futile
    failed_before = bool(unobserved) or poll(
        lambda: churn.holds_anywhere(observers, fails, if_unknown=True),
        until=lambda fail: not fail,
        within=timedelta(0) if cannot_recover else budget,
    )
    if unobserved or (failed_before and not churn.holds_anywhere(observers, fails)):
        for region in unobserved or [pod.region]:
            churn.record_gap(region, "connections to the global test Service", "not every backend is known to answer")
    churn.stop(pod)
    deleted_at = time.monotonic()
    cause = f"{pod.region} did not withdraw the backend, or remote clusters missed the update"
    if not churn.await_convergence(
        subject, observers, has_backend, appears=False, budget=budget, cause=cause, since=deleted_at
    ):
        return
    if failed_before:
        churn.remark("connections to the Service did not all succeed before the deletion, so they were not verified")
        return
    subject = Subject("failing connections to the global test Service", RegionRef(pod.region))
    cause = "the datapath still uses the deleted backend"
    churn.await_convergence(subject, observers, fails, appears=False, budget=budget, cause=cause, since=deleted_at)


def connected_observers(federation: Federation, region: RegionPlan, observers: Sequence[ProbePod]) -> list[ProbePod]:
    """Return the probe pods whose node's Cilium agent has a ready Cluster Mesh connection to `region`.

    MESH-CP-002 reports the agents that have none.
    """
    return [
        observer
        for observer in observers
        if mesh_name(region) in ready_remotes(federation.remotes, observer.region, observer.node)
    ]
