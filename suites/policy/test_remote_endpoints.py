"""Verify that each cluster's policy engine can identify remote database pods (NET-POL-016)."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace

from meshproof import Finding, Plan, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.policy.conformance.intent import database_pods
from meshproof.model.facts import (
    Policies,
    RemoteEndpoints,
)
from meshproof.model.formatting import format_list, grouped
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups

FEDERATION, NETWORK_SET, IDENTITY = "federation", "network-set", "identity"
_CAUSES = {
    FEDERATION: "the remote API server is unreachable, or the RemoteClusterConfiguration's credentials have expired",
    NETWORK_SET: "the set is maintained manually and pod addresses have changed",
    IDENTITY: "the agent has not synced the identities from the remote cluster's kvstore",
}


@requirement("NET-POL-016", needs=["policy"])
def test_remote_endpoints_are_known(plan: Plan, policies: Policies) -> Verdict:
    """Verify that federation, network sets or identities cover all remote database pods (NET-POL-016)."""
    remotes = grouped(((view.region, view.remote), view) for view in policies.remotes)
    gaps = gap_findings(policies.gaps, "remotes", "endpoints")
    unread = {gap.region for gap in policies.gaps if gap.concerns("remotes", "endpoints")}
    violations: list[Finding] = []
    examined = 0
    for local, remote in plan.ordered_pairs():
        views = remotes.get((local.name, remote.name), [])
        subject = "engine of " + RegionRef(local.name) + ", pods of " + RegionRef(remote.name)
        if not views:
            if local.name not in unread:
                cause = "the policy engine has only local endpoints, so remote pods match no selector"
                observed = "no federation, network set or identities for the remote cluster"
                violations.append(Finding(subject, "remote pods to be selectable by label", observed, cause))
            continue
        examined += len(views)
        unsynced = [view for view in views if view.in_sync is False]
        if unsynced:
            on_nodes = f" on {format_list(view.node for view in unsynced)}" if unsynced[0].node else ""
            observed = f"{unsynced[0].source}{on_nodes} is not in sync: {unsynced[0].detail or 'no reason reported'}"
            layer = Layer.CONTROL if unsynced[0].source == FEDERATION else None
            cause = _CAUSES[unsynced[0].source]
            violations.append(Finding(subject, "to be in sync", observed, cause, layer))
            continue
        if remote.name not in unread:
            violations += _address_findings(plan, policies, remote.name, views, subject)
        if all(view.in_sync is None and view.source == FEDERATION for view in views):
            gaps.append(Finding(subject, "a federation sync status", views[0].detail or "no status reported"))
    return conclude(
        expected="every cluster's policy engine can identify the database pods of every other cluster",
        examined=examined,
        what="remote endpoint sources",
        measured=format_groups((view.region, f"{view.remote} by {view.source}") for view in policies.remotes),
        violations=violations,
        gaps=gaps,
    )


def _address_findings(
    plan: Plan, policies: Policies, remote: str, views: Iterable[RemoteEndpoints], subject: str
) -> list[Finding]:
    """Return violations for missing and stale addresses of remote database pods."""
    pods = [pod for pod in database_pods(plan, policies) if pod.region == remote and pod.address is not None]
    others = [pod for pod in policies.endpoints if pod.region == remote and pod not in pods and pod.address is not None]
    lacking: defaultdict[tuple[str, str], list[RemoteEndpoints]] = defaultdict(list)
    findings = []
    for view in _merge_network_sets(views):
        if view.source == FEDERATION and not view.networks:
            continue  # Typha reports a sync status but no addresses
        if missing := [pod for pod in pods if not any(pod.address in network for network in view.networks)]:
            lacking[view.source, format_list(f"{pod.name} ({pod.address})" for pod in missing)].append(view)
        elif view.source == NETWORK_SET and (
            unrelated := [pod for pod in others if not pod.host_network and _lists_host(view, pod.address)]
        ):
            names = format_list(f"{pod.namespace}/{pod.name} ({pod.address})" for pod in unrelated)
            cause = "a former database pod address was reassigned, and the new pod inherits its access"
            findings.append(Finding(subject, "only database pod addresses", f"{view.source} lists {names}", cause))
    for (source, absent), group in lacking.items():
        nodes = format_list(view.node for view in group if view.node)
        origin = f"{source} on {nodes}" if nodes else source
        findings.append(Finding(subject, "all database pod addresses", f"{origin} lacks {absent}", _CAUSES[source]))
    return findings


def _merge_network_sets(views: Iterable[RemoteEndpoints]) -> Iterator[RemoteEndpoints]:
    """Merge the network sets into one view, since each may list a single pod."""
    sets = []
    for view in views:
        if view.source == NETWORK_SET:
            sets.append(view)
        else:
            yield view
    if sets:
        yield replace(sets[0], networks=tuple(network for view in sets for network in view.networks))


def _lists_host(view: RemoteEndpoints, address: object) -> bool:
    """Return whether the set lists the address as a /32. A wider CIDR includes other pods deliberately."""
    return any(network.prefixlen == network.max_prefixlen and address == network[0] for network in view.networks)
