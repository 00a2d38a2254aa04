"""Select a cluster's database, describe it, and propose a least-privilege intent for its network policy.

Secrets are not read: a run finds them by their certificates.

The flows are a fixed baseline, or the section from which the add-on generated its policy. `flows.py` then fits
them to the network.
"""

import json
import re
from collections.abc import Mapping, Sequence
from itertools import pairwise

from meshproof.analysis.parsers.cockroach import expanded_start
from meshproof.analysis.policy.model import Direction
from meshproof.cli.draft.document import Entries, Entry, assumed, estimated, merge, observed
from meshproof.cli.draft.flows import PolicyDraft
from meshproof.cli.draft.policies import ClusterPolicies, read_cluster_policies
from meshproof.cli.draft.survey import Survey, labels_of
from meshproof.kube.cluster import KubeObject
from meshproof.kube.database import command_of, database_container, literal_environment, select_database_pods
from meshproof.kube.labels import POLICY_INTENT
from meshproof.logs import ignore_errors
from meshproof.model.facts import POSTGRESQL
from meshproof.model.plan import CLIENT, CLUSTERSET_DOMAIN, DATABASE, REGIONAL_KEYS, DatabasePlan, PolicyPlan
from meshproof.probes.observers.formation.discovery import discover_databases
from meshproof.provision.errors import ProvisionError

CLIENT_LABEL = "app=cockroachdb-client"
ETCD_PORT = 2379


def read_database(survey: Survey, wanted: Sequence[str]) -> None:
    """Find a cluster's database, and store its settings and pods in the survey.

    `wanted` lists the acceptable databases as NAMESPACE[/SERVICE]. If it is empty, any database is accepted.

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
    if match := re.search(rf"\.([a-z0-9.-]+){suffix}", start_flag(survey, "--advertise-host", "--advertise-addr")):
        survey.region["clusterset_id"] = observed(match[1], "the database's advertised address")


def _entries(plan: DatabasePlan) -> Entries:
    container = "the database container"
    entries = {
        "engine": observed(plan.engine, container),
        "ports": observed(dict(zip(("sql", "http", "rpc"), plan.ports, strict=False)), container),
        "service": observed(plan.service, "the pods' headless Service"),
        "public_service": observed(plan.public_service, "the Service with the SQL port"),
        "replicas": observed(plan.replicas, "the StatefulSet, or else the number of pods"),
        "service_account": observed(plan.service_account, "the pods"),
    }
    if plan.certificate_folder != DatabasePlan.certificate_folder:
        entries["certificate_folder"] = observed(plan.certificate_folder, "--certs-dir")
    if plan.operator:
        entries["operator"] = estimated(plan.operator, "by its name; outages scale this Deployment to zero")
    return entries


def locality_region(survey: Survey) -> str:
    """Return the region tier of the database's --locality, or ""."""
    match = re.search(r"(?:^|,)region=([^,]+)", start_flag(survey, "--locality"))
    return match[1] if match and "$" not in match[1] else _mapped_region(survey)


def _mapped_region(survey: Survey) -> str:
    """Return the locality region that the CockroachDB operator's init container derives from a node label, or ""."""
    labels = {node["metadata"]["name"]: labels_of(node) for node in survey.nodes}
    for pod in survey.members:
        for mapping in _locality_mappings(pod):
            value = labels.get(pod["spec"].get("nodeName"), {}).get(str(mapping.get("nodeLabel")))
            if value and mapping.get("localityLabel") == "region":
                return f"{mapping.get('prefix') or ''}{value}"
    return ""


def _locality_mappings(pod: KubeObject) -> list[KubeObject]:
    """Return the `-locality-mappings` of a pod's init containers.

    Source: manifests/crdb_node.go in https://github.com/cockroachdb/cockroachdb-operator.
    """
    containers = pod["spec"].get("initContainers") or ()
    words = [word for container in containers for word in command_of(container)]
    arguments = [text for flag, text in pairwise(words) if flag == "-locality-mappings"]
    with ignore_errors("reading the locality mappings", ValueError, TypeError):
        return [dict(mapping) for text in arguments for mapping in json.loads(text)]
    return []


def start_flag(survey: Survey, *flags: str) -> str:
    """Return the value of one of `flags` in `cockroach start`, with literal variables expanded; "" if it is unset."""
    for pod in survey.members:
        container = database_container(pod["spec"], DatabasePlan())
        variables = literal_environment(container, pod["metadata"]["namespace"])
        with ignore_errors("parsing the database's command", ValueError):
            if start := expanded_start(command_of(container), variables):
                return start.value(*flags)
    return ""


def database_section(regions: Mapping[str, Survey]) -> Entries:
    """Return the `database` section merged from all clusters, or {}. A cluster without the database gets a problem."""
    found = {name: survey for name, survey in regions.items() if survey.members}
    if not found:
        return {}
    section = merge({survey.context: survey.database for survey in found.values()})
    namespaces = {name: survey.members[0]["metadata"]["namespace"] for name, survey in found.items()}
    section["namespaces"] = observed(namespaces, "the pods")
    for key in REGIONAL_KEYS:
        values = {name: survey.database[key].value for name, survey in found.items()}
        others = {name: value for name, value in values.items() if value != section[key].value}
        if others:
            section[f"{key}_by_region"] = observed(others, "remove it if the regions should not differ")
    section["single_region"] = assumed([], "every SQL database must survive a region's loss; list the exceptions")
    for name in regions.keys() - found.keys():
        regions[name].problems.append(f"no database pods were found; add {name} to database.namespaces")
    return section


def policy_section(regions: Mapping[str, Survey], database: Entries) -> PolicyDraft:
    """Draft the `policy` section of the environment file.

    It comes from the annotation on network policies that meshproof installed. Without that, it is a default with the
    roles `database` and `client`.
    """
    survey = next(survey for survey in regions.values() if survey.members)
    clusters = [read_cluster_policies(survey) for survey in regions.values() if survey.members]
    with survey.reading(f"the annotation {POLICY_INTENT}"):
        policies = [policy for cluster in clusters for policy in cluster.objects]
        if intent := _installed_intent(policies):
            return _describe_intent(intent)
    directions = {direction for cluster in clusters for direction in cluster.directions}
    for cluster, located in zip(clusters, (each for each in regions.values() if each.members), strict=True):
        if not cluster.directions:
            located.notes.append("found no network policy that selects the database pods; a run fails without one")
    region_label = _region_label(regions)
    key, value = _database_label(regions, clusters, region_label)
    ports = database["ports"].value
    roles = {
        DATABASE: observed(f"{key}={value}", "the label by which policies or the headless Service select it"),
        CLIENT: assumed(CLIENT_LABEL, "replace it with your clients' label; probe pods get it too"),
    }
    allow = [_flow(DATABASE, DATABASE, list(ports.values())), _flow(CLIENT, DATABASE, [ports["sql"], ports["http"]])]
    if database["engine"].value == POSTGRESQL and (dcs := _dcs_label(survey)):
        roles["dcs"] = observed(dcs, "the etcd pods of Patroni")
        allow.append(_flow(DATABASE, "dcs", [ETCD_PORT], same_region=True))
    label = observed(region_label, "the label of database pods that has their region, if any")
    options = {"region_label": label}
    if Direction.EGRESS not in directions:
        options["ingress_only"] = observed(True, "no policy restricts the database's egress")
    return PolicyDraft(roles, allow, options, has_policies=bool(directions), is_baseline=True)


def _database_label(
    regions: Mapping[str, Survey], clusters: Sequence[ClusterPolicies], region_label: str
) -> tuple[str, str]:
    """Return the (key, value) of the pod label that identifies the role `database` in the drafted `policy` section.

    It is a label by which a network policy selects the database pods, or else one in the headless Service's selector.
    """
    selectors = [_service_selector(survey).items() for survey in regions.values() if survey.members]
    labels = sorted(selectors[0], key=lambda label: (label[0] == region_label, label))
    # A label with the name of a Helm release may differ by region.
    in_all_regions = set(labels).intersection(*selectors)
    if in_all_regions:
        labels = [label for label in labels if label in in_all_regions]
    for key, value in (*labels, *_common_labels(regions)):
        if any(cluster.selects_by(key) for cluster in clusters):
            return key, value
    return labels[0]


def _common_labels(regions: Mapping[str, Survey]) -> list[tuple[str, str]]:
    """Return the (key, value) of the labels that all database pods have.

    These can include `app`, which the selectors of the CockroachDB operator's Services do not use.
    """
    first, *others = (labels_of(pod).items() for survey in regions.values() for pod in survey.members)
    return sorted(set(first).intersection(*others))


def _flow(source: str, target: str, ports: list[int], **options: bool) -> Entry:
    return assumed({"from": source, "to": target, "ports": ports, **options}, "baseline")


def _installed_intent(policies: Sequence[KubeObject]) -> PolicyPlan | None:
    """Return the `policy` section in the policies' annotations, or None. Raises ValueError if invalid or ambiguous."""
    intents = set()
    for policy in policies:
        annotations = policy["metadata"].get("annotations") or {}
        if text := annotations.get(POLICY_INTENT):
            intents.add(PolicyPlan.parse(json.loads(text)))
    if len(intents) > 1:
        raise ValueError("it differs between the policies")
    return next(iter(intents), None)


def _describe_intent(intent: PolicyPlan) -> PolicyDraft:
    source = "the file from which the add-on was installed"
    values = intent.dump()
    roles = {name: observed(role, source) for name, role in values.pop("roles", {}).items()}
    allow = [observed(flow, source) for flow in values.pop("allow", ())]
    options = {key: observed(value, source) for key, value in values.items()}
    return PolicyDraft(roles, allow, options, has_policies=True, is_baseline=False)


def _service_selector(survey: Survey) -> dict[str, str]:
    services = {
        (service["metadata"]["namespace"], service["metadata"]["name"]): service["spec"] for service in survey.services
    }
    return dict(services[survey.members[0]["metadata"]["namespace"], survey.database["service"].value]["selector"])


def _region_label(regions: Mapping[str, Survey]) -> str:
    """Return the key of a database pod label whose value is the region's name, except kubernetes.io keys; or ""."""
    keys = (
        key
        for name, survey in regions.items()
        for pod in survey.members
        for key, value in labels_of(pod).items()
        if value == name and "kubernetes.io/" not in key
    )
    return min(keys, default="")


def _dcs_label(survey: Survey) -> str | None:
    namespace = survey.members[0]["metadata"]["namespace"]
    pods = (pod for pod in survey.pods if pod["metadata"]["namespace"] == namespace and "app" in labels_of(pod))
    return next(
        (f"app={labels_of(pod)['app']}" for pod in pods if pod["spec"]["containers"][0]["name"] == "etcd"), None
    )
