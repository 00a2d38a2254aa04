"""Verify the contents, access control and certificates of each cluster's datastore (MESH-CP).

The datastore is what remote clusters read: the Cluster Mesh kvstore (Cilium) or the API server (Calico federation).
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import assert_never

from meshproof import ClusterRef, NodeRef, PathRef, RegionRef, requirement
from meshproof.analysis.certificate_renewal import min_leaf_validity
from meshproof.analysis.cni_state import ETCD_ROLE
from meshproof.model.advice import NextCheck
from meshproof.model.cni import Cni
from meshproof.model.facts import (
    AccessKind,
    AccessTrial,
    CredentialKind,
    DatastoreCertificate,
    Federation,
    Inventory,
    Node,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list, grouped, missing_region_gaps, pluralize
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import Plan, RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.model.suggestions import did_you_mean
from meshproof.model.tier import Tier
from meshproof.model.verdict import Finding, Findings, Verdict, conclude, not_tested
from meshproof.suites import skips

SERVER_ROLES = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
ETCD_VOTER = "EtcdIsVoter"
"""The node condition that k3s sets on voting members of its embedded etcd."""

_UNTRUSTED = {
    CredentialKind.NONE: "without a client certificate",
    CredentialKind.UNTRUSTED: "with a certificate from an untrusted CA",
    CredentialKind.PLAINTEXT: "without TLS",
}

_NO_EMBEDDED_ETCD = skips.not_applicable_if(
    lambda plan: not plan.has_embedded_etcd, "the design has no k3s with embedded etcd (embedded_etcd)"
)


@requirement("MESH-CP-003")
def test_datastores_hold_local_state(plan: Plan, federation: Federation) -> Verdict:
    """Verify that every datastore holds its own cluster's state, and remote state only as a cache (MESH-CP-003)."""
    entries: defaultdict[str, Counter[str]] = defaultdict(Counter)
    kinds: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for content in federation.contents:
        if not content.cached and content.entries:
            entries[content.region][content.owner] += content.entries
            kinds[content.region, content.owner].add(content.kind)
    observed = {content.region for content in federation.contents}
    regions = [region for region in plan.regions if region.name in observed]
    violations: list[Finding] = []
    for region in regions:
        violations += _missing_local_entries(region, entries[region.name])
        violations += _foreign_entries(plan, region, entries[region.name], kinds)
    return conclude(
        expected="every datastore holds the state of its own cluster only",
        examined=len(regions),
        what="datastores",
        measured=format_groups((name, f"{owners.total()} entries") for name, owners in entries.items()),
        violations=violations,
        gaps=gap_findings(federation.gaps, "contents") + missing_region_gaps(plan, observed, "its datastore contents"),
    )


def _missing_local_entries(region: RegionPlan, entries: Counter[str]) -> Iterator[Finding]:
    if not entries[mesh_name(region)]:
        yield Finding(
            "datastore of " + RegionRef(region.name),
            f"entries of {mesh_name(region)}",
            "no entries of its own cluster",
            cause="its nodes and endpoints are not exported, or are exported under another cluster name",
        )


def _foreign_entries(
    plan: Plan, region: RegionPlan, entries: Counter[str], kinds: Mapping[tuple[str, str], set[str]]
) -> Iterator[Finding]:
    planned, local_name = regions_by_mesh_name(plan), mesh_name(region)
    for owner, number in sorted(entries.items()):
        if owner != local_name and number:
            suggestion = "" if owner in planned else did_you_mean(owner, planned)
            yield Finding(
                "datastore of " + RegionRef(region.name),
                f"entries of {local_name} only",
                f"{number} of {owner} ({format_list(sorted(kinds[region.name, owner]))})" + suggestion,
                cause="two clusters share a datastore or a cluster name",
            )


@requirement("MESH-CP-004")
def test_remote_access_is_read_only(plan: Plan, federation: Federation) -> Verdict:
    """Verify that remote clusters have read-only access to every datastore (MESH-CP-004)."""
    trials = {
        (trial.tried_from, trial.region, trial.access): trial
        for trial in sorted(federation.trials, key=_severity)  # the worst endpoint's result overwrites the others
        if trial.credential is CredentialKind.REMOTE
    }
    violations: list[Finding] = []
    gaps = gap_findings(federation.gaps, "trials")
    examined = 0
    for source, target in plan.ordered_pairs():
        subject = PathRef(RegionRef(source.name), "datastore of " + RegionRef(target.name))
        read = trials.get((source.name, target.name, AccessKind.READ))
        write = trials.get((source.name, target.name, AccessKind.WRITE))
        examined += read is not None and write is not None
        violations += _wrong_permissions(subject, read, write)
        gaps += _inconclusive_access(subject, read, write)
    return conclude(
        expected="every cluster has read-only access to all remote datastores",
        examined=examined,
        what="ordered cluster pairs",
        measured=format_counts(f"{t.access.value} {'allowed' if t.allowed else 'denied'}" for t in trials.values()),
        violations=violations,
        gaps=gaps,
    )


def _wrong_permissions(subject: str, read: AccessTrial | None, write: AccessTrial | None) -> Iterator[Finding]:
    if read is not None and read.allowed is False:
        observed, cause = f"read denied{_detail_suffix(read)}", "the remote user lacks its role"
        yield Finding(subject, "read allowed", observed, cause=cause, symptom_of="MESH-CP-008")
    if write is not None and write.allowed:
        observed, cause = f"write allowed{_detail_suffix(write)}", "the remote user's role has write permissions"
        yield Finding(subject, "write denied", observed, cause=cause)


def _inconclusive_access(subject: str, read: AccessTrial | None, write: AccessTrial | None) -> Iterator[Finding]:
    for access, trial in ((AccessKind.READ, read), (AccessKind.WRITE, write)):
        if trial is None or trial.allowed is None:
            yield Finding(subject, f"a conclusive {access.value} attempt", trial.detail if trial else "not attempted")


@requirement("MESH-CP-005", may_need=["node-probes"])
def test_datastores_reject_unauthorized_clients(plan: Plan, federation: Federation) -> Verdict:
    """Verify that every datastore rejects plaintext and unauthenticated clients (MESH-CP-005)."""
    control_passed = {
        (trial.region, trial.tried_from)
        for trial in federation.trials
        if trial.credential is CredentialKind.REMOTE and trial.allowed
    }
    attempts = grouped(
        ((trial.region, trial.credential), trial) for trial in federation.trials if trial.credential in _UNTRUSTED
    )
    found = Findings(gaps=gap_findings(federation.gaps, "trials"))
    for region in plan.regions:
        for credential, description in _UNTRUSTED.items():
            subject = "datastore of " + RegionRef(region.name) + f", {description}"
            found.add(_check_rejected(subject, attempts[region.name, credential], control_passed))
    return conclude(
        expected="every datastore rejects plaintext, anonymous clients and certificates from an untrusted CA",
        examined=found.examined,
        what="unauthorized access tests",
        measured=format_counts((_UNTRUSTED[credential] for _, credential in attempts), "rejected"),
        violations=found.violations,
        gaps=found.gaps,
    )


def _check_rejected(subject: str, trials: Sequence[AccessTrial], control_passed: set[tuple[str, str]]) -> Findings:
    """Check that a datastore rejected all the connection attempts in `trials`.

    A rejection counts only if valid credentials worked on the same path; otherwise the result is a gap.
    `control_passed` has those paths, as (datastore's region, client's region).
    """
    if not trials:
        return Findings(gaps=[Finding(subject, "a connection attempt", "not attempted")])
    accepted = [trial for trial in trials if trial.allowed]
    if accepted:
        return Findings(examined=1, violations=[_accepted_client(subject, accepted)])
    for trial in trials:
        if trial.allowed is False and (trial.region, trial.tried_from) in control_passed:
            return Findings(examined=1)
    return Findings(gaps=[_unproven_rejection(subject, trials)])


def _accepted_client(subject: str, accepted: Sequence[AccessTrial]) -> Finding:
    sources = format_list(sorted({trial.tried_from for trial in accepted}))
    observed = f"accepted from {sources}{_detail_suffix(accepted[0])}"
    cause = "any client that reaches the port can read or modify the cluster's state"
    return Finding(subject, "rejected", observed, cause=cause)


def _unproven_rejection(subject: str, trials: Sequence[AccessTrial]) -> Finding:
    reason = next((trial.detail for trial in trials if trial.allowed is None and trial.detail), "")
    observed = reason or "the control failed: valid credentials were not accepted from the same region"
    return Finding(subject, "rejected, while valid credentials are accepted", observed)


@requirement("MESH-CP-006", needs=["cilium-agents"], may_need=["node-probes"])
def test_certificates_verify(plan: Plan, federation: Federation) -> Verdict:
    """Verify every datastore's certificate with each remote cluster's CAs and host name (MESH-CP-006)."""
    certificates = {(certificate.seen_from, certificate.region): certificate for certificate in federation.certificates}
    found = Findings(gaps=gap_findings(federation.gaps, "certificates"))
    for source, target in plan.ordered_pairs():
        found.add(_check_verified(source.name, target.name, certificates.get((source.name, target.name))))
    found.violations += _invalid_dates(
        plan, (certificate for certificate in certificates.values() if certificate.verified)
    )
    return conclude(
        expected="remote clusters can verify every datastore's certificate for the configured host name",
        examined=found.examined,
        what="server certificate verifications",
        measured=format_values(f"{c.host} until {c.not_after or 'an unknown date'}" for c in certificates.values()),
        violations=found.violations,
        gaps=found.gaps,
        remarks=_renewal_remarks(plan, federation.certificates),
    )


def _check_verified(source: str, target: str, certificate: DatastoreCertificate | None) -> Findings:
    """Check that region `source` trusts the server certificate of `target`'s datastore, and that the host matches."""
    subject = PathRef(RegionRef(source), "datastore of " + RegionRef(target))
    if certificate is None or certificate.verified is None:
        problem = certificate.problem if certificate else ""
        return Findings(gaps=[Finding(subject, "a server certificate to verify", problem or "none was observed")])
    if certificate.verified:
        return Findings(examined=1)
    violation = Finding(
        subject + f" ({certificate.host})",
        f"a certificate valid for {certificate.host} from a CA that {source} trusts",
        f"{certificate.problem or 'verification failed'}; valid for "
        f"{format_list(certificate.names) or 'no name'}, issued by {certificate.issuer or 'an unknown CA'}",
        cause=_verification_cause(certificate),
    )
    return Findings(examined=1, violations=[violation])


@requirement("MESH-CP-006", needs=["cilium"], supplementary=True, skip_if=[skips.agents_are_queried])
def test_served_certificates_are_current(fleet: Fleet, plan: Plan, federation: Federation) -> Verdict:
    """Verify the dates of the certificates that the kvstores serve, which needs no trusted CA (MESH-CP-006)."""
    expected = "every kvstore serves a certificate that is valid now, and is not overdue for renewal"
    served = federation.certificates
    if not served:
        reason = "needs the tier node-access, because no pod reached a kvstore"
        return not_tested(expected, reason, opt_in=True, prerequisites=[Tier.NODE_ACCESS.prerequisite])
    return conclude(
        expected=expected,
        examined=len({certificate.region for certificate in served}),
        what="kvstores that a pod reached",
        measured=format_groups(((certificate.region, certificate.not_after) for certificate in served), "until"),
        violations=_invalid_dates(plan, served),
        gaps=gap_findings(federation.gaps, "certificates"),
        remarks=_renewal_remarks(plan, served),
    )


def _invalid_dates(plan: Plan, certificates: Iterable[DatastoreCertificate]) -> Iterator[Finding]:
    for certificate in {
        (certificate.region, certificate.not_after): certificate for certificate in certificates
    }.values():
        if problem := _date_problem(plan, certificate):
            yield Finding(
                "certificate of the datastore of " + RegionRef(certificate.region),
                "valid now, and not overdue for renewal",
                problem,
                cause="it was not renewed, or a clock is wrong; open connections hide that until a client reconnects",
                effects=None if certificate.out_of_date else (),
                advice=_renewal_advice(plan.cni),
            )


def _renewal_advice(cni: Cni) -> NextCheck | None:
    match cni:
        case Cni.CILIUM_CLUSTERMESH:
            return NextCheck("Check the clocks, and what is to renew the Secret clustermesh-apiserver-server-cert.")
        case Cni.CALICO_BGP | Cni.NATIVE:
            return None
        case _:
            assert_never(cni)


def _date_problem(plan: Plan, certificate: DatastoreCertificate) -> str:
    if certificate.remaining is None or certificate.lifetime is None:
        return ""
    if certificate.remaining < timedelta(0):
        return f"expired at {certificate.not_after}"
    if certificate.remaining > certificate.lifetime:
        return "not valid yet"
    if certificate.remaining < min_leaf_validity(certificate.lifetime, plan.budgets.certificate, renewed=True):
        return f"expires at {certificate.not_after}"
    return ""


def _renewal_remarks(plan: Plan, certificates: Iterable[DatastoreCertificate]) -> list[str]:
    remarks = {
        f"the certificate of {certificate.region} expires at {certificate.not_after}, unless it is renewed before"
        for certificate in certificates
        if certificate.remaining and timedelta(0) < certificate.remaining < plan.budgets.certificate
    }
    return sorted(remarks)


@requirement("MESH-CP-019", skip_if=[_NO_EMBEDDED_ETCD])
def test_etcd_tolerates_member_loss(plan: Plan, inventory: Inventory) -> Verdict:
    """Verify that all k3s servers are etcd voters and that quorum survives the loss of one (MESH-CP-019)."""
    expected = "all k3s servers are voting etcd members, and quorum survives the loss of one"
    nodes = inventory.present_nodes
    listed = {node.region for node in nodes}
    found = Findings(gaps=gap_findings(inventory.gaps) + missing_region_gaps(plan, listed, "its nodes"))
    for region in plan.regions:
        servers = [node for node in nodes if node.region == region.name and _is_server(node)]
        if servers:
            found.add(_check_servers_vote(servers))
            found.violations += _quorum_at_risk(region.name, servers)
        elif region.name in listed:
            found.violations.append(Finding(ClusterRef(region.name), "servers with embedded etcd", "no server nodes"))
    return conclude(
        expected=expected,
        examined=found.examined,
        what="k3s servers",
        measured=format_counts((node.region for node in nodes if _is_server(node) and node.ready), "Ready voters in"),
        violations=found.violations,
        gaps=found.gaps,
    )


def _is_voter(node: Node) -> bool:
    return dict(node.conditions).get(ETCD_VOTER) == "True"


def _check_servers_vote(servers: Sequence[Node]) -> Findings:
    found = Findings(examined=len(servers))
    for node in servers:
        subject = "server " + NodeRef(node.region, node.name)
        if node.label(ETCD_ROLE) is not None and not node.conditions:
            found.gaps.append(Finding(subject, f"condition {ETCD_VOTER}", "no node conditions"))
        elif not _is_voter(node):
            cause = "the server did not join the etcd cluster, or is still a learner"
            found.violations.append(
                Finding(subject, "a voting member of its cluster's etcd", _membership(node), cause=cause)
            )
    return found


def _quorum_at_risk(region: str, servers: Sequence[Node]) -> Iterator[Finding]:
    voters = [node for node in servers if _is_voter(node)]
    ready = sum(node.ready for node in voters)
    quorum = len(voters) // 2 + 1
    if voters and ready <= quorum:
        yield Finding(
            "etcd of " + RegionRef(region),
            "quorum after the loss of one more member",
            f"{pluralize(len(voters), 'voting member')}, {ready} of them Ready, {quorum} needed",
            cause="the loss of one more server stops the cluster's control plane",
        )


def _severity(trial: AccessTrial) -> tuple[bool, bool]:
    """Return a key that sorts access trials from best to worst: as expected, unknown, denied read or allowed write."""
    return trial.allowed is (trial.access is AccessKind.WRITE), trial.allowed is None


def _detail_suffix(trial: AccessTrial) -> str:
    return f" ({trial.detail})" if trial.detail else ""


def _verification_cause(certificate: DatastoreCertificate) -> str | None:
    if not _matches_san(certificate.host, certificate.names):
        return "the configured host name is not among the certificate's SANs"
    if certificate.out_of_date:
        return f"the certificate has expired ({certificate.not_after}), or the clock of its issuer is ahead"
    return "the connecting cluster does not trust the issuing CA"


def _matches_san(host: str, names: Iterable[str]) -> bool:
    """Return whether a SAN matches the host; a wildcard matches exactly one label (RFC 6125)."""
    parent = host.partition(".")[2]
    return any(name.lower() in (host.lower(), f"*.{parent.lower()}") for name in names)


def _is_server(node: Node) -> bool:
    return any(node.label(role) is not None for role in (*SERVER_ROLES, ETCD_ROLE))


def _membership(node: Node) -> str:
    if node.label(ETCD_ROLE) is None:
        return f"no {ETCD_ROLE} label"
    return f"{ETCD_VOTER} is {dict(node.conditions).get(ETCD_VOTER, 'not set')}"
