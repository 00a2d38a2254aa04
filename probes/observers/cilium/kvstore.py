"""Test access to remote Cluster Mesh kvstores, with an agent's credentials and as an unauthorized client.

The write test uses a random key and deletes it if the write succeeds. Only entry counts are kept of a kvstore's data.
"""

from __future__ import annotations

import base64
import secrets
import shlex
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address
from typing import Any

from analysis.core.plan import Plan, mesh_name, regions_by_mesh_name
from analysis.facts import (
    Access,
    AccessTrial,
    Credential,
    Gap,
    ProbeOutcome,
    StoreCertificate,
    StoreContent,
    StoreKnock,
)
from analysis.parsers.cilium import StoreEntries, count_store
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.cilium.api import AgentPod, Answer, ask_agent
from probes.observers.cilium.settings import StoreSetting
from probes.observers.control_plane.tcp_connect import Place, observe_knocks
from probes.observers.observer import joined
from probes.observers.tls.handshakes import (
    ClientCredential,
    Door,
    let_in,
    load_certificates,
    presented_chain,
    read_certificate,
    throwaway_credential,
    tls_operation,
)
from probes.runtime.agent_client import ask_probe
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

WITHIN = timedelta(seconds=30)
ANSWER_WITHIN_S = 8
OVERHEAD = timedelta(seconds=10)
STRANGERS = (Credential.NONE, Credential.FOREIGN, Credential.PLAIN)
REFUSALS = ("permission denied", "permissiondenied", "unauthenticated", "authentication failed")
"""Lowercase substrings of etcd's authentication and authorization errors."""

MISSING_KEY = "is not found"
TRIAL_KEY = "cilium/meshproof/"
HELD = {"state": "cilium/state/", "cache": "cilium/cache/", "config": "cilium/cluster-config/"}
"""The key prefixes to count. Since 1.16, only `state` is certain to be readable by remote clusters."""


@dataclass(frozen=True)
class StoreFacts:
    """The fields of `Federation` that the kvstore tests fill."""

    certificates: tuple[StoreCertificate, ...] = ()
    trials: tuple[AccessTrial, ...] = ()
    connects: tuple[StoreKnock, ...] = ()
    contents: tuple[StoreContent, ...] = ()
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True)
class _Target:
    """The kvstore of `region` as configured in another cluster, which also counts its entries if `counted` is set."""

    region: str
    setting: StoreSetting
    counted: bool


def observe_stores(
    mesh: Mesh, probe_set: ProbeSet, agents: Mapping[str, AgentPod], settings: Sequence[StoreSetting], bits: int
) -> StoreFacts:
    """Test every configured remote kvstore from one agent and the probe pods of each region.

    `bits` is the width of the cluster-local part of an identity.
    """
    targets = _targets(mesh.fleet.plan, settings)
    with ThreadPoolExecutor(max_workers=1) as executor:  # overlaps the timeouts if a kvstore is unreachable
        access_future = executor.submit(_use, mesh, agents, targets, bits)
        return joined(StoreFacts, (*_knock(mesh, probe_set, targets), access_future.result()))


def _targets(plan: Plan, settings: Sequence[StoreSetting]) -> dict[str, list[_Target]]:
    """Group the kvstores by connecting region. Only the first region counts a kvstore's entries."""
    targets: dict[str, list[_Target]] = {}
    counted: set[str] = set()
    for setting in settings:
        region = region_of(plan, setting)
        if region is not None and region != setting.fact.region:
            targets.setdefault(setting.fact.region, []).append(_Target(region, setting, region not in counted))
            counted.add(region)
    return targets


def region_of(plan: Plan, setting: StoreSetting) -> str | None:
    """Return a kvstore's region by its configured cluster name, or else by the node CIDR of its addresses."""
    named = regions_by_mesh_name(plan).get(setting.fact.remote)
    if named is not None:
        return named.name
    subnets = {region.name: region.node_cidr for region in plan.regions}
    owners = (name for address in setting.fact.addresses for name, subnet in subnets.items() if address in subnet)
    return next(owners, None)


# --- with an agent's credentials ------------------------------------------------------------------------------------


def _use(mesh: Mesh, agents: Mapping[str, AgentPod], targets: Mapping[str, list[_Target]], bits: int) -> StoreFacts:
    trials: list[AccessTrial] = []
    contents: list[StoreContent] = []
    gaps: list[Gap] = []
    key = TRIAL_KEY + secrets.token_hex(8)

    def query(cluster: Cluster, region: str) -> list[dict[str, Answer]]:
        """Use two execs per region: one reads from all kvstores, and one tests those that responded."""
        agent, settings = agents[region], [target.setting for target in targets[region]]
        reads = [{"read": read_question(setting)} if setting.file else {} for setting in settings]
        outputs = ask_of_each(cluster, agent, settings, reads)
        follow_ups = [
            further_questions(target.setting, key, counted=target.counted)
            if "read" in results and read_trial(results["read"])[0] is not None
            else {}
            for target, results in zip(targets[region], outputs, strict=True)
        ]
        return [
            read | rest for read, rest in zip(outputs, ask_of_each(cluster, agent, settings, follow_ups), strict=True)
        ]

    for region, results in mesh.each([region for region in targets if region in agents], str, query):
        for index, target in enumerate(targets[region]):
            outputs = results if isinstance(results, ProbeError) else results[index]
            if isinstance(outputs, ProbeError) or not outputs:
                error = str(outputs or "no agent pod has its client certificate")
                gaps.append(Gap(region, f"the kvstore of {target.region}", error, ("trials", "contents")))
                continue
            for access in (Access.READ, Access.WRITE):
                allowed, detail = read_trial(outputs.get(access.value, outputs["read"]))
                trials.append(AccessTrial(target.region, region, Credential.REMOTE, access, allowed, detail))
            if target.counted:
                try:
                    contents += counted_content(mesh.fleet.plan, target.region, outputs, bits)
                except ProbeError as error:
                    subject = f"kvstore contents, read from {region}"
                    gaps.append(Gap(target.region, subject, str(error), ("contents",)))
    return StoreFacts(trials=tuple(trials), contents=tuple(contents), gaps=tuple(gaps))


def ask_of_each(
    cluster: Cluster, agent: AgentPod, settings: Sequence[StoreSetting], commands: Sequence[Mapping[str, str]]
) -> list[dict[str, Answer]]:
    """Run each kvstore's commands, if any, in a single exec; return the results in order. Raises ProbeError."""
    batch = {
        f"{index}.{name}": command
        for index, (setting, group) in enumerate(zip(settings, commands, strict=True))
        if group
        for name, command in with_settings(setting, group).items()
    }
    outputs = ask_agent(cluster, agent, batch, patience(len(batch))) if batch else {}
    return [{name: outputs[f"{index}.{name}"] for name in group} for index, group in enumerate(commands)]


def patience(command_count: int) -> timedelta:
    """Return an exec timeout that allows every command to time out."""
    return OVERHEAD + command_count * timedelta(seconds=ANSWER_WITHIN_S)


def _asked(command: str, setting: StoreSetting) -> str:
    option = shlex.quote(f"etcd.config={setting.file}")
    return f"timeout {ANSWER_WITHIN_S} {command} --kvstore etcd --kvstore-opt {option}"


def with_settings(setting: StoreSetting, commands: Mapping[str, str]) -> Mapping[str, str]:
    """Add commands that create and remove a temporary etcd configuration file, if the pod needs one."""
    if not setting.content:
        return commands
    file = shlex.quote(setting.file)
    create = f"umask 077; printf %s {shlex.quote(setting.content)} >{file}"
    return {"setup": f"sh -c {shlex.quote(create)}", **commands, "cleanup": f"rm -f {file}"}


def read_question(setting: StoreSetting) -> str:
    """Build the command that reads the remote cluster's configuration key."""
    return _asked(f'"$cilium" kvstore get {shlex.quote(f"cilium/cluster-config/{setting.fact.remote}")}', setting)


def further_questions(setting: StoreSetting, key: str, *, counted: bool) -> dict[str, str]:
    """Build the commands that write and delete `key` and, if `counted`, list the kvstore's entries."""
    write = _asked(f'"$0" kvstore set --key {key} --value meshproof', setting)
    delete = _asked(f'"$0" kvstore delete {key}', setting)
    commands = {"write": f'sh -c {shlex.quote(f"{write} && {delete} >/dev/null")} "$cilium"'}
    if counted:
        for name, prefix in HELD.items():
            commands[name] = _asked(f'"$cilium" kvstore get --recursive {prefix} -o json', setting)
    return commands


def read_trial(answer: Answer) -> tuple[bool | None, str]:
    """Return (allowed, detail). `allowed` is None if the command failed for a reason other than a denial."""
    if answer.exit_code == 0:
        return True, "succeeded"
    detail = answer.words
    if MISSING_KEY in detail:
        return True, detail
    return (False if any(denial in detail.lower() for denial in REFUSALS) else None), detail


def counted_content(plan: Plan, region: str, outputs: Mapping[str, Answer], bits: int) -> Iterable[StoreContent]:
    """Count a kvstore's entries by owning cluster. Raises ProbeError if `cilium/state/` could not be read."""
    if "state" not in outputs:
        raise ProbeError(f"the kvstore does not respond: {outputs['read'].words}")
    names = {int(planned.cluster_id): mesh_name(planned) for planned in plan.regions if planned.cluster_id}
    count = partial(count_store, identity_bits=bits)
    entries: list[StoreEntries] = list(outputs["state"].read(count))
    for name in ("cache", "config"):
        output = outputs[name]
        if output.exit_code == 0:
            entries += output.read(count)
    return [
        StoreContent(region, owner, entry.kind, entry.entries, entry.cached)
        for entry in entries
        if (owner := entry.owner or names.get(entry.owner_id or 0) or f"cluster id {entry.owner_id or 0}")
    ]


# --- as an unauthorized client --------------------------------------------------------------------------------------


def _knock(mesh: Mesh, probe_set: ProbeSet, targets: Mapping[str, list[_Target]]) -> tuple[StoreFacts, ...]:
    """Connect from every node to every kvstore address, then run the TLS probes from one pod per region."""
    endpoints = {region: _places(kvstores) for region, kvstores in targets.items()}
    connects, gaps = observe_knocks(mesh, probe_set, endpoints)
    return StoreFacts(connects=connects, gaps=gaps), _try_doors(mesh, probe_set, targets, connects)


def _places(targets: Iterable[_Target]) -> list[Place]:
    facts = (target.setting.fact for target in targets)
    return list(dict.fromkeys(Place(fact.remote, address, fact.port) for fact in facts for address in fact.addresses))


def _try_doors(
    mesh: Mesh, probe_set: ProbeSet, targets: Mapping[str, list[_Target]], connects: Iterable[StoreKnock]
) -> StoreFacts:
    """Connect without a certificate, with an untrusted one and in plaintext, preferably from a node."""
    sources: dict[str, ProbePod] = {}
    for pod in (*probe_set.on_hosts(), *probe_set.on_pods()):
        if pod.region in targets:
            sources.setdefault(pod.region, pod)
    opened = {(probe.node, probe.address, probe.port) for probe in connects if probe.outcome is ProbeOutcome.OPEN}
    untrusted = throwaway_credential("remote")
    certificates: list[StoreCertificate] = []
    trials: list[AccessTrial] = []
    gaps: list[Gap] = []

    def attempt(cluster: Cluster, pod: ProbePod) -> list[tuple[_Target, Credential, dict[str, Any]]]:
        attempts = [
            (target, kind, _door(target, address, kind, untrusted))
            for target, address in _open_targets(pod, targets[pod.region], opened)
            for kind in STRANGERS
        ]
        operation = tls_operation([tls_target for _, _, tls_target in attempts])
        handshakes = ask_probe(cluster, pod, operation, within=WITHIN)["targets"]
        return [(target, kind, handshake) for (target, kind, _), handshake in zip(attempts, handshakes, strict=True)]

    for pod, result in mesh.each(sources.values(), lambda pod: pod.region, attempt):
        if isinstance(result, ProbeError):
            gaps.append(Gap(pod.region, "TLS probes of remote kvstores", str(result), ("trials", "certificates")))
            continue
        for target, kind, handshake in result:
            allowed, detail = let_in(handshake)
            trials.append(AccessTrial(target.region, pod.region, kind, Access.CONNECT, allowed, detail))
            if kind is Credential.NONE:
                certificates.append(shown_certificate(target.region, target.setting, handshake))
    return StoreFacts(certificates=tuple(certificates), trials=tuple(trials), gaps=tuple(gaps))


def _open_targets(
    pod: ProbePod, targets: Iterable[_Target], opened: set[tuple[str, IPv4Address, int]]
) -> Iterable[tuple[_Target, IPv4Address]]:
    """Yield one address per kvstore: the first or, for a host-network pod, the first that its node can reach."""
    reached: set[str] = set()
    for target in targets:
        fact = target.setting.fact
        for address in fact.addresses:
            if target.region not in reached and (not pod.on_host or (pod.node, address, fact.port) in opened):
                reached.add(target.region)
                yield target, address


def _door(target: _Target, address: IPv4Address, kind: Credential, untrusted: ClientCredential) -> Door:
    fact = target.setting.fact
    plain = kind is Credential.PLAIN
    return Door(address, fact.port, fact.host, plain, untrusted if kind is Credential.FOREIGN else None)


def shown_certificate(region: str, setting: StoreSetting, answer: dict[str, Any]) -> StoreCertificate:
    """Verify the certificate in a TLS probe result against the CAs and host name of a remote configuration."""
    host, seen_from = setting.fact.host, setting.fact.region
    if setting.authorities is None:
        return StoreCertificate(region, seen_from, host, (), None, "the trusted CA certificates could not be read")
    der = base64.b64decode(answer.get("certificate") or "")
    if not der:
        problem = answer.get("alert") or answer.get("detail") or "no certificate was presented"
        return StoreCertificate(region, seen_from, host, (), None, str(problem))
    try:
        result = read_certificate(der, host, load_certificates(setting.authorities), presented_chain(answer))
    except ValueError as error:
        return StoreCertificate(region, seen_from, host, (), False, f"malformed certificate: {error}")
    return StoreCertificate(
        region, seen_from, host, result.names, result.verified, result.problem, result.issuer, result.not_after
    )
