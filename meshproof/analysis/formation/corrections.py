"""Describe the steps that start the database, with the values of the plan: certificates, join list and init."""

import re
import shlex
from collections.abc import Iterable
from dataclasses import replace

from meshproof.analysis.formation.certificate_names import planned_sans
from meshproof.analysis.formation.members import database_of, expected_members
from meshproof.analysis.parsers.cockroach import CLUSTER_NAME, PROGRAM, expanded_start
from meshproof.model.advice import Fix, FixKind, Kubectl, NextCheck
from meshproof.model.availability import MISSING_SECRET, Down, State
from meshproof.model.facts import DatabasePod, Workloads
from meshproof.model.plan import Plan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding

_SECRET_NAME = re.compile(r"[a-z0-9]([-.a-z0-9]*[a-z0-9])?")
"""A DNS subdomain name (RFC 1123). The name comes from an Event, which other users can write."""


def join_flag(plan: Plan, workloads: Workloads) -> str:
    """Return `--join=...` with every planned pod, under a name that is valid in all regions."""
    database = database_of(plan)
    names = (database.join_name(member.region, member.pod) for member in expected_members(plan, workloads))
    return "--join=" + ",".join(f"{name}:{database.rpc_port}" for name in names)


def create_node_command(plan: Plan, region: str, further_names: Iterable[str] = ()) -> str:
    """Return the command that issues a region's node certificate, in backticks."""
    names = dict.fromkeys((*planned_sans(plan, region), "127.0.0.1", *_not_covered(plan, region, further_names)))
    return f"`{PROGRAM} cert create-node {shlex.join(names)} --certs-dir=DIR --ca-key=FILE`"


def _not_covered(plan: Plan, region: str, names: Iterable[str]) -> list[str]:
    planned = planned_sans(plan, region)
    return [name for name in names if f"*.{name.partition('.')[2]}" not in planned]


def with_setup_step(plan: Plan, workloads: Workloads, down: Down, finding: Finding, *, is_new: bool) -> Finding:
    """Return the finding of a database pod that is down, with the set-up step that it waits for, if one is evident.

    `is_new` says that every pod of every region waits for initialization.
    """
    if finding.state is State.VOLUME_MISSING:
        return _with_missing_secret(plan, down, finding)
    if finding.state is not State.UNINITIALIZED:
        return finding
    if is_new:
        return _with_init(plan, workloads.pods[0], finding)
    if any(pod.ready for pod in workloads.pods):
        check = f"The database exists, so it needs no `cockroach init`. Check that {down.name} in {down.region} reaches"
        advice = NextCheck(f"{check} the other members, and has {join_flag(plan, workloads)}.")
        correction = Correction(SetupStep.JOIN_LIST, is_inferred=True)
        return replace(finding, advice=advice, correction=correction)
    return finding


def _with_missing_secret(plan: Plan, down: Down, finding: Finding) -> Finding:
    """If a database pod is down for lack of a certificate Secret, add that set-up step, and any fix, to its finding.

    `meshproof init` reads no Secret, so the environment file may not have the Secret's name. There is then no fix.
    """
    match = MISSING_SECRET.search(down.problem.message)
    if match is None or not _SECRET_NAME.fullmatch(match["secret"]):
        return finding
    is_planned = match["secret"] == database_of(plan).node_secret
    if not is_planned and not re.search("cert|tls", f"{match['volume']} {match['secret']}"):
        return finding
    if not is_planned:
        return replace(finding, correction=Correction(SetupStep.CERTIFICATES, is_inferred=True))
    secret = f"Create the Secret {down.namespace}/{match['secret']} in {down.region}"
    fix = Fix(
        FixKind.NODE_CERTIFICATE,
        f"{secret}, with ca.crt and the key pair from {create_node_command(plan, down.region)}.",
    )
    return replace(finding, advice=fix, correction=Correction(SetupStep.CERTIFICATES))


def _with_init(plan: Plan, pod: DatabasePod, finding: Finding) -> Finding:
    """Return the finding with advice to check whether the database is new and needs `cockroach init`, or lost data.

    Pods that lost their stores wait just like new ones, and `cockroach init` would hide that loss.
    """
    database = database_of(plan)
    host = f"--host={database.pod_fqdn(pod.region, pod.name)}:{database.rpc_port}"
    init = (PROGRAM, "init", host, *_init_flags(pod, database.certificate_folder))
    check = NextCheck(
        "Check whether the database is new, or its pods have lost their volumes or cannot reach each other. "
        f"Only a new database needs `{shlex.join(init)}`, once, with the client certificate of root.",
        Kubectl(pod.region, ("get", "persistentvolumeclaims"), pod.namespace),
    )
    return replace(finding, advice=check, correction=Correction(SetupStep.CLUSTER_INIT, is_inferred=True))


def _init_flags(pod: DatabasePod, certificate_folder: str) -> list[str]:
    """Return the security and cluster name flags of `cockroach init` that match the pod's `cockroach start`."""
    secure = f"--certs-dir={certificate_folder}"
    try:
        start = expanded_start(pod.command, dict(pod.variables))
    except ValueError:  # DB-FORM-007 reports it
        start = None
    if start is None:
        return [secure]
    name = start.value(CLUSTER_NAME)
    return ["--insecure" if start.enables("--insecure") else secure, *([f"{CLUSTER_NAME}={name}"] if name else [])]
