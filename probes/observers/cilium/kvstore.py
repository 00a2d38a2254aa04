"""Test access to remote Cluster Mesh kvstores, with an agent's credentials and as an unauthorized client.

The write test uses a random key and deletes it if the write succeeds. Only entry counts are kept of a kvstore's data.
"""

import base64
import secrets
import shlex
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address

from meshproof.analysis.parsers.cilium import KvstoreEntries, count_kvstore_entries, without_logs
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.cidr import covers
from meshproof.model.facts import (
    AccessKind,
    AccessTrial,
    CredentialKind,
    DatastoreCertificate,
    DatastoreContent,
    DatastoreProbe,
    Gap,
    ProbeOutcome,
)
from meshproof.model.plan import Plan, mesh_name, regions_by_mesh_name
from meshproof.probes.messages import Handshake
from meshproof.probes.observers.cilium.api import TIMED_OUT, CliOutput, query_agent
from meshproof.probes.observers.cilium.settings import KvstoreConfig
from meshproof.probes.observers.control_plane.global_service import first_pods
from meshproof.probes.observers.control_plane.tcp_connect import DatastoreEndpoint, probe_datastores
from meshproof.probes.observers.observer import merge_facts
from meshproof.probes.observers.tls.certificates import (
    ClientCredential,
    TlsTarget,
    classify_handshake,
    load_certificates,
    presented_chain,
    self_signed_credential,
    tls_operation,
    verify_certificate,
)
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

COMMAND_TIMEOUT_S = 8
UNAUTHORIZED = (CredentialKind.NONE, CredentialKind.UNTRUSTED, CredentialKind.PLAINTEXT)
DENIALS = ("permission denied", "permissiondenied", "unauthenticated", "authentication failed")
"""Lowercase substrings of etcd's authentication and authorization errors."""

MISSING_KEY = "is not found"
KEY_LEFT = "could not delete"
TEST_KEY_PREFIX = "cilium/meshproof/"
COUNTED_PREFIXES = {"state": "cilium/state/", "cache": "cilium/cache/", "config": "cilium/cluster-config/"}
"""The key prefixes to count. Since 1.16, only `state` is certain to be readable by remote clusters."""


@dataclass(frozen=True)
class KvstoreFacts:
    """The results of testing remote kvstores: certificates, access trials, TCP connects, entry counts and gaps."""

    certificates: tuple[DatastoreCertificate, ...] = ()
    trials: tuple[AccessTrial, ...] = ()
    connects: tuple[DatastoreProbe, ...] = ()
    contents: tuple[DatastoreContent, ...] = ()
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True)
class _Target:
    """The kvstore of `region`, as configured in another cluster that connects to it.

    `counted` says whether the test from that cluster also counts the kvstore's entries.
    """

    region: str
    setting: KvstoreConfig
    counted: bool


def observe_kvstores(
    clusters: Clusters,
    probe_set: ProbeSet,
    agents: Mapping[str, AgentPod],
    settings: Sequence[KvstoreConfig],
    bits: int,
) -> KvstoreFacts:
    """Test every configured remote kvstore from one agent and the probe pods of each region.

    `bits` is the width of the cluster-local part of an identity.
    """
    targets = _targets(clusters.fleet.plan, settings)
    with ThreadPoolExecutor(max_workers=1) as executor:  # overlaps the timeouts if a kvstore is unreachable
        access_future = executor.submit(_test_access, clusters, agents, targets, bits)
        endpoints = merge_facts(KvstoreFacts, tuple(_probe_endpoints(clusters, probe_set, targets)))
    access = access_future.result()
    if _may_be_busy(endpoints, access):
        access = _test_access(clusters, agents, targets, bits)
    return merge_facts(KvstoreFacts, (endpoints, access))


def _may_be_busy(endpoints: KvstoreFacts, access: KvstoreFacts) -> bool:
    """Return whether to retry the kvstore tests, because a kvstore may only have been busy.

    That is so if a read got no answer although all endpoints accept connections, and no write was allowed.
    """
    reachable = {probe.outcome for probe in endpoints.connects} == {ProbeOutcome.OPEN}
    unanswered = any(trial.allowed is None and trial.access is AccessKind.READ for trial in access.trials)
    has_written = any(trial.allowed and trial.access is AccessKind.WRITE for trial in access.trials)  # a violation
    return reachable and unanswered and not has_written


def _targets(plan: Plan, settings: Sequence[KvstoreConfig]) -> dict[str, list[_Target]]:
    """Group the remote kvstores by the region that connects to them.

    Each kvstore is marked `counted` for only the first such region, so that its entries are counted once.
    """
    targets: dict[str, list[_Target]] = {}
    counted: set[str] = set()
    for setting in settings:
        region = region_of(plan, setting)
        if region is not None and region != setting.fact.region:
            targets.setdefault(setting.fact.region, []).append(_Target(region, setting, region not in counted))
            counted.add(region)
    return targets


def region_of(plan: Plan, setting: KvstoreConfig) -> str | None:
    """Return a kvstore's region by its configured cluster name, or else by the node CIDR of its addresses."""
    named = regions_by_mesh_name(plan).get(setting.fact.remote)
    if named is not None:
        return named.name
    for address in setting.fact.addresses:
        owners = [region.name for region in plan.regions if covers(region.node_cidrs, address)]
        if len(owners) == 1:  # a shared subnet identifies no region
            return owners[0]
    return None


# --- with an agent's credentials ------------------------------------------------------------------------------------


def _test_access(
    clusters: Clusters, agents: Mapping[str, AgentPod], targets: Mapping[str, list[_Target]], bits: int
) -> KvstoreFacts:
    trials: list[AccessTrial] = []
    contents: list[DatastoreContent] = []
    gaps: list[Gap] = []
    key = TEST_KEY_PREFIX + secrets.token_hex(8)

    def query(cluster: Cluster, region: str) -> list[dict[str, CliOutput]]:
        """Test a region's access to the remote kvstores with two execs in a Cilium agent.

        The first reads from every kvstore. The second tries to write to, and may list, those that responded.
        """
        agent, settings = agents[region], [target.setting for target in targets[region]]
        reads = [{"read": read_command(setting)} if setting.file else {} for setting in settings]
        outputs = query_kvstores(cluster, agent, settings, reads)
        follow_ups = [
            write_and_list_commands(target.setting, key, counted=target.counted)
            if "read" in results and classify_access(results["read"])[0] is not None
            else {}
            for target, results in zip(targets[region], outputs, strict=True)
        ]
        return [
            read | rest
            for read, rest in zip(outputs, query_kvstores(cluster, agent, settings, follow_ups), strict=True)
        ]

    for region, results in clusters.each([region for region in targets if region in agents], str, query):
        for index, target in enumerate(targets[region]):
            outputs = results if isinstance(results, ProbeError) else results[index]
            if isinstance(outputs, ProbeError) or not outputs:
                error = outputs or "no agent pod has its client certificate"
                gaps.append(Gap.of(region, f"the kvstore of {target.region}", error, ("trials", "contents")))
                continue
            for access in (AccessKind.READ, AccessKind.WRITE):
                allowed, detail = classify_access(outputs.get(access.value, outputs["read"]))
                trials.append(AccessTrial(target.region, region, CredentialKind.REMOTE, access, allowed, detail))
            if target.counted:
                try:
                    contents += count_contents(clusters.fleet.plan, target.region, outputs, bits)
                except ProbeError as error:
                    subject = f"kvstore contents, read from {region}"
                    gaps.append(Gap.of(target.region, subject, error, ("contents",)))
    return KvstoreFacts(trials=tuple(trials), contents=tuple(contents), gaps=tuple(gaps))


def query_kvstores(
    cluster: Cluster, agent: AgentPod, settings: Sequence[KvstoreConfig], commands: Sequence[Mapping[str, str]]
) -> list[dict[str, CliOutput]]:
    """Run each kvstore's commands, if any, in a single exec; return the results in order. Raises ProbeError."""
    batch = {
        f"{index}.{name}": command
        for index, (setting, group) in enumerate(zip(settings, commands, strict=True))
        if group
        for name, command in with_config_file(setting, group).items()
    }
    outputs = query_agent(cluster, agent, batch, batch_timeout(len(batch))) if batch else {}
    return [{name: outputs[f"{index}.{name}"] for name in group} for index, group in enumerate(commands)]


def batch_timeout(command_count: int) -> timedelta:
    """Return the timeout for a batch of kvstore commands: `COMMAND_TIMEOUT_S` seconds for each."""
    return command_count * timedelta(seconds=COMMAND_TIMEOUT_S)


def _kvstore_command(command: str, setting: KvstoreConfig) -> str:
    option = shlex.quote(f"etcd.config={setting.file}")
    return f"timeout {COMMAND_TIMEOUT_S} {command} --kvstore etcd --kvstore-opt {option}"


def with_config_file(setting: KvstoreConfig, commands: Mapping[str, str]) -> Mapping[str, str]:
    """Add commands that create and remove a temporary etcd configuration file, if the pod needs one."""
    if not setting.content:
        return commands
    file = shlex.quote(setting.file)
    create = f"umask 077; printf %s {shlex.quote(setting.content)} >{file}"
    return {"setup": f"sh -c {shlex.quote(create)}", **commands, "cleanup": f"rm -f {file}"}


def read_command(setting: KvstoreConfig) -> str:
    """Build the command that reads the remote cluster's configuration key."""
    return _kvstore_command(
        f'"$cilium" kvstore get {shlex.quote(f"cilium/cluster-config/{setting.fact.remote}")}', setting
    )


def write_and_list_commands(setting: KvstoreConfig, key: str, *, counted: bool) -> dict[str, str]:
    """Build the commands that write and delete `key` and, if `counted`, list the kvstore's entries."""
    write = _kvstore_command(f'"$0" kvstore set --key {key} --value meshproof', setting)
    delete = _kvstore_command(f'"$0" kvstore delete {key}', setting)
    # The result is that of the write alone. A write that timed out may have been applied.
    cleanup = f"{delete} >/dev/null 2>&1 || echo {KEY_LEFT} {key}"
    script = f"{write}; code=$?; case $code in 0|{TIMED_OUT}) {cleanup};; esac; exit $code"
    commands = {"write": f'sh -c {shlex.quote(script)} "$cilium"'}
    if counted:
        for name, prefix in COUNTED_PREFIXES.items():
            commands[name] = _kvstore_command(f'"$cilium" kvstore get --recursive {prefix} -o json', setting)
    return commands


def classify_access(output: CliOutput) -> tuple[bool | None, str]:
    """Return (allowed, message) for a kvstore command: True if allowed, False if denied, None for another failure."""
    if output.exit_code == 0:
        return True, f"succeeded, but {without_logs(output.text)}" if KEY_LEFT in output.text else "succeeded"
    detail = output.summary
    if MISSING_KEY in detail:
        return True, detail
    return (False if any(denial in detail.lower() for denial in DENIALS) else None), detail


def count_contents(plan: Plan, region: str, outputs: Mapping[str, CliOutput], bits: int) -> Iterable[DatastoreContent]:
    """Count a kvstore's entries by owning cluster. Raises ProbeError if `cilium/state/` could not be read."""
    if "state" not in outputs:
        raise ProbeError(f"the kvstore does not respond: {outputs['read'].summary}")
    names = {int(planned.cluster_id): mesh_name(planned) for planned in plan.regions if planned.cluster_id}
    count = partial(count_kvstore_entries, identity_bits=bits)
    entries: list[KvstoreEntries] = list(outputs["state"].read(count))
    for name in ("cache", "config"):
        output = outputs[name]
        if output.exit_code == 0:
            entries += output.read(count)
    return [
        DatastoreContent(region, owner, entry.kind, entry.entries, entry.cached)
        for entry in entries
        if (owner := entry.owner or names.get(entry.owner_id or 0) or f"cluster id {entry.owner_id or 0}")
    ]


# --- as an unauthorized client --------------------------------------------------------------------------------------


def _probe_endpoints(
    clusters: Clusters, probe_set: ProbeSet, targets: Mapping[str, list[_Target]]
) -> tuple[KvstoreFacts, ...]:
    """Connect from every node to every kvstore address, then run the TLS probes from one pod per region."""
    endpoints = {region: _endpoints(kvstores) for region, kvstores in targets.items()}
    connects, gaps = probe_datastores(clusters, probe_set, endpoints)
    return KvstoreFacts(connects=connects, gaps=gaps), _probe_tls(clusters, probe_set, targets, connects)


def _endpoints(targets: Iterable[_Target]) -> list[DatastoreEndpoint]:
    facts = (target.setting.fact for target in targets)
    return list(
        dict.fromkeys(
            DatastoreEndpoint(fact.remote, address, fact.port) for fact in facts for address in fact.addresses
        )
    )


def _probe_tls(
    clusters: Clusters, probe_set: ProbeSet, targets: Mapping[str, list[_Target]], connects: Iterable[DatastoreProbe]
) -> KvstoreFacts:
    """Test whether remote kvstores accept clients with no certificate, with an untrusted one, or in plaintext."""
    sources = first_pods(pod for pod in (*probe_set.on_hosts(), *probe_set.on_pods()) if pod.region in targets)
    opened = {(probe.node, probe.address, probe.port) for probe in connects if probe.outcome is ProbeOutcome.OPEN}
    untrusted = self_signed_credential("remote")
    certificates: list[DatastoreCertificate] = []
    trials: list[AccessTrial] = []
    gaps: list[Gap] = []

    def attempt(cluster: Cluster, pod: ProbePod) -> list[tuple[_Target, CredentialKind, Handshake]]:
        attempts = [
            (target, kind, _tls_target(target, address, kind, untrusted))
            for target, address in _open_targets(pod, targets[pod.region], opened)
            for kind in UNAUTHORIZED
        ]
        operation = tls_operation([tls_target for _, _, tls_target in attempts])
        handshakes = run_operation(cluster, pod, operation)["targets"]
        return [(target, kind, handshake) for (target, kind, _), handshake in zip(attempts, handshakes, strict=True)]

    for pod, result in clusters.each(sources, lambda pod: pod.region, attempt):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, "TLS probes of remote kvstores", result, ("trials", "certificates")))
            continue
        for target, kind, handshake in result:
            allowed, detail = classify_handshake(handshake)
            trials.append(AccessTrial(target.region, pod.region, kind, AccessKind.CONNECT, allowed, detail))
            if kind is CredentialKind.NONE:
                certificates.append(verify_kvstore_certificate(target.region, target.setting, handshake))
    return KvstoreFacts(certificates=tuple(certificates), trials=tuple(trials), gaps=tuple(gaps))


def _open_targets(
    pod: ProbePod, targets: Iterable[_Target], opened: set[tuple[str, IPv4Address, int]]
) -> Iterable[tuple[_Target, IPv4Address]]:
    """Yield (kvstore, address to probe from `pod`), at most once per kvstore.

    The address is the kvstore's first one. A host-network pod gets the first one that its node has connected to;
    `opened` holds those connections as (node, address, port).
    """
    reached: set[str] = set()
    for target in targets:
        fact = target.setting.fact
        for address in fact.addresses:
            if target.region not in reached and (not pod.on_host or (pod.node, address, fact.port) in opened):
                reached.add(target.region)
                yield target, address


def _tls_target(target: _Target, address: IPv4Address, kind: CredentialKind, untrusted: ClientCredential) -> TlsTarget:
    fact = target.setting.fact
    plain = kind is CredentialKind.PLAINTEXT
    return TlsTarget(address, fact.port, fact.host, plain, untrusted if kind is CredentialKind.UNTRUSTED else None)


def verify_kvstore_certificate(region: str, setting: KvstoreConfig, handshake: Handshake) -> DatastoreCertificate:
    """Verify the certificate in a TLS probe result against the CAs and host name of a remote configuration."""
    host, seen_from = setting.fact.host, setting.fact.region
    if setting.ca_bundle is None:
        return DatastoreCertificate(region, seen_from, host, (), None, "the trusted CA certificates could not be read")
    der = base64.b64decode(handshake.get("certificate") or "")
    if not der:
        problem = handshake.get("alert") or handshake.get("detail") or "no certificate was presented"
        return DatastoreCertificate(region, seen_from, host, (), None, str(problem))
    try:
        result = verify_certificate(der, host, load_certificates(setting.ca_bundle), presented_chain(handshake))
    except ValueError as error:
        return DatastoreCertificate(region, seen_from, host, (), False, f"malformed certificate: {error}")
    return result.of_datastore(region, seen_from, host)
