"""Survey the clusters and assemble the environment file."""

import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

from meshproof.analysis.cni_state import ETCD_ROLE
from meshproof.cli.draft.bgp import relate_bgp
from meshproof.cli.draft.cidrs import (
    IPV6_PODS,
    compare_addresses,
    estimate_cidrs,
    has_ipv6_pods,
    omit_remote_pools,
    read_addresses,
)
from meshproof.cli.draft.cni import propose_identities, read_cni
from meshproof.cli.draft.database import database_section, locality_region, policy_section, read_database
from meshproof.cli.draft.dns import read_dns, relate_dns
from meshproof.cli.draft.document import MISSING, Entries, Entry, assumed, comment, merge, observed, one_line, render
from meshproof.cli.draft.flows import PolicyDraft, fit_flows
from meshproof.cli.draft.lists import CachingCluster
from meshproof.cli.draft.survey import K3S_ARGUMENTS, REGION_LABEL, Survey, SurveyedClusters
from meshproof.cli.draft.unsupported import describe_unsupported, published_domains
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.model.cni import Cni
from meshproof.model.fleet import Fleet
from meshproof.model.plan import GCP_MTU, Budgets, RegionPlan, UnderlayPlan
from meshproof.model.section import keys
from meshproof.model.tier import DECLARABLE
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.provision.environment.errors import EnvironmentFileError
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.model import Environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.providers.attach import cluster_handles

CLOUDS = {"aws": "aws", "azure": "azure", "gce": "gcp"}
"""`underlay.cloud` by the scheme of a Node's providerID."""


_CONTEXT_PREFIX = re.compile(r"^(arn:.*:cluster/|gke_.*_|.*@)")
"""The account, project or user that aws, gcloud, eksctl and kubeadm put before the cluster's name."""

_HEADER = """\
# Drafted by `meshproof init`. A run treats this file as the design, so a misconfiguration that was copied here passes.
# Compare each value with your design. "Environment file" in the manual describes all keys.
#   observed   read from the clusters
#   estimated  not exposed by the Kubernetes API; replace it with the real value
#   assumed    a default that does not come from the clusters"""
_UNDERLAY = """\
  # cloud_facts: aws                      # or azure, or a file: verifies VPC routes and security groups
  # probe_traffic: true                   # with native routing: fail if firewalls allow only the database and DNS"""
_ACCESS = """\
  # A run exits with 11 without SQL access. Run `cockroach cert create-client root`, and uncomment these lines.
  # access:
  #   user: root
  #   ca_file: ~/.meshproof/certs/ca.crt
  #   certificate: ~/.meshproof/certs/client.root.crt
  #   key: ~/.meshproof/certs/client.root.key"""
_CANARIES = """\
  # Outages, `watch` and the stop condition measure your own tables only through these read-only queries.
  # canaries:
  #   orders: {database: shop, query: SELECT id FROM orders LIMIT 1}"""
_POLICY = (
    "A least-privilege baseline, less what your policies deny. A run reports any other flow that they "
    "allow to or from the database. Add a role and a flow for each one that you intend, such as metrics "
    "({namespace: monitoring, service_account: prometheus}) or backups ({cidr: 203.0.113.0/24}, or a dns_name)."
)
_NO_LOGIN = (
    "A run will exit with 11, because it needs SQL access to verify survival: pass --certs-dir, or set database.access."
)
_OPT_INS = """\
# Each of these enables more checks. See "Verify existing clusters" in the manual.
# ssh: {user: ubuntu, identity_file: ~/.ssh/mesh}
# egress: {address: 198.51.100.10, port: 80}
# outside: {command: [ssh, probe@vantage.example.net]}
# probes: {capture: true, workload_access: send}  # tier node-access; a namespaced policy needs workload_access"""


@dataclass(frozen=True)
class Draft:
    """The text of an environment file.

    Attributes:
        problems: what the user must complete.
        unsupported: why meshproof cannot verify the design of these clusters.
        notes: the missing steps of the set-up, and how the flows differ from the baseline.
    """

    text: str
    problems: tuple[str, ...]
    unsupported: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


def draft_environment(
    clusters: Sequence[Cluster],
    name: str,
    *,
    kubeconfig: Path | None = None,
    databases: Sequence[str] = (),
    tier: str = "probes",
    login: Mapping[str, str] | None = None,
) -> Draft:
    """Read the clusters and draft an environment file. After a failed read, the draft may not be valid.

    `tier` and `login` are the values of the keys `tier` and `database.access`.

    Raises:
        ProvisionError: the clusters have different CNIs, or not exactly one database matches `databases`.
    """
    surveys = _survey_all([cast(Cluster, CachingCluster(cluster.region, cluster)) for cluster in clusters], databases)
    _require_one_cni(surveys)
    omit_remote_pools(surveys)
    estimate_cidrs(surveys)
    compare_addresses(surveys)
    relate_bgp(surveys)
    relate_dns(surveys)
    _relate_ipv6(surveys)
    _compare_localities(surveys)
    _count_remotes(surveys)
    top = {"name": Entry(name)} | ({"kubeconfig": Entry(str(kubeconfig))} if kubeconfig else {})
    top["tier"] = Entry(tier, f"what a run may do: {', '.join(DECLARABLE)}; `meshproof doctor` compares them")
    if any(survey.node_values(K3S_ARGUMENTS) and survey.node_values(ETCD_ROLE) for survey in surveys):
        top["embedded_etcd"] = observed(True, "k3s nodes with the etcd role")
    regions = _name_regions(surveys)
    propose_identities(surveys)
    database = database_section(regions)
    sections = [list(render(top)), *_sections(regions, database, login or {})]
    flow_notes: tuple[str, ...] = ()
    if database:
        policy = _fitted_policy(policy_section(regions, database), sections, regions)
        sections.append(_policy_lines(policy))
        flow_notes = (*map(one_line, policy.notes), *([] if login else [_NO_LOGIN]))
    notes = (*(one_line(f"{survey.context}: {note}") for survey in surveys for note in survey.notes), *flow_notes)
    problems = tuple(one_line(f"{survey.context}: {problem}") for survey in surveys for problem in survey.problems)
    todo = [line for problem in problems for line in comment(f"TODO: {problem}")]
    unsupported = tuple(map(one_line, describe_unsupported(surveys)))
    blocks = ([_HEADER], *map(comment, unsupported), todo, *sections, [_OPT_INS])
    return Draft(_join(blocks), problems, unsupported, notes)


def load_draft(text: str) -> Environment:
    """Parse and validate a draft. Raises EnvironmentFileError, or OSError if no temporary file can be written."""
    with TemporaryDirectory() as folder:
        (copy := Path(folder, "draft.yaml")).write_text(text, encoding="utf-8")
        return load_environment(copy, kubeconfigs=False)


def _join(blocks: Iterable[Sequence[str]]) -> str:
    return "\n\n".join("\n".join(block) for block in blocks if block) + "\n"


def _fitted_policy(policy: PolicyDraft, sections: list[list[str]], regions: Mapping[str, Survey]) -> PolicyDraft:
    """Return the drafted `policy` section, adjusted to what the clusters' network policies allow."""
    if not policy.has_policies:
        return policy
    try:
        environment = load_draft(_join([*sections, _policy_lines(policy)]))
    except EnvironmentFileError, OSError:  # the command reports that for the whole file
        return policy
    fleet = Fleet(environment.plan(), environment.provider.kind, cluster_handles(environment), frozenset())
    return fit_flows(policy, fleet, read_policies(SurveyedClusters(fleet, regions)))


def _policy_lines(policy: PolicyDraft) -> list[str]:
    lines = list(render({"policy": {"roles": policy.roles, "allow": policy.allow, **policy.options}}))
    return [line for text in (_POLICY, *policy.notes) for line in comment(text)] + lines


def dns_label(text: str) -> str:
    """Convert text to an RFC 1123 label. Long text keeps its end, because an EKS ARN ends in the cluster's name."""
    return re.sub(r"[^a-z0-9]+", "-", text.lower())[-63:].strip("-")


def _survey_all(clusters: Sequence[Cluster], databases: Sequence[str]) -> list[Survey]:
    """Read all clusters, and return a survey of each.

    If any has Cluster Mesh, those that seem to use native routing are read again as members of that mesh, because
    Cilium without a tunnel looks the same as native routing.
    """
    surveys = [survey for _, survey in map_concurrently(partial(_survey, databases=databases), clusters)]
    kinds = [survey.cni.get("kind", MISSING).value for survey in surveys]
    if Cni.CILIUM_CLUSTERMESH.value not in kinds:
        return surveys
    return [
        _survey(survey.cluster, databases, in_cluster_mesh=True) if kind == Cni.NATIVE.value else survey
        for survey, kind in zip(surveys, kinds, strict=True)
    ]


def _survey(cluster: Cluster, databases: Sequence[str], *, in_cluster_mesh: bool = False) -> Survey:
    survey = Survey(cluster, region={"context": Entry(cluster.region)}, in_cluster_mesh=in_cluster_mesh)
    survey.read_inventory()
    if survey.nodes:
        survey.region["node_count"] = observed(
            len(survey.nodes), "Nodes; for limits, enter the minimum and add max_node_count"
        )
    with survey.reading("the service CIDR"):
        read_addresses(survey)
    if survey.pods:
        with survey.reading("the CNI's configuration"):
            read_cni(survey)
    if survey.pods and survey.services:
        with survey.reading("the DNS configuration"):
            read_dns(survey)
        with survey.reading("the database"):
            read_database(survey, databases)
    if domains := published_domains(survey):
        survey.notes.append(
            f"names in *{domains[0]}, from ExternalDNS, are not verified; the DNS checks use cluster DNS"
        )
    return survey


def _require_one_cni(surveys: Sequence[Survey]) -> None:
    kinds = {survey.context: survey.cni["kind"].value for survey in surveys if "kind" in survey.cni}
    if len(set(kinds.values())) > 1:
        raise ProvisionError(
            "the clusters have different CNIs, which is not supported",
            observed=", ".join(f"{kind} in {context}" for context, kind in kinds.items()),
            remedy="check the contexts, and that the CNI's pods are running in every cluster",
        )


def _relate_ipv6(surveys: Sequence[Survey]) -> None:
    if not all(IPV6_PODS in survey.region for survey in surveys):
        for survey in filter(has_ipv6_pods, surveys):
            survey.region.pop(IPV6_PODS, None)
            survey.problems.append(f"pods have IPv6 addresses; to verify them, set {IPV6_PODS} in every region")


def _compare_localities(surveys: Sequence[Survey]) -> None:
    """Add a problem to each survey whose database's --locality names the region of another cluster's nodes.

    A run would not notice that two regions' localities are swapped.
    """
    regions = {name for survey in surveys for name in survey.node_values(REGION_LABEL)}
    for survey in surveys:
        if (own := survey.node_values(REGION_LABEL)) and (locality := locality_region(survey)) in regions - own - {""}:
            survey.problems.append(f"the database's --locality has region={locality}, but the Nodes are in {min(own)}")


def _count_remotes(surveys: Sequence[Survey]) -> None:
    """Record a problem for a cluster that is meshed with more clusters than the drafted environment file lists."""
    for survey in surveys:
        for kind, names in survey.remotes.items():
            if len(names) >= len(surveys):
                survey.problems.append(
                    f"{kind} name {len(names)} other clusters ({', '.join(sorted(names))}), but this file has "
                    f"{len(surveys)} in all; pass --context for every cluster of the mesh"
                )
                return


def _name_regions(surveys: Sequence[Survey]) -> dict[str, Survey]:
    """Name the regions, and return the surveys by region name.

    The names come from the first source that gives each cluster a different one: the database's --locality, a node
    label, the context, a number. Localities come first because DB-FORM-003 compares them with the region names.
    """
    sources = (
        [observed(locality_region(survey), "the database's --locality") for survey in surveys],
        [observed(min(survey.node_values(REGION_LABEL), default=""), REGION_LABEL) for survey in surveys],
        [assumed(dns_label(_CONTEXT_PREFIX.sub("", survey.context)), "the context") for survey in surveys],
        [assumed(dns_label(survey.context), "the context") for survey in surveys],
        [assumed(f"region-{index + 1}", "the order of the contexts") for index in range(len(surveys))],
    )
    for entries in sources:
        if len({entry.value for entry in entries if entry.value == dns_label(entry.value)} - {""}) == len(surveys):
            break
    for survey, entry in zip(surveys, entries, strict=True):
        survey.region["name"] = entry
    return {survey.region["name"].value: survey for survey in surveys}


def _sections(regions: Mapping[str, Survey], database: Entries, login: Mapping[str, str]) -> Iterator[list[str]]:
    surveys = list(regions.values())
    yield [*render({"cni": {"kind": MISSING} | merge({survey.context: survey.cni for survey in surveys})})]
    yield [*render({"regions": [_region(survey) for survey in surveys]})]
    yield [*render({"underlay": _underlay(surveys)}), _UNDERLAY]
    yield [*render({"dns": merge({survey.context: survey.dns for survey in surveys})})]
    rtt = assumed(f"{Budgets.rtt.total_seconds() * 1000:g}ms", "a longer round trip between pods fails the run")
    yield [*render({"budgets": {"rtt": rtt}})]
    if not database:
        yield comment("No CockroachDB pods were found, so the database and its network policy are not verified.")
        return
    access = {key: Entry(value) for key, value in login.items()}
    yield [*render({"database": {**database, "access": access}}), _CANARIES, *([] if login else [_ACCESS])]


def _region(survey: Survey) -> Entries:
    required = {key for key, field in keys(RegionPlan).items() if field.default is dataclasses.MISSING}
    return {key: survey.region.get(key, MISSING) for key in keys(RegionPlan) if key in {*survey.region, *required}}


def _underlay(surveys: Sequence[Survey]) -> Entries:
    nodes = [node for survey in surveys for node in survey.nodes]
    clouds = {CLOUDS.get(node["spec"].get("providerID", "").partition(":")[0]) for node in nodes}
    mtu = GCP_MTU if "gcp" in clouds else UnderlayPlan.path_mtu
    cloud = clouds.pop() if len(clouds) == 1 else None
    entries = {
        "cloud": observed(cloud, "the Nodes' providerID") if cloud else assumed("other", "or aws, azure, gcp"),
        "path_mtu": assumed(mtu, "the usual MTU between regions"),
    }
    if cloud and not any(survey.node_values("node-role.kubernetes.io/control-plane") for survey in surveys):
        entries["open_ports"] = assumed([], "the nodes of managed clusters need no SSH access")
    return entries
