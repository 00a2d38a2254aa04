"""Query the lab's PostgreSQL and Patroni from inside their pods, independently of the suite's probes."""

import json
import sys
from collections.abc import Sequence
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import CommandOutput, LabAdmin
from meshproof.lab.database.certificates import SUPERUSER
from meshproof.lab.kube.objects import is_ready
from meshproof.model.facts import COCKROACHDB
from meshproof.model.plan import DatabasePlan
from tests.trials.faults.model import Confirm

_HEALTHY_STATES = ("running", "streaming")
"""Patroni states of a healthy primary or standby."""


def pod_location(plan: DatabasePlan, region: str) -> str:
    """Return the `LabAdmin.run` location of a region's first database pod."""
    return f"{region}/{plan.namespace(region)}/{plan.service}-0"


def pod_path(plan: DatabasePlan, region: str) -> str:
    """Return the API path of a region's first database pod."""
    return f"/api/v1/namespaces/{plan.namespace(region)}/pods/{plan.service}-0"


def pod_address(admin: LabAdmin, region: str) -> str:
    """Return the IP of a region's first database pod, or "" if it has none."""
    pod = admin.get(region, pod_path(database_of(admin.plan), region)) or {}
    return str(pod.get("status", {}).get("podIP", ""))


def run_sql(
    admin: LabAdmin, region: str, *statements: str, check: bool = True, database: str = "postgres"
) -> CommandOutput:
    """Run statements on a region's member as the superuser, in autocommit mode. Stdout has one JSON row per line.

    The loopback connection does not verify the server certificate, because a fault may have replaced it.
    """
    plan = database_of(admin.plan)
    directory = admin.pki / "database"
    params = {
        "host": plan.pod_fqdn(region, f"{plan.service}-0"),
        "port": plan.sql_port,
        "user": SUPERUSER,
        "database": database,
        "certificates": {
            "sslcert": str(directory / f"{SUPERUSER}.pem"),
            "sslkey": str(directory / f"{SUPERUSER}-key.pem"),
        },
        "statements": statements,
    }
    argv = [sys.executable, "-I", "-c", _SQL_SCRIPT]
    return admin.run(pod_location(plan, region), argv, text=json.dumps(params), check=check)


def parse_rows(result: CommandOutput) -> list[list[Any]]:
    """Return the result rows in the output of `run_sql`, or [] if the command failed."""
    return [json.loads(line) for line in result.out.splitlines()] if result.code == 0 else []


def query_returns(query: str, value: object, region: str = "") -> Confirm:
    """Return a condition that a query's only result is `value` in a region's database, by default the primary."""
    return lambda admin: parse_rows(run_sql(admin, region or primary_region(admin), query)) == [[value]]


def call_patroni(admin: LabAdmin, region: str, path: str, *, method: str = "GET", body: Any = None) -> dict[str, Any]:
    """Call a member's Patroni REST API with the node certificate. Return the JSON response, or {} if there is none."""
    plan = database_of(admin.plan)
    directory = admin.pki / "database"
    params = {
        "url": f"https://127.0.0.1:{plan.console_port}{path}",
        "ca": str(directory / "ca.pem"),
        "certificate": str(directory / region / "node.pem"),
        "key": str(directory / region / "node-key.pem"),
        "method": method,
        "body": body,
    }
    result = admin.run(
        pod_location(plan, region), [sys.executable, "-I", "-c", _HTTP_SCRIPT], text=json.dumps(params), check=False
    )
    try:
        response: dict[str, Any] = json.loads(result.out)
    except ValueError:
        return {}
    return response


def list_members(admin: LabAdmin) -> list[dict[str, Any]]:
    """Return the `members` of Patroni's /cluster from the first member that responds."""
    for region in admin.plan.regions:
        if entries := call_patroni(admin, region.name, "/cluster").get("members"):
            return list(entries)
    return []


def member_tags(admin: LabAdmin, tag: str) -> list[Any]:
    """Return each member's value of a Patroni tag, or None for a member without it."""
    return [(member.get("tags") or {}).get(tag) for member in list_members(admin)]


def _region_of(member: dict[str, Any]) -> str:
    """Return the region of a Patroni member, which is named POD.REGION."""
    return str(member["name"]).partition(".")[2]


def primary_region(admin: LabAdmin) -> str:
    """Return the primary's region, or "" if there is no primary."""
    leaders = (member for member in list_members(admin) if member.get("role") in ("leader", "primary", "master"))
    return next((_region_of(member) for member in leaders), "")


def standby_regions(admin: LabAdmin) -> Sequence[str]:
    """Return the regions of the standbys."""
    leader = primary_region(admin)
    regions = [_region_of(member) for member in list_members(admin)]
    return [region for region in regions if region != leader]


def has_failed_over(lost: str) -> Confirm:
    """Return a condition that the database has failed over from the region `lost`. It always holds on CockroachDB.

    Patroni must list a leader and a synchronous standby, and no member in `lost`. A lost member stays listed until
    Patroni's TTL expires.
    """

    def confirm(admin: LabAdmin) -> bool:
        if database_of(admin.plan).engine == COCKROACHDB:
            return True
        other = next(region.name for region in admin.plan.regions if region.name != lost)
        members = call_patroni(admin, other, "/cluster").get("members", ())
        roles = {member.get("role") for member in members if member.get("state") in _HEALTHY_STATES}
        is_listed = any(_region_of(member) == lost for member in members)
        return not is_listed and roles >= {"leader", "sync_standby"}

    return confirm


def database_health_error(admin: LabAdmin) -> str:
    """Return why the database is not healthy and fully replicated, or "" if it is."""
    plan = database_of(admin.plan)
    for region in admin.plan.regions:
        for ordinal in range(plan.replicas):
            path = f"/api/v1/namespaces/{plan.namespace(region.name)}/pods/{plan.service}-{ordinal}"
            if not is_ready(admin.get(region.name, path) or {}):
                return f"pod {region.name}/{plan.service}-{ordinal} is not ready"
    if plan.engine == COCKROACHDB:
        return ""
    cluster = list_members(admin)
    if len(cluster) < len(admin.plan.regions):
        return f"{len(cluster)} of {len(admin.plan.regions)} members are known"
    lagging = [
        member["name"] for member in cluster if member.get("state") not in _HEALTHY_STATES or member.get("lag", 0) != 0
    ]
    if lagging:
        return f"{lagging[0]} is lagging or not streaming"
    if len({member.get("timeline") for member in cluster}) != 1:
        return "members are on different timelines"
    if not any(member.get("role") == "sync_standby" for member in cluster):
        return "no standby is synchronous"
    return "" if primary_region(admin) else "there is no primary"


_SQL_SCRIPT = """
import json, psycopg, sys
params = json.load(sys.stdin)
with psycopg.connect(
    host=params["host"], hostaddr="127.0.0.1", port=params["port"], user=params["user"], dbname=params["database"],
    sslmode="require", connect_timeout=5, autocommit=True, **params["certificates"]
) as connection:
    for statement in params["statements"]:
        cursor = connection.execute(statement)
        for row in cursor.fetchall() if cursor.description else ():
            print(json.dumps(row, default=str))
"""
_HTTP_SCRIPT = """
import json, ssl, sys, urllib.error, urllib.request
params = json.load(sys.stdin)
context = ssl.create_default_context(cafile=params["ca"])
context.load_cert_chain(params["certificate"], params["key"])
body = None if params["body"] is None else json.dumps(params["body"]).encode()
request = urllib.request.Request(params["url"], data=body, method=params["method"])
try:
    response = urllib.request.urlopen(request, timeout=5, context=context)
except urllib.error.HTTPError as error:
    response = error
print(response.read().decode())
"""
