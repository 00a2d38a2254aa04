"""Collect the fact family "tls": the database's Secrets, mounted keys, TLS handshakes and logins."""

from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from meshproof.analysis.formation.members import database_of
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors
from meshproof.model.facts import Certificate, Gap, MountedFile, SecretEntry, Tls
from meshproof.model.fleet import Capability
from meshproof.probes.observers.database_pods import MemberPod, list_members
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.tls.authentication import observe_authentication
from meshproof.probes.observers.tls.certificates import describe_certificates, load_certificates
from meshproof.probes.observers.tls.secrets import observe_files, observe_secrets, read_ca_bundle
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacRule, RbacScope, database_exec_rules
from meshproof.probes.runtime.probe_pods import ProbeSet


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    if scope.has(Capability.DATABASE_PODS, Capability.DATABASE_WORKLOAD, Capability.SECRETS):
        purpose = "to read the database's certificates, and to search its namespace for the CA key"
        yield RbacRule("list", "", "secrets", scope.database_namespace, purpose)  # this exposes their contents
        yield from database_exec_rules(scope)


@observer("tls", needs_database=True, needs=["probe-pods", "database-ca"], rbac=_rules)
def observe_tls(clusters: Clusters, probe_set: ProbeSet) -> Tls:
    """Probe the database's ports and, if the tier allows, read its Secrets and mounted files. Errors become gaps."""
    plan, access = database_of(clusters.fleet.plan), clusters.fleet.database
    at = datetime.now(UTC)
    try:
        trusted = load_certificates(
            Path(access.ca_file).read_text(encoding="ascii") if access else read_ca_bundle(clusters)
        )
        if not trusted:
            raise ValueError("no PEM certificate")
    except (OSError, ValueError, ProbeError) as exc:
        source = access.ca_file if access else "ca.crt"
        return Tls(at, gaps=(Gap("", "the database's CA", f"{source}: {exc}"),))
    members: list[MemberPod] = []
    gaps: list[Gap] = []
    for region, pods in clusters.observe_regions(
        lambda cluster: list_members(cluster, plan), gaps, "database pods", ("files", "presented", "logins")
    ).items():
        members += pods
        if not pods:
            error = f"Service {plan.service_in(region)} has no pods"
            gaps.append(Gap(region, "database pods", error, ("files", "presented", "logins")))
    cas = tuple(describe_certificates(trusted))
    console_cas = _read_console_cas(access.console_ca_file, gaps) if access and access.console_ca_file else []
    facts = Tls(at, cas, gaps=tuple(gaps), console_cas=tuple(describe_certificates(console_cas)))
    if access and access.certificate:
        with ignore_errors("reading the client certificate", OSError, ValueError):  # the logins report that
            chain = x509.load_pem_x509_certificates(Path(access.certificate).read_bytes())
            facts = replace(facts, client_chain=tuple(describe_certificates(chain, trusted)))
    if Capability.SECRETS not in clusters.fleet.effective_capabilities:
        facts = replace(facts, handshakes_only=True)
        return observe_authentication(clusters, probe_set, facts, members, trusted, console_cas)
    with ThreadPoolExecutor(max_workers=2, thread_name_prefix="tls") as pool:
        secrets_future = pool.submit(observe_secrets, clusters, plan, trusted)
        files_future = pool.submit(observe_files, clusters, members)
        facts = observe_authentication(clusters, probe_set, facts, members, trusted, console_cas)
        (secrets, secret_gaps), (files, file_gaps) = secrets_future.result(), files_future.result()
    return replace(
        facts, secrets=secrets, files=mark_ca_keys(files, cas, secrets), gaps=(*facts.gaps, *secret_gaps, *file_gaps)
    )


def _read_console_cas(file: str, gaps: list[Gap]) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(Path(file).read_bytes())
    except (OSError, ValueError) as error:
        gaps.append(Gap("", "database.access.console_ca_file", f"{file}: {error}", ("console_cas",)))
        return []


def mark_ca_keys(
    files: Iterable[MountedFile], cas: Iterable[Certificate], secrets: Iterable[SecretEntry]
) -> tuple[MountedFile, ...]:
    """Return the files with `is_ca_key` set for the private key of any planned or observed CA."""
    certificates = (*cas, *(certificate for entry in secrets for certificate in entry.certificates))
    keys = {certificate.key for certificate in certificates if certificate.is_ca}
    return tuple(replace(file, is_ca_key=file.key in keys) for file in files)
