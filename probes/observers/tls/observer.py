"""The family "tls": certificates in Secrets, in database pods and on the wire, and who is let in."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from analysis.facts import Certificate, Gap, MountedFile, SecretEntry, Tls
from analysis.formation.members import database_of
from kube.errors import ProbeError
from probes.observers.formation.members import Member, list_members
from probes.observers.tls.authentication import observe_entrances
from probes.observers.tls.certificates import describe
from probes.observers.tls.handshakes import load_certificates
from probes.observers.tls.secrets import observe_files, observe_secrets
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet


def observe_tls(mesh: Mesh, probe_set: ProbeSet) -> Tls:
    """Read Secrets and mounted files, and try every entrance, all at once."""
    plan, access = database_of(mesh.fleet.plan), mesh.fleet.database
    at = datetime.now(UTC)
    try:
        believed = load_certificates(Path(access.authority).read_text(encoding="ascii") if access else _ca_bundle(mesh))
    except (OSError, ValueError, ProbeError) as problem:
        source = access.authority if access else f"Secret {plan.node_secret}"
        return Tls(at, gaps=(Gap("", "the database's authority", f"{source}: {problem}"),))
    members: list[Member] = []
    gaps: list[Gap] = []
    for region, listed in mesh.each_region(lambda cluster: list_members(cluster, plan)):
        if isinstance(listed, ProbeError):
            gaps.append(Gap(region, "database pods", str(listed), ("files", "presented", "logins")))
            continue
        members += listed
        if not listed:
            error = f"no pod of StatefulSet {plan.service} is there"
            gaps.append(Gap(region, "database pods", error, ("files", "presented", "logins")))
    with ThreadPoolExecutor(max_workers=2, thread_name_prefix="tls") as pool:
        kept = pool.submit(observe_secrets, mesh, plan, believed)
        mounted = pool.submit(observe_files, mesh, members)
        presented, logins, entrance_gaps = observe_entrances(mesh, probe_set, members, believed)
        (secrets, secret_gaps), (files, file_gaps) = kept.result(), mounted.result()
    authorities = tuple(describe(believed))
    return Tls(
        at,
        authorities,
        secrets,
        mark_authority_keys(files, authorities, secrets),
        presented,
        logins,
        (*gaps, *secret_gaps, *file_gaps, *entrance_gaps),
    )


def _ca_bundle(mesh: Mesh) -> str:
    """The CA that the first region trusts, in PEM. Without `database.access` all regions are compared with it."""
    plan, region = database_of(mesh.fleet.plan), mesh.regions[0]
    for secret in mesh.cluster(region).items(f"/api/v1/namespaces/{plan.namespace(region)}/secrets"):
        if secret["metadata"]["name"] == plan.node_secret and (bundle := (secret.get("data") or {}).get("ca.crt")):
            return b64decode(bundle).decode("ascii")
    raise ValueError(f"no ca.crt in {region}; check database.node_secret in the environment file")


def mark_authority_keys(
    files: Iterable[MountedFile], authorities: Iterable[Certificate], secrets: Iterable[SecretEntry]
) -> tuple[MountedFile, ...]:
    """The files, with it noted which of them hold the key of an authority that was seen anywhere."""
    certificates = (*authorities, *(certificate for entry in secrets for certificate in entry.certificates))
    keys = {certificate.key for certificate in certificates if certificate.authority}
    return tuple(replace(file, authority_key=file.key in keys) for file in files)
