"""Read certificates and private keys from the database's Secrets and from the files mounted in its pods.

This needs the RBAC permissions to list Secrets and to exec. Only the fingerprints of private keys are retained.
"""

import base64
import binascii
from collections.abc import Iterable, Sequence

from cryptography import x509

from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster
from meshproof.kube.database import (
    list_database_pods,
    pod_secrets,
)
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, MountedFile, SecretEntry
from meshproof.model.plan import DatabasePlan
from meshproof.probes.observers.database_pods import MemberPod, list_members
from meshproof.probes.observers.tls.certificates import (
    PRIVATE_KEY,
    describe_certificates,
    key_fingerprint,
    load_certificates,
)
from meshproof.probes.runtime.clusters import Clusters

FILES_SCRIPT = r"""
command -v stat > /dev/null || { echo "stat not found in the image" >&2; exit 3; }
for folder do
    for file in "$folder" "$folder"/* "$folder"/.[!.]* "$folder"/*/*; do
        [ -f "$file" ] || continue
        set -- $(stat -L -c '%a %u %s' "$file")
        [ $# -eq 3 ] || continue
        printf '\036%s %s %s\n' "$1" "$2" "$file"
        if [ "$3" -le 65536 ]; then
            cat "$file" 2> /dev/null || printf '?'
        elif [ ! -r "$file" ] || grep -q '^-----BEGIN .*PRIVATE KEY' "$file"; then
            printf '?'
        fi
    done
done
true
"""
"""Prints an ASCII record separator, a line "MODE UID PATH" and the content of each file, unless it exceeds 64 KiB."""

UNREADABLE = "?"
"""Replaces the content of a file that cannot be read, or that is too large and has a key."""

RENEWAL_ANNOTATIONS = frozenset({"cert-manager.io/certificate-name", "certificate-valid-upto"})
"""Set by cert-manager and by the Helm chart's self-signer on the Secrets that they renew."""


def read_ca_bundle(clusters: Clusters) -> str:
    """Return the first region's CA bundle in PEM, from the node Secret or else from a pod. Raises ProbeError."""
    plan, cluster = database_of(clusters.fleet.plan), clusters.cluster(clusters.regions[0])
    for secret in cluster.items(f"/api/v1/namespaces/{plan.namespace(cluster.region)}/secrets"):
        if secret["metadata"]["name"] == plan.node_secret and (bundle := (secret.get("data") or {}).get("ca.crt")):
            return _decode_entry(bundle)
    for member in (member for member in list_members(cluster, plan) if member.address):
        command = ["cat", f"{member.mount_paths[0]}/ca.crt"]
        result = cluster.exec(member.namespace, member.name, command, container=member.container)
        if not result.exit_code:
            return result.stdout.decode("ascii", "ignore")
    raise ProbeError(f"no ca.crt in {cluster.region}; check database.node_secret in the environment file")


def observe_secrets(
    clusters: Clusters, plan: DatabasePlan, trusted: Sequence[x509.Certificate]
) -> tuple[tuple[SecretEntry, ...], tuple[Gap, ...]]:
    """Read every entry of every Secret in the database's namespaces."""
    entries: list[SecretEntry] = []
    gaps: list[Gap] = []
    for region, result in clusters.each_region(lambda cluster: read_secrets(cluster, plan, trusted)):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(region, f"Secrets of namespace {plan.namespace(region)}", result, ("secrets",)))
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
    mounted = {name for pod in list_database_pods(cluster, plan) for name in pod_secrets(pod)}
    for secret in cluster.items(f"/api/v1/namespaces/{namespace}/secrets"):
        name = secret["metadata"]["name"]
        part = "secrets" if name in (*mounted, plan.node_secret, plan.client_secret) else "other_secrets"
        renewed = not RENEWAL_ANNOTATIONS.isdisjoint(secret["metadata"].get("annotations") or ())
        texts = {entry: _decode_entry(data) for entry, data in (secret.get("data") or {}).items()}
        issuers = [*trusted, *_candidate_issuers(texts.values())]
        for entry, text in sorted(texts.items()):
            try:
                certificates = describe_certificates(load_certificates(text), issuers)
                key = key_fingerprint(text)
            except ValueError as error:
                gaps.append(Gap.of(cluster.region, f"Secret {namespace}/{name}, {entry}", error, (part,)))
            else:
                entries.append(
                    SecretEntry(
                        region=cluster.region,
                        namespace=namespace,
                        secret=name,
                        entry=entry,
                        certificates=tuple(certificates),
                        private_key=key,
                        mounted=name in mounted,
                        renewed=renewed,
                    )
                )
    return entries, gaps


def observe_files(clusters: Clusters, members: Sequence[MemberPod]) -> tuple[tuple[MountedFile, ...], tuple[Gap, ...]]:
    """Read the mode, owner and key fingerprint of files mounted in database pods. `is_ca_key` is left unset."""

    def dump_files(cluster: Cluster, member: MemberPod) -> str:
        command = ["/bin/sh", "-c", FILES_SCRIPT, "sh", *member.mount_paths]
        result = cluster.exec(member.namespace, member.name, command, container=member.container)
        if result.exit_code:
            raise ProbeError(f"{member.region}/{member.name}: {result.stderr.decode('utf-8', 'replace').strip()}")
        return result.stdout.decode("utf-8", "replace")

    files: list[MountedFile] = []
    gaps: list[Gap] = []
    for member, output in clusters.each(members, lambda member: member.region, dump_files):
        if isinstance(output, ProbeError):
            gaps.append(Gap.of(member.region, f"files in {member.namespace}/{member.name}", output, ("files",)))
        else:
            pod_files, pod_gaps = parse_files(member, output)
            files += pod_files
            gaps += pod_gaps
    return tuple(files), tuple(gaps)


def parse_files(member: MemberPod, output: str) -> tuple[list[MountedFile], list[Gap]]:
    """Parse a database pod's file listing (output of `FILES_SCRIPT`) into facts. Unreadable keys become gaps."""
    files: list[MountedFile] = []
    gaps: list[Gap] = []
    for part in output.split("\x1e")[1:]:
        head, _newline, content = part.partition("\n")
        mode, owner, path = head.split(" ", 2)
        try:
            key = key_fingerprint(content)
        except ValueError as error:
            key = ""
            gaps.append(Gap.of(member.region, f"{member.name}: {path}", error, ("files",)))
        if content == UNREADABLE:
            gaps.append(
                Gap(member.region, f"{member.name}: {path}", "not readable in the pod, or over 64 KiB", ("files",))
            )
        has_key = PRIVATE_KEY in content
        cas = _candidate_issuers([content]) if path == f"{member.mount_paths[0]}/ca.crt" else []
        files.append(
            MountedFile(
                member.region,
                member.name,
                path,
                int(mode, 8),
                int(owner),
                has_key,
                key=key,
                ca_bundle=tuple(describe_certificates(cas)),
            )
        )
    return files, gaps


def _decode_entry(data: str) -> str:
    """Decode a Secret's base64 value; "" if invalid. Non-ASCII bytes are dropped, as other text may surround PEM."""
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
