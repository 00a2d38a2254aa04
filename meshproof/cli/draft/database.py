"""Select a cluster's database and describe it. Secrets are not read: a run finds them by their certificates."""

import re
from collections.abc import Mapping, Sequence

from meshproof.analysis.parsers.cockroach import try_parse_start
from meshproof.cli.draft.document import Entries, assumed, estimated, merge, observed
from meshproof.cli.draft.survey import Survey
from meshproof.kube.database import command_of, database_container, select_database_pods
from meshproof.model.plan import CLUSTERSET_DOMAIN, DatabasePlan
from meshproof.probes.observers.formation.discovery import discover_databases
from meshproof.provision.errors import ProvisionError


def read_database(survey: Survey, wanted: Sequence[str]) -> None:
    """Fill in `database` and `members`. `wanted` has NAMESPACE or NAMESPACE/SERVICE, or is empty for any database.

    Raises:
        ProvisionError: several databases match, or none matches `wanted`.
        ApiError: a request failed.
    """
    found = {f"{plan.namespace(survey.context)}/{plan.service}": plan for plan in discover_databases(survey.cluster)}
    if not found and not wanted:
        return
    matching = [name for name in found if not wanted or name in wanted or name.partition("/")[0] in wanted]
    if len(matching) != 1:
        raise ProvisionError(
            "the cluster has several databases" if matching else "no database matches --database",
            where=f"context {survey.context}",
            observed=", ".join(found) or "no database",
            remedy="select one with --database NAMESPACE[/SERVICE]; repeat the option if namespaces differ by cluster",
        )
    plan = found[matching[0]]
    survey.members = select_database_pods(survey.cluster, plan, survey.pods)
    survey.database = _entries(plan)
    suffix = re.escape(f".{plan.service}.{plan.namespace(survey.context)}.svc.{CLUSTERSET_DOMAIN}")
    if match := re.search(rf"\.([a-z0-9.-]+){suffix}", _start_flag(survey, "--advertise-host", "--advertise-addr")):
        survey.region["clusterset_id"] = observed(match[1], "the database's advertised address")


def _entries(plan: DatabasePlan) -> Entries:
    container = "the database container"
    entries = {
        "engine": observed(plan.engine, container),
        "ports": observed(dict(zip(("sql", "http", "rpc"), plan.ports, strict=False)), container),
        "service": observed(plan.service, "the pods' headless Service"),
        "public_service": observed(plan.public_service, "the Service with the SQL port"),
        "replicas": observed(plan.replicas, "the number of pods"),
        "service_account": observed(plan.service_account, "the pods"),
    }
    if plan.certificate_folder != DatabasePlan.certificate_folder:
        entries["certificate_folder"] = observed(plan.certificate_folder, "--certs-dir")
    if plan.operator:
        entries["operator"] = estimated(plan.operator, "by its name; outages scale this Deployment to zero")
    return entries


def locality_region(survey: Survey) -> str:
    """Return the region tier of the database's --locality, or ""."""
    match = re.search(r"(?:^|,)region=([^,]+)", _start_flag(survey, "--locality"))
    return match[1] if match else ""


def _start_flag(survey: Survey, *flags: str) -> str:
    starts = (try_parse_start(command_of(database_container(pod["spec"], DatabasePlan()))) for pod in survey.members)
    return next((start.value(*flags) for start in starts if start), "")


def database_section(regions: Mapping[str, Survey]) -> Entries:
    """Merge the clusters' databases; empty if there is none. A cluster that lacks the database gets a problem."""
    found = {name: survey for name, survey in regions.items() if survey.members}
    if not found:
        return {}
    section = merge({survey.context: survey.database for survey in found.values()})
    namespaces = {name: survey.members[0]["metadata"]["namespace"] for name, survey in found.items()}
    section["namespaces"] = observed(namespaces, "the pods")
    counts = {name: survey.database["replicas"].value for name, survey in found.items()}
    if others := {name: count for name, count in counts.items() if count != section["replicas"].value}:
        section["replicas_by_region"] = observed(others, "the number of pods; remove it if pods are missing")
    section["must_survive"] = assumed([], "list the SQL databases that must survive the loss of a region")
    for name in regions.keys() - found.keys():
        regions[name].problems.append(f"no database pods were found; add {name} to database.namespaces")
    return section
