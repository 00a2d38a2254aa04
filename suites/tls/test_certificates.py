"""Check the certificates and private keys in the database's Secrets and pods."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from meshproof import Finding, Plan, PodRef, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.certificate_renewal import min_leaf_validity
from meshproof.analysis.formation.certificate_names import (
    chains_to,
    dialled_names,
    is_in_start_command,
    matches_hostname,
    planned_sans,
)
from meshproof.analysis.formation.connections import client_regions, closed_port_gap
from meshproof.analysis.formation.corrections import create_node_command
from meshproof.analysis.formation.members import PlannedMember, database_of, planned_members
from meshproof.analysis.go_certificates import rejected_by_go
from meshproof.analysis.parsers.cockroach import PRINCIPAL_MAP, try_parse_start
from meshproof.model.advice import Fix, FixKind, NextCheck
from meshproof.model.facts import (
    COCKROACHDB,
    Certificate,
    DatabasePort,
    MountedFile,
    PresentedChain,
    SecretEntry,
    Tls,
    Workloads,
)
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import DatabasePlan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Findings

CA_ENTRY = "ca.crt"
CONSOLE_ENTRY = "ui.crt"
"""CockroachDB's optional DB Console certificate, which may have any subject."""

TLS_PAIR = ("tls.crt", "tls.key")
"""Entries of a Secret of type kubernetes.io/tls, as the Helm chart, the operators and cert-manager write it."""

GROUP_AND_OTHERS = 0o077
GROUP_READ = 0o040
"""The permission bit that an fsGroup adds to a Secret's files, which root owns. CockroachDB accepts such keys."""

NODE, ROOT = "node", "root"
"""The principals that CockroachDB requires."""

_REISSUE = Correction(SetupStep.CERTIFICATES)
_COMPARE_NAMES = NextCheck(
    "Compare the certificate's names with `database.service`, `database.namespaces` and `regions[].cluster_domain` in "
    "the environment file. No join list has the missing names, so the file may be wrong."
)


@requirement("SEC-TLS-003")
def test_all_regions_trust_planned_ca(plan: Plan, tls: Tls) -> Verdict:
    """Verify that the Secrets of all regions hold exactly the planned CA certificates."""
    if tls.handshakes_only:
        return _check_served_issuers(plan, tls)
    bundles = list(_ca_bundles(plan, tls))
    violations = [
        Finding(location, _describe_bundle(tls.trusted_cas), _describe_bundle(bundle))
        for _, location, bundle in bundles
        if _trust_anchors(bundle) != _trust_anchors(tls.trusted_cas)
    ]
    return conclude(
        expected="all regions trust exactly the planned CA certificates",
        examined=len(bundles),
        what="CA bundles in Secrets and pods",
        measured=format_values(f"{ca.subject} {ca.fingerprint[:16]}" for _, _, bundle in bundles for ca in bundle),
        violations=violations,
        gaps=[
            *gap_findings(tls.gaps, "secrets"),
            *gap_findings(tls.gaps, "files"),
            *missing_region_gaps(plan, {region for region, *_ in bundles}, CA_ENTRY),
        ],
    )


def _ca_bundles(plan: Plan, tls: Tls) -> Iterator[tuple[str, str, Sequence[Certificate]]]:
    """Yield (region, description of where it is, certificates) for each CA bundle in a Secret, then in a pod."""
    for entry in _planned_entries(plan, tls):
        if entry.entry == CA_ENTRY:
            yield entry.region, _describe_entry(entry), entry.certificates
    for file in tls.files:
        if file.ca_bundle:
            yield file.region, PodRef(file.region, file.pod) + f": {file.path}", file.ca_bundle


def _check_served_issuers(plan: Plan, tls: Tls) -> Verdict:
    anchors = {ca.key for ca in tls.trusted_cas}
    handshakes = [handshake for handshake in tls.presented if handshake.port is DatabasePort.SQL]
    chains = {(handshake.region, handshake.pod): handshake.chain for handshake in handshakes if handshake.chain}
    foreign = {pod: chain for pod, chain in chains.items() if not chains_to(chain, anchors)}
    return conclude(
        expected="every database pod presents a certificate from the planned CA",
        examined=len(chains),
        what="certificates on SQL ports",
        measured=f"issued under {_describe_bundle(tls.trusted_cas)}",
        violations=[
            _foreign_issuer(plan, tls, pod, chain, is_trusted_elsewhere=len(foreign) < len(chains))
            for pod, chain in foreign.items()
        ],
        gaps=[
            *gap_findings(tls.gaps, "presented"),
            *_unread_pods(tls),
            *_without_node_certificate(plan, tls),
        ],
        remarks=_left_out(tls),
    )


def _foreign_issuer(
    plan: Plan, tls: Tls, pod: tuple[str, str], chain: Sequence[Certificate], *, is_trusted_elsewhere: bool
) -> Finding:
    """Return the finding for a certificate from another CA, with a fix if other pods use the trusted CA."""
    trusted = _describe_bundle(tls.trusted_cas)
    finding = Finding(PodRef(*pod), trusted, f"certificate issued by another CA ({chain[-1].issuer})")
    if not is_trusted_elsewhere:
        return finding
    text = f"Issue the node certificate of {pod[0]} from the CA {trusted}, as for the other pods"
    return replace(
        finding,
        advice=Fix(FixKind.NODE_CERTIFICATE, f"{text}: {create_node_command(plan, pod[0])}."),
        correction=_REISSUE,
    )


def _left_out(tls: Tls) -> list[str]:
    if not tls.handshakes_only:
        return []
    return ["only served certificates were examined: Secrets and the pods' CA bundles need the tier secrets"]


def _trust_anchors(bundle: Sequence[Certificate]) -> set[str]:
    """Return the fingerprints of a CA bundle's certificates, except intermediates signed by another one in it."""
    keys = {ca.key for ca in bundle}
    return {ca.fingerprint for ca in bundle if ca.subject == ca.issuer or ca.issuer_key not in keys}


def _describe_bundle(bundle: Sequence[Certificate]) -> str:
    return format_list(f"{ca.subject} ({ca.fingerprint[:16]})" for ca in bundle) or "no certificate"


@requirement("SEC-TLS-004")
def test_node_certificates_have_planned_sans(plan: Plan, tls: Tls, workloads: Workloads) -> Verdict:
    """Verify that node certificates are valid for the names that peers and clients dial."""
    dialled, found = _dialled_names_by_pod(plan, tls, workloads), Findings()
    for location, region, certificate in _node_certificates(plan, tls):
        found.examined += 1
        holders = _holders(tls, certificate, [member for member in dialled if member.region == region])
        names = {name for holder in holders for name in dialled[holder]}
        found.add(_check_sans(plan, workloads, location, region, certificate, names))
    gaps = [*gap_findings(tls.gaps, "secrets", "presented"), *_without_node_certificate(plan, tls)]
    if database_of(plan).engine == COCKROACHDB:  # the stand-in has no join list
        gaps += gap_findings(workloads.gaps, "stateful_sets", "pods", "services")
    verified = _check_pod_name_verification(plan, tls)
    return conclude(
        expected="every node certificate is valid for the names that peers and clients dial",
        examined=found.examined,
        what="node certificates",
        measured=format_values(
            name for _, _, certificate in _node_certificates(plan, tls) for name in certificate.names
        ),
        violations=[*found.violations, *verified.violations, *rejected_by_go(tls)],
        remarks=[*_left_out(tls), *found.remarks],
        gaps=gaps + verified.gaps,
    )


def _dialled_names_by_pod(plan: Plan, tls: Tls, workloads: Workloads) -> dict[PlannedMember, set[str]]:
    """Return the host names under which each database pod is dialled, for the planned pods and those that exist."""
    pods = {(pod.region, pod.name) for pod in workloads.pods} | {
        (handshake.region, handshake.pod) for handshake in tls.presented
    }
    existing = (PlannedMember(region, pod, database_of(plan).pod_fqdn(region, pod)) for region, pod in pods)
    return dialled_names(plan, workloads, (*planned_members(plan, pods), *existing))


def _check_pod_name_verification(plan: Plan, tls: Tls) -> Findings:
    """Check that a client which dials a pod by its own name can verify the certificate."""
    gaps = []
    rejected: dict[str, Finding] = {}
    for handshake in tls.presented:
        if handshake.port is DatabasePort.CONSOLE:  # it has the same certificate, or one that SEC-TLS-002 covers
            continue
        if handshake.name != database_of(plan).pod_fqdn(handshake.region, handshake.pod):
            continue
        subject = PodRef(handshake.region, handshake.pod) + f", {handshake.port.value} port"
        if not handshake.chain:
            gaps.append(Finding(subject, f"a certificate to be presented to {handshake.source}", handshake.detail))
        elif handshake.verified is False and not _has_other_defect(handshake.chain, tls):
            names = format_list(handshake.chain[0].names) or "none"
            observed = f"from {handshake.source}: {handshake.detail}; DNS SANs: {names}"
            rejected.setdefault(subject, Finding(subject, f"successful verification as {handshake.name}", observed))
    return Findings(violations=list(rejected.values()), gaps=gaps)


def _holders(tls: Tls, certificate: Certificate, members: list[PlannedMember]) -> list[PlannedMember]:
    """Return the database pods among `members` whose names a certificate must cover.

    Return only the pods that serve the certificate if other `members` serve a different one; otherwise return all.
    """
    served = {
        (handshake.region, handshake.pod): handshake.chain[0].fingerprint
        for handshake in tls.presented
        if handshake.port is DatabasePort.SQL and handshake.chain
    }
    observed = [member for member in members if (member.region, member.pod) in served]
    own = [member for member in observed if served[member.region, member.pod] == certificate.fingerprint]
    return own if own and own != observed else members


def _check_sans(
    plan: Plan, workloads: Workloads, location: str, region: str, certificate: Certificate, dialled: set[str]
) -> Findings:
    """Check that a certificate covers the `dialled` names and the public Service. Other missing SANs are remarks."""
    database = database_of(plan)
    public, namespace = database.public_service_in(region), database.namespace(region)
    missing = sorted(name for name in dialled if not matches_hostname(certificate, name))
    for_clients = (f"{public}.{database.zone(region)}", f"{public}.{namespace}.svc", f"{public}.{namespace}", public)
    has_client_name = any(matches_hostname(certificate, name) for name in for_clients)
    if public != database.service_in(region) and not has_client_name:
        missing.append(for_clients[0])
    if missing:
        observed = f"{format_list(missing, limit=8)} missing"
        finding = Finding(location, "a SAN for each name that peers and clients dial", observed)
        if not (in_use := [name for name in missing if is_in_start_command(name, workloads)]):
            return Findings(violations=[replace(finding, advice=_COMPARE_NAMES, correction=_REISSUE)])
        planned = replace(certificate, names=planned_sans(plan, region))
        if not any(matches_hostname(planned, name) for name in in_use):
            advice = NextCheck(
                f"Check whether `cockroach start` is meant to have {format_list(in_use)}, which does not follow from "
                "the environment file. If so, the certificate needs that name."
            )
            return Findings(violations=[replace(finding, advice=advice)])
        command = create_node_command(plan, region, (*missing, *certificate.names))  # its names may be in use
        text = f"Reissue the node certificate of {region}: {command}."
        return Findings(violations=[replace(finding, advice=Fix(FixKind.NODE_CERTIFICATE, text), correction=_REISSUE)])
    return Findings(remarks=list(_usual_san_remarks(plan, location, region, certificate)))


def _usual_san_remarks(plan: Plan, location: str, region: str, certificate: Certificate) -> Iterator[str]:
    usual = [name for name in planned_sans(plan, region) if not matches_hostname(certificate, name)]
    # With cert-manager, the Helm chart requests the address as a DNS name.
    has_loopback_address = any(address.is_loopback for address in certificate.addresses)
    if "127.0.0.1" not in certificate.names and not has_loopback_address:
        usual.append("127.0.0.1")
    if usual:
        harm = "an added pod" if database_of(plan).pod_fqdn(region, "*") in usual else "a client that uses such a name"
        yield f"{location}: {format_list(usual, limit=8)} missing, so {harm} would fail verification"


def _has_other_defect(chain: tuple[Certificate, ...], tls: Tls) -> bool:
    """Return whether issuer, validity or key usage explains a failed verification; other requirements cover these."""
    valid = all(certificate.not_before <= tls.at <= certificate.not_after for certificate in (*chain, *tls.trusted_cas))
    wrong_usage = not chain[0].server and not tls.handshakes_only  # SEC-TLS-007 needs the Secrets
    return not chains_to(chain, {ca.key for ca in tls.trusted_cas}) or not valid or wrong_usage


@requirement("SEC-TLS-006")
def test_node_certificates_are_regional(plan: Plan, tls: Tls) -> Verdict:
    """Verify that no region's node certificate can impersonate another region."""
    database = database_of(plan)
    certificates = list(_node_certificates(plan, tls))
    impersonations = [
        handshake
        for handshake in tls.presented
        if not handshake.name.endswith(f".{database.pod_domain(handshake.region)}")
    ]
    return conclude(
        expected="every region has its own node key, and no SAN matches another region's names",
        examined=len(certificates) + len(impersonations),
        what="node certificates and impersonation attempts",
        measured=format_groups(
            ((region, certificate.key[:16]) for _, region, certificate in certificates), "public key digest"
        ),
        remarks=_left_out(tls),
        violations=[
            *_sans_of_other_regions(plan, tls, certificates),
            *_shared_node_keys(certificates),
            *_successful_impersonations(impersonations),
        ],
        gaps=[
            *gap_findings(tls.gaps, "secrets"),
            *_without_node_certificate(plan, tls),
            *gap_findings(tls.gaps, "presented"),
            *_unanswered_impersonations(impersonations),
        ],
    )


def _sans_of_other_regions(
    plan: Plan, tls: Tls, certificates: Iterable[tuple[str, str, Certificate]]
) -> Iterator[Finding]:
    for location, region, certificate in certificates:
        for other in plan.others(region):
            hosts = _exclusive_names(plan, tls, other.name, region)
            if name := next((host for host in hosts if matches_hostname(certificate, host)), ""):
                yield Finding(location, f"SANs of {region} only", f"also valid for {name}")


def _shared_node_keys(certificates: Iterable[tuple[str, str, Certificate]]) -> Iterator[Finding]:
    regions_by_key: defaultdict[str, set[str]] = defaultdict(set)
    for _, region, certificate in certificates:
        regions_by_key[certificate.key].add(region)
    for regions in regions_by_key.values():
        if len(regions) > 1:
            subject = "node certificates of " + format_list(map(RegionRef, sorted(regions)))
            yield Finding(subject, "one key per region", "shared key")


def _successful_impersonations(handshakes: Iterable[PresentedChain]) -> Iterator[Finding]:
    for handshake in handshakes:
        if handshake.verified:
            yield Finding(
                PodRef(handshake.region, handshake.pod),
                "a hostname mismatch for another region's name",
                f"verified as {handshake.name} from {handshake.source}",
            )


def _unanswered_impersonations(handshakes: Iterable[PresentedChain]) -> Iterator[Finding]:
    for handshake in handshakes:
        if not handshake.chain:
            subject = PodRef(handshake.region, handshake.pod) + f", from {handshake.source}"
            yield Finding(subject, "a presented certificate", handshake.detail)


@requirement("SEC-TLS-007")
def test_common_names_and_key_usages(plan: Plan, tls: Tls, workloads: Workloads) -> Verdict:
    """Verify the principals and extended key usages of node and client certificates."""
    database = database_of(plan)
    found = Findings(gaps=[*gap_findings(tls.gaps, "secrets"), *_without_node_certificate(plan, tls)])
    split = {(entry.region, entry.secret) for entry in tls.secrets if entry.entry == f"client.{NODE}.crt"}
    for entry in filter(_holds_node_or_client_certificate, _planned_entries(plan, tls)):
        found.examined += 1
        is_node = _is_node_certificate(database, tls, entry)
        only_serves = is_node and (entry.region, entry.secret) in split
        mapping = _principal_map(workloads, entry.region)
        if not only_serves:
            found.add(_check_principal(entry, _expected_principal(database, tls, entry), mapping))
        found.violations += _missing_key_usages(entry, is_server=is_node, is_client=not only_serves)
    return conclude(
        expected=f"node certificates have CN={NODE}, serverAuth and clientAuth; the client has CN={ROOT}, clientAuth",
        examined=found.examined,
        what="node and client certificates",
        measured=format_counts(
            f"CN={entry.certificates[0].subject}" for entry in _planned_entries(plan, tls) if entry.certificates
        ),
        violations=found.violations,
        gaps=found.gaps,
    )


def _holds_node_or_client_certificate(entry: SecretEntry) -> bool:
    if entry.entry in (CA_ENTRY, CONSOLE_ENTRY) or entry.entry.startswith("ca-"):
        return False
    return bool(entry.certificates)


def _expected_principal(database: DatabasePlan, tls: Tls, entry: SecretEntry) -> str:
    _, client_secret = secret_names(database, tls.secrets, entry.region)
    if entry.secret == client_secret:
        return ROOT
    if _is_node_certificate(database, tls, entry):
        return NODE
    return entry.entry.removeprefix("client.").removesuffix(".crt")


def _check_principal(entry: SecretEntry, expected: str, mapping: Mapping[str, str] | None) -> Findings:
    certificate = entry.certificates[0]
    if expected in principals(certificate, mapping):
        return Findings()
    finding = Finding(_describe_entry(entry), f"the common name {expected}", certificate.subject)
    if mapping is None:
        return Findings(gaps=[replace(finding, observed=f"{finding.observed}, and {PRINCIPAL_MAP} is unknown")])
    return Findings(violations=[finding])


def _missing_key_usages(entry: SecretEntry, *, is_server: bool, is_client: bool) -> Iterator[Finding]:
    certificate = entry.certificates[0]
    missing = []
    if is_server and not certificate.server:
        missing.append("serverAuth")
    if is_client and not certificate.client:
        missing.append("clientAuth")
    if missing:
        usages = format_list(missing)
        yield Finding(_describe_entry(entry), f"extended key usage {usages}", f"{usages} missing")


def _principal_map(workloads: Workloads, region: str) -> dict[str, str] | None:
    """Return a region's `--cert-principal-map` as a dict; None if its pods were not read or it uses variables."""
    starts = (try_parse_start(pod.command) for pod in workloads.pods if pod.region == region)
    pairs = ",".join(value for start in starts if start for value in start.values(PRINCIPAL_MAP))
    if "$" in pairs or any(gap.region == region for gap in workloads.gaps_in("pods")):
        return None
    return dict(pair.rpartition(":")[::2] for pair in pairs.split(",") if pair)


@requirement("SEC-TLS-008")
def test_privileged_keys_are_not_exposed(plan: Plan, tls: Tls) -> Verdict:
    """Verify that no CA key is in the database's namespaces, and no CA or root key in its pods."""
    ca_names = _ca_names_by_key(tls)
    keys = [entry for entry in tls.secrets if entry.private_key]
    mounted = [file for file in tls.files if file.private_key]
    found = Findings(
        gaps=[
            *gap_findings(tls.gaps, "secrets", "other_secrets", "files"),
            *missing_region_gaps(
                plan, {entry.region for entry in keys}, "a private key in its Secrets, as the control,"
            ),
            *missing_region_gaps(plan, {file.region for file in mounted}, "mounted keys"),
        ]
    )
    for entry in keys:
        if entry.private_key in ca_names:
            observed = f"the key of {ca_names[entry.private_key]}"
            found.violations.append(Finding(_describe_entry(entry), "no CA private key", observed))
    found.add(_check_mounted_keys(plan, tls, mounted))
    return conclude(
        expected="no CA key is in a Secret of the database's namespaces, and its pods mount no CA or root client key",
        examined=len(keys) + len(mounted),
        what="private keys in Secrets and pods",
        measured=format_values((*ca_names.values(), ROOT), "none belongs to"),
        violations=found.violations,
        gaps=found.gaps,
    )


def _ca_names_by_key(tls: Tls) -> dict[str, str]:
    certificates = [*tls.trusted_cas, *(cert for entry in tls.secrets for cert in entry.certificates)]
    return {cert.key: cert.subject for cert in certificates if cert.is_ca}


def _root_client_keys(plan: Plan, tls: Tls) -> Iterator[str]:
    for entry in tls.secrets:
        for certificate in entry.certificates:
            if certificate.is_ca:
                continue
            if certificate.subject == ROOT or entry.secret == database_of(plan).client_secret:
                yield certificate.key


def _check_mounted_keys(plan: Plan, tls: Tls, mounted: Iterable[MountedFile]) -> Findings:
    root_keys = set(_root_client_keys(plan, tls))
    identified = {certificate.key for _, certificate in _all_certificates(tls)}
    found = Findings()
    for file in mounted:
        subject = PodRef(file.region, file.pod) + f": {file.path}"
        if file.is_ca_key:
            found.violations.append(Finding(subject, "no CA private key", "a CA private key"))
        elif file.key in root_keys or file.path.endswith(f"/client.{ROOT}.key"):
            cause = "the operator mounts it, or the node Secret was created from the entire certificate directory"
            found.violations.append(Finding(subject, "no root client key", "the root client key", cause=cause))
        elif not root_keys and file.key not in identified:
            found.gaps.append(Finding(subject, "a key of a known certificate", "unidentified key"))
    return found


@requirement("SEC-TLS-009")
def test_node_and_client_secrets_exist(plan: Plan, tls: Tls) -> Verdict:
    """Verify that every region has complete node and root client Secrets."""
    database = database_of(plan)
    unobserved = {gap.region for gap in tls.gaps_in("secrets")}
    regions = [region.name for region in plan.regions if region.name not in unobserved]
    found = Findings(gaps=gap_findings(tls.gaps, "secrets"))
    for region in regions:
        found.add(_check_secrets(database, tls, region))
    return conclude(
        expected="each region has a CA certificate, and Secrets with the node's and the root client's key pairs",
        examined=2 * len(regions),
        what="Secrets",
        measured=format_groups((entry.secret, entry.entry) for entry in _planned_entries(plan, tls)),
        violations=found.violations,
        gaps=found.gaps,
    )


def _check_secrets(database: DatabasePlan, tls: Tls, region: str) -> Findings:
    """Check a region's node Secret and root client Secret."""
    mounts_ca = _mounts_ca(tls, region)
    unread = gap_findings(gap for gap in tls.gaps_in("files") if gap.region == region)
    found = Findings()
    for secret, stem in zip(secret_names(database, tls.secrets, region), (NODE, f"client.{ROOT}"), strict=True):
        entries = {entry.entry: entry for entry in tls.secrets if (entry.region, entry.secret) == (region, secret)}
        location = f"Secret {database.namespace(region)}/{secret} of " + RegionRef(region)
        if entries:
            found.violations += _secret_defects(location, entries, stem, needs_ca=not (mounts_ca or unread))
        else:
            needed = _is_secret_needed(database, tls, region, stem)
            found.violations.append(Finding(location, "to exist", "not found", advisory=not needed))
        if not mounts_ca and CA_ENTRY not in entries:
            found.gaps += unread
    return found


def _mounts_ca(tls: Tls, region: str) -> bool:
    """Return whether a region's pods mount a CA bundle. The operator takes it from a ConfigMap, not the Secret."""
    return any(file.ca_bundle for file in tls.files if file.region == region)


def _is_secret_needed(database: DatabasePlan, tls: Tls, region: str, stem: str) -> bool:
    """Return whether a region must have the node Secret (if `stem` is `NODE`) or else the root client Secret.

    The node Secret is always needed. The client Secret is needed only if its planned name is not the default, or if
    pods mount a root client key that no Secret holds.
    """
    declared = database.client_secret != DatabasePlan.client_secret
    return stem == NODE or declared or _mounts_deleted_root_key(tls, region)


def _mounts_deleted_root_key(tls: Tls, region: str) -> bool:
    """Return whether a region's pods mount a root client key that no Secret holds, so new pods could not mount it."""
    stored = {entry.private_key for entry in tls.secrets if entry.region == region}
    files = [file for file in tls.files if file.region == region]
    keys = [file.key for file in files if file.path.endswith(f"/client.{ROOT}.key")]
    return not stored.issuperset(keys)


def _secret_defects(
    location: str, entries: Mapping[str, SecretEntry], stem: str, *, needs_ca: bool
) -> Iterator[Finding]:
    """Report a Secret that lacks a certificate, its key or a needed ca.crt, or whose key does not match.

    The certificate and the key are named `STEM.crt` and `STEM.key`, or as in a Secret of type TLS.
    """
    of_type_tls = f"{stem}.crt" not in entries and entries.keys() & TLS_PAIR
    certificate, key = TLS_PAIR if of_type_tls else (f"{stem}.crt", f"{stem}.key")
    names = [CA_ENTRY, certificate, key]
    required = names if needs_ca else [certificate, key]
    missing = [name for name in required if name not in entries]
    if missing:
        yield Finding(location, f"entries {format_list(names)}", f"{format_list(missing)} missing")
    elif not _is_key_pair(entries[certificate], entries[key]):
        yield Finding(location, "a matching key pair", f"{key} does not match {certificate}")


@requirement("SEC-TLS-010")
def test_key_file_modes(plan: Plan, tls: Tls) -> Verdict:
    """Verify that only their owner can access mounted private keys."""
    keys = [file for file in tls.files if file.private_key]
    return conclude(
        expected="mounted keys grant no permission to group or others, except group read if root owns them",
        examined=len(keys),
        what="mounted keys",
        measured=format_counts(f"mode {file.mode:04o}" for file in keys),
        violations=[
            Finding(
                PodRef(file.region, file.pod) + f": {file.path}",
                "mode 0400 or 0600",
                f"{file.mode:04o}, owner {file.owner}",
            )
            for file in keys
            if file.mode & GROUP_AND_OTHERS & ~(GROUP_READ if file.owner == 0 else 0)
        ],
        gaps=[
            *gap_findings(tls.gaps, "files"),
            *missing_region_gaps(plan, {file.region for file in keys}, "mounted keys"),
        ],
    )


@requirement("SEC-TLS-012")
def test_certificate_validity(plan: Plan, tls: Tls) -> Verdict:
    """Verify that every certificate is valid and not about to expire."""
    budget = plan.budgets.certificate
    certificates, replaced = list(_all_certificates(tls)), tls.replaced_cas
    in_use = [(location, certificate) for location, certificate in certificates if certificate not in replaced]
    return conclude(
        expected=f"every certificate is valid now and for {budget.days} days, or is not overdue for renewal",
        examined=len({certificate.fingerprint for _, certificate in certificates}),
        measured=f"earliest expiry {tls.first_expiry or tls.at:%Y-%m-%d}",
        what="certificates",
        violations=[*_invalid_certificates(tls, in_use, budget), *_ending_client_access(tls, budget)],
        gaps=[
            *gap_findings(tls.gaps, "secrets", "other_secrets", "presented", "files"),
            *_unread_regions(plan, tls, _regions_with_certificates(tls), "its certificates"),
            *(_unread_pods(tls) if tls.handshakes_only else []),
        ],
        remarks=[*_renewal_remarks(tls, budget), *_left_out(tls)],
    )


def _invalid_certificates(
    tls: Tls, certificates: Iterable[tuple[str, Certificate]], budget: timedelta
) -> list[Finding]:
    """Return one finding, at its first location, per certificate that is not valid now or expires too soon."""
    renewed = {leaf.fingerprint for entry in tls.secrets if entry.renewed for leaf in entry.certificates[:1]}
    violations: dict[str, Finding] = {}
    for location, certificate in certificates:
        may_be_renewed = certificate.fingerprint in renewed or tls.handshakes_only
        min_validity = _min_validity(certificate, budget, renewed=may_be_renewed)
        if observed := _date_problem(certificate, tls.at, min_validity):
            expected = f"valid until {tls.at + min_validity:%Y-%m-%d}"
            finding = Finding(location + f" ({certificate.subject})", expected, observed)
            violations.setdefault(certificate.fingerprint, finding)
    return list(violations.values())


def _ending_client_access(tls: Tls, budget: timedelta) -> Iterator[Finding]:
    """Yield advisories if the run's client certificate is invalid or expires soon, or a replaced CA expires soon.

    They are only advisories because such an expiry locks out some clients, not all.
    """
    expected = f"valid until {tls.at + budget:%Y-%m-%d}"
    for own in tls.client_chain:
        if observed := _date_problem(own, tls.at, _min_validity(own, budget, renewed=False)):
            advice = NextCheck("Check what is to renew that file. Without it, runs cannot query the database.")
            subject = f"the client certificate of `database.access` ({own.subject})"
            yield Finding(subject, expected, observed, advice=advice, advisory=True, effects=())
    for ca in sorted(tls.replaced_cas, key=lambda ca: ca.not_after):
        if tls.at <= ca.not_after < tls.at + budget:
            advice = NextCheck("Check that every pod and client trusts the new CA, and needs only that one.")
            observed = _date_problem(ca, tls.at, budget)
            yield Finding(f"the old CA ({ca.subject})", expected, observed, advice=advice, advisory=True, effects=())


def _date_problem(certificate: Certificate, now: datetime, min_validity: timedelta) -> str:
    if certificate.not_before > now:
        return f"not valid before {certificate.not_before:%Y-%m-%d %H:%M} UTC"
    if certificate.not_after < now:
        return f"expired at {certificate.not_after:%Y-%m-%d %H:%M} UTC"
    if certificate.not_after < now + min_validity:
        return f"expires at {certificate.not_after:%Y-%m-%d %H:%M} UTC"
    return ""


def _regions_with_certificates(tls: Tls) -> set[str]:
    if tls.handshakes_only:
        return {handshake.region for handshake in tls.presented if handshake.chain}
    return {entry.region for entry in tls.secrets if entry.certificates}


def _renewal_remarks(tls: Tls, budget: timedelta) -> Iterator[str]:
    """Yield a remark if a certificate expires within the budget, and no Secret shows whether it is renewed."""
    if tls.handshakes_only and tls.first_expiry and tls.at < tls.first_expiry < tls.at + budget:
        yield f"a certificate expires on {tls.first_expiry:%Y-%m-%d}, unless it is renewed before"


def _unread_pods(tls: Tls) -> list[Finding]:
    """Return a gap for each pod whose SQL port did not present its certificate."""
    failed = (handshake for handshake in tls.presented if handshake.port is DatabasePort.SQL and not handshake.chain)
    details = {PodRef(handshake.region, handshake.pod): handshake.detail for handshake in failed}
    return [Finding(pod, "a certificate to be presented", detail) for pod, detail in details.items()]


def _min_validity(certificate: Certificate, budget: timedelta, *, renewed: bool) -> timedelta:
    if certificate.is_ca:
        return budget
    return min_leaf_validity(certificate.not_after - certificate.not_before, budget, renewed=renewed)


def _exclusive_names(plan: Plan, tls: Tls, region: str, other: str) -> list[str]:
    """Return the names of a region's pods and public Service, except those that the `other` region has too."""
    database, listed = database_of(plan), sorted({(handshake.region, handshake.pod) for handshake in tls.presented})
    pods = [member.pod for member in planned_members(plan, listed) if member.region == region]

    def names(at: str) -> Iterator[str]:
        yield from (name for pod in pods for name in database.pod_aliases(at, pod, at))
        zones = (database.zone(at), f"{database.namespace(at)}.svc", database.namespace(at))
        yield from (f"{database.public_service_in(at)}.{zone}" for zone in zones)

    shared = set(names(other))
    return [name for name in names(region) if name not in shared]


def _node_certificates(plan: Plan, tls: Tls) -> Iterator[tuple[str, str, Certificate]]:
    """Yield (location, region, certificate) from the Secrets, then any different certificate served on an SQL port."""
    database = database_of(plan)
    known = set()
    for entry in tls.secrets:
        if _is_node_certificate(database, tls, entry) and entry.certificates:
            known.add((entry.region, entry.certificates[0].fingerprint))
            yield _describe_entry(entry), entry.region, entry.certificates[0]
    for handshake in tls.presented:
        if handshake.port is DatabasePort.SQL and handshake.chain:
            served = (handshake.region, handshake.chain[0].fingerprint)
            if served not in known:
                known.add(served)
                yield (
                    "certificate served by " + PodRef(handshake.region, handshake.pod),
                    handshake.region,
                    handshake.chain[0],
                )


def _is_node_certificate(database: DatabasePlan, tls: Tls, entry: SecretEntry) -> bool:
    node_secret, _ = secret_names(database, tls.secrets, entry.region)
    return entry.secret == node_secret and entry.entry in (f"{NODE}.crt", TLS_PAIR[0])


def _without_node_certificate(plan: Plan, tls: Tls) -> list[Finding]:
    return _unread_regions(
        plan, tls, {region for _, region, _ in _node_certificates(plan, tls)}, "its node certificate"
    )


def _unread_regions(plan: Plan, tls: Tls, read: set[str], what: str) -> list[Finding]:
    """Return a gap for each region whose certificates were not read.

    Without access to Secrets, they can be read only from the SQL port, so a closed port is given as the reason.
    """
    port = database_of(plan).sql_port
    closed = [
        region.name for region in plan.regions if tls.handshakes_only and not client_regions(plan, region.name, port)
    ]
    untried = [closed_port_gap(RegionRef(region), port) for region in closed]
    return [*missing_region_gaps(plan, read.union(closed), what), *untried]


def _all_certificates(tls: Tls) -> Iterator[tuple[str, Certificate]]:
    for entry in tls.secrets:
        yield from ((_describe_entry(entry), certificate) for certificate in entry.certificates)
    for handshake in tls.presented:
        yield from (
            ("certificate served by " + PodRef(handshake.region, handshake.pod), certificate)
            for certificate in handshake.chain
        )
    yield from ((PodRef(file.region, file.pod) + f": {file.path}", ca) for file in tls.files for ca in file.ca_bundle)
    yield from (("the planned CA", certificate) for certificate in tls.trusted_cas)


def _planned_entries(plan: Plan, tls: Tls) -> Iterator[SecretEntry]:
    database = database_of(plan)
    return (entry for entry in tls.secrets if entry.secret in secret_names(database, tls.secrets, entry.region))


def _is_key_pair(certificate: SecretEntry, key: SecretEntry) -> bool:
    return key.private_key in {leaf.key for leaf in certificate.certificates[:1]}


def _describe_entry(entry: SecretEntry) -> str:
    return f"Secret {entry.namespace}/{entry.secret} of " + RegionRef(entry.region) + f", {entry.entry}"


def principals(certificate: Certificate, mapping: Mapping[str, str] | None = None) -> set[str]:
    """Return the users that CockroachDB derives from the common name and the DNS SANs, after --cert-principal-map."""
    return {(mapping or {}).get(name, name) for name in (certificate.subject, *certificate.names)}


def secret_names(database: DatabasePlan, secrets: Iterable[SecretEntry], region: str) -> tuple[str, str]:
    """Return the names of a region's node Secret and root client Secret.

    A name that is declared, or a default name that exists, is used. Otherwise the node Secret is the one that database
    pods mount with the principal node, and the client Secret is one with CN=root, preferably mounted or of the same
    issuer.
    """
    entries = [entry for entry in secrets if entry.region == region]
    existing = {entry.secret for entry in entries}
    leaves = _leaf_certificates(entries)
    node, client = database.node_secret, database.client_secret
    if node == DatabasePlan.node_secret and node not in existing:
        node = _mounted_node_secret(leaves, default=node)
    if client == DatabasePlan.client_secret and client not in existing:
        client = _root_client_secret(leaves, node, default=client)
    return node, client


def _leaf_certificates(entries: Iterable[SecretEntry]) -> list[tuple[SecretEntry, Certificate]]:
    return [(entry, leaf) for entry in entries for leaf in entry.certificates[:1] if not leaf.is_ca]


def _mounted_node_secret(leaves: Sequence[tuple[SecretEntry, Certificate]], *, default: str) -> str:
    return next((entry.secret for entry, leaf in leaves if entry.mounted and NODE in principals(leaf)), default)


def _root_client_secret(leaves: Sequence[tuple[SecretEntry, Certificate]], node_secret: str, *, default: str) -> str:
    issuers = {leaf.issuer for entry, leaf in leaves if entry.secret == node_secret}
    preferred = sorted(leaves, key=lambda leaf: (not leaf[0].mounted, leaf[1].issuer not in issuers))
    names = (entry.secret for entry, leaf in preferred if leaf.subject == ROOT and entry.secret != node_secret)
    return next(names, default)
