"""Read certificates and private keys from the database's Secrets and from the files mounted in its pods.

This needs the RBAC permissions to list Secrets and to exec. Only the fingerprints of private keys are retained.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Sequence
from datetime import timedelta

from cryptography import x509

from analysis.core.plan import DatabasePlan
from analysis.facts import Gap, MountedFile, SecretEntry
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.formation.members import MemberPod
from probes.observers.tls.certificates import PRIVATE_KEY, describe_certificates, key_fingerprint
from probes.observers.tls.handshakes import load_certificates
from probes.runtime.mesh import Mesh

FILES_TIMEOUT = timedelta(seconds=15)

FILES_SCRIPT = r"""
command -v stat > /dev/null || { echo "stat not found in the image" >&2; exit 3; }
for folder do
    for file in "$folder"/* "$folder"/*/*; do
        [ -f "$file" ] || continue
        set -- $(stat -L -c '%a %u %s' "$file")
        [ $# -eq 3 ] || continue
        printf '\036%s %s %s\n' "$1" "$2" "$file"
        [ "$3" -gt 65536 ] || cat "$file" 2> /dev/null || printf '?'
    done
done
true
"""
"""Prints an ASCII record separator, a line "MODE UID PATH" and the content of each file, unless it exceeds 64 KiB."""

UNREADABLE = "?"


def observe_secrets(
    mesh: Mesh, plan: DatabasePlan, trusted: Sequence[x509.Certificate]
) -> tuple[tuple[SecretEntry, ...], tuple[Gap, ...]]:
    """Read every entry of every Secret in the database's namespaces."""
    entries: list[SecretEntry] = []
    gaps: list[Gap] = []
    for region, result in mesh.each_region(lambda cluster: read_secrets(cluster, plan, trusted)):
        if isinstance(result, ProbeError):
            gaps.append(Gap(region, f"Secrets of namespace {plan.namespace(region)}", str(result), ("secrets",)))
        else:
            entries += result[0]
            gaps += result[1]
    return tuple(entries), tuple(gaps)


def read_secrets(
    cluster: Cluster, plan: DatabasePlan, trusted: Sequence[x509.Certificate]
) -> tuple[list[SecretEntry], list[Gap]]:
    """Read one cluster's Secret entries. Malformed entries become gaps. Raises ApiError."""
    namespace = plan.namespace(cluster.region)
    entries: list[SecretEntry] = []
    gaps: list[Gap] = []
    for secret in cluster.items(f"/api/v1/namespaces/{namespace}/secrets"):
        name = secret["metadata"]["name"]
        texts = {entry: _decode_entry(data) for entry, data in (secret.get("data") or {}).items()}
        issuers = [*trusted, *_candidate_issuers(texts.values())]
        for entry, text in sorted(texts.items()):
            try:
                certificates = describe_certificates(load_certificates(text), issuers)
                key = key_fingerprint(text)
            except ValueError as error:
                gaps.append(Gap(cluster.region, f"Secret {namespace}/{name}, {entry}", str(error), ("secrets",)))
            else:
                entries.append(SecretEntry(cluster.region, namespace, name, entry, tuple(certificates), key))
    return entries, gaps


def observe_files(mesh: Mesh, members: Sequence[MemberPod]) -> tuple[tuple[MountedFile, ...], tuple[Gap, ...]]:
    """Read the files mounted in database pods. The caller sets `is_ca_key`."""

    def dump_files(cluster: Cluster, member: MemberPod) -> str:
        command = ["/bin/sh", "-c", FILES_SCRIPT, "sh", *member.mount_paths]
        result = cluster.exec(member.namespace, member.name, command, within=FILES_TIMEOUT)
        if result.exit_code:
            raise ProbeError(f"{member.region}/{member.name}: {result.stderr.decode('utf-8', 'replace').strip()}")
        return result.stdout.decode("utf-8", "replace")

    files: list[MountedFile] = []
    gaps: list[Gap] = []
    for member, output in mesh.each(members, lambda member: member.region, dump_files):
        if isinstance(output, ProbeError):
            gaps.append(Gap(member.region, f"files in {member.namespace}/{member.name}", str(output), ("files",)))
        else:
            pod_files, pod_gaps = parse_files(member, output)
            files += pod_files
            gaps += pod_gaps
    return tuple(files), tuple(gaps)


def parse_files(member: MemberPod, output: str) -> tuple[list[MountedFile], list[Gap]]:
    """Parse the output of FILES_SCRIPT. Unreadable keys become gaps."""
    files: list[MountedFile] = []
    gaps: list[Gap] = []
    for part in output.split("\x1e")[1:]:
        head, _newline, content = part.partition("\n")
        mode, owner, path = head.split(" ", 2)
        try:
            key = key_fingerprint(content)
        except ValueError as error:
            key = ""
            gaps.append(Gap(member.region, f"{member.name}: {path}", str(error), ("files",)))
        if content == UNREADABLE and path.endswith(".key"):
            gaps.append(Gap(member.region, f"{member.name}: {path}", "not readable in the pod", ("files",)))
        has_key = PRIVATE_KEY in content
        files.append(MountedFile(member.region, member.name, path, int(mode, 8), int(owner), has_key, key=key))
    return files, gaps


def _decode_entry(data: str) -> str:
    """Decode an entry, dropping non-ASCII bytes: PEM blocks may be embedded in other text."""
    try:
        return base64.b64decode(data).decode("ascii", "ignore")
    except binascii.Error:
        return ""


def _candidate_issuers(texts: Iterable[str]) -> list[x509.Certificate]:
    certificates: list[x509.Certificate] = []
    for text in texts:
        try:
            certificates += load_certificates(text)
        except ValueError:
            continue  # read_secrets reports the gap
    return certificates
