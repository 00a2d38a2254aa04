"""Verify each cluster's configuration for, and connections to, remote datastores (MESH-CP)."""

from collections import defaultdict

from meshproof import ClusterRef, NodeRef, PathRef, RegionRef, requirement
from meshproof.analysis.cni_state import CANNOT_RECONNECT, disconnection_cause
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import (
    Federation,
    Inventory,
    ProbeOutcome,
    RemoteClusterConfig,
)
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_nodes, gap_findings, node_gap, remote_ref
from meshproof.model.facts.shared_rows import reporting_nodes
from meshproof.model.formatting import (
    format_list,
    group_by_location,
    grouped,
    missing_region_gaps,
    pluralize,
)
from meshproof.model.measurements import format_groups, format_values
from meshproof.model.plan import Plan, mesh_name, regions_by_mesh_name
from meshproof.model.sampling import coverage_note
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Verdict, conclude


@requirement("MESH-CP-002")
def test_all_clusters_are_connected(plan: Plan, federation: Federation) -> Verdict:
    """Verify that all connections from every cluster to every remote datastore are up (MESH-CP-002)."""
    links = grouped(((link.region, link.remote), link) for link in federation.remotes)
    reported = {link.region for link in federation.remotes}
    incomplete = {gap.region for gap in federation.gaps if gap.concerns("remotes")}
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
        down = [link for link in present if not link.connected]
        refused = next((link.reconnect_error for link in present if link.reconnect_error), "")
        subject = PathRef(RegionRef(region.name), remote_ref(plan, mesh_name(remote)))
        if not present:
            violations.append(Finding(subject, "a connection", "not configured"))
        elif down:
            message = refused or next((link.message for link in down if link.message), "")
            summary = f"{len(down)} of {pluralize(len(present), 'connection')} are down" if len(present) > 1 else "down"
            violations.append(
                Finding(
                    subject, "connected", summary + (f": {message}" if message else ""), disconnection_cause(message)
                )
            )
        elif refused:
            observed_state = f"{CANNOT_RECONNECT}: {refused}"
            violations.append(Finding(subject, "a new connection", observed_state, disconnection_cause(refused)))
    return conclude(
        expected="every cluster is connected to the datastore of every other cluster",
        examined=examined,
        what="ordered cluster pairs",
        measured=format_groups((link.region, link.remote) for link in federation.remotes if link.connected),
        violations=violations,
        gaps=gap_findings(federation.gaps, "remotes", "reconnects")
        + missing_region_gaps(plan, observed, "its remote cluster connections"),
    )


@requirement("MESH-CP-008")
def test_remote_clusters_are_configured(plan: Plan, federation: Federation) -> Verdict:
    """Verify that every cluster has an endpoint and credentials for exactly the other clusters (MESH-CP-008)."""
    settings: defaultdict[str, dict[str, RemoteClusterConfig]] = defaultdict(dict)
    for setting in federation.settings:
        settings[setting.region][setting.remote] = setting
    observed = _observed_regions(federation) | set(settings)
    unread = {gap.region for gap in federation.gaps if "settings" in gap.parts}
    violations: list[Finding] = []
    gaps = gap_findings(federation.gaps, "settings")
    examined = 0
    for region in plan.regions:
        if region.name not in observed:
            continue
        expected = {mesh_name(other) for other in plan.others(region.name)}
        present = settings[region.name]
        examined += len(expected)
        violations += [
            Finding(ClusterRef(region.name), f"a configuration for {name}", f"{name} is not configured")
            for name in sorted(expected - present.keys() if region.name not in unread else ())
        ]
        violations += [
            Finding(
                ClusterRef(region.name),
                "configurations for planned clusters only",
                f"configuration for {name}{did_you_mean(name, expected)}",
                "the name is misspelled, or the cluster has left the mesh",
            )
            for name in sorted(present.keys() - expected - {mesh_name(region)})
        ]
        for name in sorted(expected & present.keys()):
            subject, credentials = ClusterRef(region.name) + f": configuration for {name}", present[name].credentials
            if not (present[name].host and present[name].port):
                violations.append(Finding(subject, "a host and port", "no endpoint"))
            if credentials is None:
                gaps.append(Finding(subject, "credentials", "not observed"))
                continue
            needed = ("ca",) if "token" in credentials else ("ca", "certificate", "key")
            if missing := [kind for kind in needed if kind not in credentials]:
                found = f"; found {format_list(credentials)}" if credentials else ""
                violations.append(
                    Finding(
                        subject,
                        "a CA certificate, and a client key pair or a token",
                        f"no {' and no '.join(missing)}{found}",
                        "a Secret is missing or empty",
                    )
                )
    return conclude(
        expected="every cluster has an endpoint and credentials for exactly the planned remote clusters",
        examined=examined,
        what="remote cluster configurations",
        measured=format_groups((each.remote, f"{each.host}:{each.port}") for each in federation.settings),
        violations=violations,
        gaps=gaps + missing_region_gaps(plan, observed, "its remote cluster configurations"),
    )


@requirement("MESH-CP-012")
def test_mesh_endpoints_are_open(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every node can connect to every configured address of the remote datastores (MESH-CP-012)."""
    regions = regions_by_mesh_name(plan)
    probes = [
        probe for probe in federation.connects if probe.remote in regions and regions[probe.remote].name != probe.region
    ]
    probed = {(probe.region, probe.node, probe.remote) for probe in probes}
    conclusive = [probe for probe in probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    closed = [
        ((probe.region, probe.node), (probe.remote, f"{probe.address}:{probe.port}", OUTCOME_TEXT[probe.outcome]))
        for probe in conclusive
        if probe.outcome is not ProbeOutcome.OPEN
    ]
    gaps = gap_findings(inventory.gaps)
    gaps += [
        Finding(
            PathRef(
                NodeRef(probe.region, probe.node),
                remote_ref(plan, probe.remote) + f" ({probe.address}:{probe.port})",
            ),
            "a conclusive connection attempt",
            probe.detail,
        )
        for probe in probes
        if probe.outcome is ProbeOutcome.INCONCLUSIVE
    ]
    gaps += [
        node_gap(node, f"a connection to the datastore of {mesh_name(remote)}", federation.gaps)
        for node in planned_nodes(plan, inventory)
        for remote in plan.others(node.region)
        if (node.region, node.name, mesh_name(remote)) not in probed
    ]
    pairs = {((probe.region, probe.node), (probe.remote, f"{probe.address}:{probe.port}")) for probe in probes}
    return conclude(
        expected="every node can connect to all configured addresses of the remote datastores",
        examined=len(conclusive),
        what=f"TCP connections to remote datastores{coverage_note(pairs)}",
        measured=format_values(f"{probe.address}:{probe.port} {probe.outcome.value}" for probe in conclusive),
        violations=[
            Finding(
                PathRef(describe_nodes(nodes, inventory), remote_ref(plan, remote) + f" ({endpoint})"),
                "an open port",
                outcome,
                "the datastore is down or listens on another port"
                if outcome == OUTCOME_TEXT[ProbeOutcome.REFUSED]
                else "a firewall drops the packets, or the node with that address is down",
            )
            for nodes, failures in group_by_location(closed)
            for remote, endpoint, outcome in failures
        ],
        gaps=gaps,
    )


def _observed_regions(federation: Federation) -> set[str]:
    """Return the regions whose list of remote clusters is known, even if it is empty.

    A region with datastore contents, no connections and no relevant gap has no remote clusters.
    """
    reported = {item.region for family in (federation.remotes, federation.settings) for item in family}
    reported |= {region for region, _ in reporting_nodes(federation.nodes)}
    incomplete = {gap.region for gap in federation.gaps if gap.concerns("remotes", "settings", "nodes")}
    read = {content.region for content in federation.contents} - incomplete
    return reported | read
