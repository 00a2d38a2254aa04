"""Select the add-ons of an environment and install them in order. See docs/reference/addons.md."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import assert_never

from meshproof.analysis.dns.stub_zones import CACHE_SECONDS
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.formation.placement import MIN_REGIONS
from meshproof.analysis.routing.calico_objects import RECOMMENDED_REFLECTORS
from meshproof.model.cidr import covers
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.fleet import ClusterHandle
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE, REGIONAL_KEYS, AccessSettings, BgpTopology, DatabasePlan, Plan, RegionPlan
from meshproof.model.quantity import parse_bytes, parse_millicores
from meshproof.provision.addons import calico, cilium, cockroachdb, dns, network_sets, policy, storage
from meshproof.provision.addons.cluster import AddonCluster, Chart, ClusterNode, Installation
from meshproof.provision.addons.credentials import CERTS, DATABASE_CA, ROOT_CERTIFICATE, ensure_credentials, key_of
from meshproof.provision.addons.ownership import check_ownership
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.sections.addons import Addon
from meshproof.provision.environment.sections.provider import CloudSettings
from meshproof.provision.errors import ProvisionError
from meshproof.provision.pki import LIFETIME
from meshproof.provision.steps import Step, StepContext, StepRunner, require_tools

_Unsupported = tuple[Addon, str, str]

STEP_TIMEOUT = 600
"""The timeout of an add-on step in seconds. Most steps wait for image pulls."""

_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"


def selected_addons(environment: Environment) -> list[Addon]:
    """Return the add-ons that the environment file's sections imply and `addons.skip` does not list."""
    database = environment.database is not None and environment.database.engine == "cockroachdb"
    implied: dict[Addon, bool] = {
        "cni": environment.cni is not Cni.NATIVE,
        "dns": True,
        "storage": database,
        "cockroachdb": database,
        "policy": environment.protects_database,
    }
    return [name for name, wanted in implied.items() if wanted and name not in environment.addons.skip]


def pinned_cni_chart(environment: Environment) -> Chart | None:
    """Return the CNI's pinned chart; None if no CNI is installed, or `addons.charts` replaces the chart."""
    if "cni" not in selected_addons(environment):
        return None
    match environment.cni:
        case Cni.CALICO_BGP:
            chart = calico.CHART
        case Cni.CILIUM_CLUSTERMESH:
            chart = cilium.CHART
        case Cni.NATIVE:
            return None
        case _:
            assert_never(environment.cni)
    return None if chart.release in environment.addons.charts else chart


def required_tools(environment: Environment) -> tuple[str, ...]:
    """Return the programs that `install_addons` runs."""
    return ("kubectl", "helm") if {"cni", "cockroachdb"} & set(selected_addons(environment)) else ("kubectl",)


def check_addons(environment: Environment, *, files: bool = True) -> None:
    """Raise `ProvisionError` if a selected add-on does not support a setting of the environment file.

    With `files`, also raise it if a chart, values or licence file is missing, or the licence is unusable.
    """
    for addon, key, expected in _unsupported(environment):
        if addon in selected_addons(environment):
            raise ProvisionError(
                f"the {addon} add-on does not support this value",
                where=key,
                expected=expected,
                remedy=f"change it, or install that part yourself and list {addon} in addons.skip",
            )
    settings = environment.addons
    for path in filter(None, (*settings.charts.values(), *settings.values.values(), settings.license_file)):
        if files and not path.exists():
            raise ProvisionError(f"{path} does not exist", where="addons")
    if files and settings.license_file:
        cockroachdb.read_license(settings.license_file)


def check_design(environment: Environment, *, files: bool = True) -> None:
    """Raise `ProvisionError` if new clusters could not run the add-ons, or would violate an unwaived requirement."""
    check_addons(environment, files=files)
    plan = environment.plan()
    waived = {waiver.requirement for waiver in plan.waivers if waiver.expiry >= datetime.now(UTC).date()}
    for requirement, cause, remedy in _certain_violations(environment):
        if requirement not in waived:
            raise ProvisionError(f"{cause} would violate {requirement}", remedy=f"{remedy}, or add a waiver")
    replicas, smallest = database_of(plan).replicas, min(plan.regions, key=lambda region: region.node_count)
    if "cockroachdb" in selected_addons(environment) and replicas > smallest.node_count:
        raise ProvisionError(
            f"{replicas} database pods need a node each, and node_count is {smallest.node_count}",
            where=smallest.name,
            remedy="add nodes, or lower database.replicas",
        )


def install_addons(
    environment: Environment, clusters: Sequence[ClusterHandle], folder: Path, runner: StepRunner
) -> None:
    """Install the add-ons. Each step runs in all regions at once. Calling it again resumes a failed installation.

    Args:
        environment: the parsed environment file.
        clusters: one for each region, with cluster-admin credentials.
        folder: the state directory. Its `certs` are needed by every later call.
        runner: runs the steps.

    Raises:
        ProvisionError: a tool is missing, the design is unsupported or does not fit the nodes, an add-on would replace
            someone else's installation, or a step failed.
    """
    check_addons(environment)
    require_tools(required_tools(environment))
    plan, selected = environment.plan(), selected_addons(environment)
    handles = {handle.region: handle for handle in clusters}
    installation = Installation(
        plan=plan,
        settings=environment.addons,
        clusters=handles,
        nodes={},
        certs=folder / CERTS,
        python_image=environment.probes.image,
        pod_settings=environment.probes.pod_settings(),
    )
    nodes = runner.run(_steps(installation, "check nodes", partial(_check_nodes, selected), plan.regions))
    installation = replace(installation, nodes={r.name: found for r, found in zip(plan.regions, nodes, strict=True)})
    runner.run(_steps(installation, "check ownership", partial(check_ownership, selected=selected), plan.regions))
    ensure_credentials(plan, installation.certs)
    for addon, name, action in _actions(plan.cni):
        if addon in selected:
            regions = (
                plan.regions[:1] if action in (cockroachdb.initialize, cockroachdb.install_license) else plan.regions
            )
            runner.run(_steps(installation, name, action, regions))


def with_database_access(environment: Environment, folder: Path) -> Environment:
    """Return the environment with root's generated certificate as `database.access`, unless it has a login already."""
    database, certs = environment.database, folder / CERTS
    if database is None or database.access or "cockroachdb" not in selected_addons(environment):
        return environment
    root = certs / ROOT_CERTIFICATE
    access = AccessSettings(user="root", ca_file=certs / DATABASE_CA, certificate=root, key=key_of(root))
    return replace(environment, database=replace(database, access=access))


def _actions(cni: Cni) -> Iterator[tuple[Addon, str, Callable[[AddonCluster], None]]]:
    if cni is Cni.CALICO_BGP:
        yield "cni", "install Calico", calico.install
        yield "cni", "configure BGP", calico.configure_bgp
        yield "cni", "wait for BGP routes", calico.wait_for_routes
    elif cni is Cni.CILIUM_CLUSTERMESH:
        yield "cni", "install Cilium", cilium.install
        yield "cni", "wait for Cluster Mesh", cilium.wait_for_mesh
    yield "dns", "configure CoreDNS", dns.install
    yield "storage", "install StorageClass", storage.install
    yield "cockroachdb", "install CockroachDB", cockroachdb.install
    yield "cockroachdb", "cockroach init", cockroachdb.initialize
    yield "cockroachdb", "wait for CockroachDB", cockroachdb.wait_until_ready
    yield "cockroachdb", "install the licence", cockroachdb.install_license
    if cni is Cni.CALICO_BGP:
        yield "policy", "create pod reader", network_sets.create_reader
        yield "policy", "sync network sets", network_sets.install
        yield "policy", "revoke permanent token", network_sets.revoke_permanent_token
    yield "policy", "apply network policy", policy.install


def _steps[T](
    installation: Installation, name: str, action: Callable[[AddonCluster], T], regions: Sequence[RegionPlan]
) -> list[Step[T]]:
    def run(region: RegionPlan, context: StepContext) -> T:
        return action(AddonCluster(installation, region, context))

    return [Step(name, region.name, partial(run, region), STEP_TIMEOUT) for region in regions]


def _check_nodes(selected: Sequence[Addon], cluster: AddonCluster) -> list[ClusterNode]:
    """Return a cluster's nodes. Raise `ProvisionError` if they are outside `node_cidr`, or too few or small.

    This refuses a wrong or too small cluster before anything is changed.
    """
    region, nodes = cluster.region, []
    for item in cluster.get("nodes").get("items", ()):
        metadata, status = item["metadata"], item["status"]
        internal = (entry["address"] for entry in status.get("addresses", ()) if entry["type"] == "InternalIP")
        if address := next((IPv4Address(text) for text in internal if ":" not in text), None):
            cpu, memory = parse_millicores(status["allocatable"]["cpu"]), parse_bytes(status["allocatable"]["memory"])
            nodes.append(ClusterNode(metadata["name"], address, metadata.get("labels", {}), cpu, memory))
    if not nodes or not all(covers(region.node_cidrs, node.address) for node in nodes):
        raise ProvisionError(
            "this is not the planned cluster",
            expected=f"nodes with an InternalIP in {format_list(region.node_cidrs)}",
            observed=", ".join(f"{node.name} at {node.address}" for node in nodes) or "none",
            remedy="correct the region's context or node_cidr",
        )
    if "cockroachdb" in selected:
        cockroachdb.check_capacity(database_of(cluster.plan), nodes)
    return sorted(nodes, key=lambda node: (_CONTROL_PLANE not in node.labels, node.name))


def _certain_violations(environment: Environment) -> Iterator[tuple[str, str, str]]:
    """Yield (requirement, cause, remedy) for each violation that follows from the environment file alone."""
    selected, budgets, database = selected_addons(environment), environment.budgets, environment.database
    for region in environment.regions:
        if "cni" in selected and (len(region.route_reflector_nodes) or region.node_count) < RECOMMENDED_REFLECTORS:
            cause = f"a single route reflector or clustermesh-apiserver in {region.name}"
            yield "NET-ROUTE-004", cause, "raise node_count or list a second node in route_reflectors"
        if "dns" in selected and region.node_count < 2:
            yield "NET-DNS-014", f"DNS servers on a single node in {region.name}", "raise node_count"
        if environment.embedded_etcd and environment.cni is Cni.CILIUM_CLUSTERMESH and region.node_count < 3:
            yield "MESH-CP-019", f"a single k3s server in {region.name}", "raise node_count to 3"
    if database and "dns" in selected and budgets.dns_change.total_seconds() < CACHE_SECONDS:
        yield "NET-DNS-011", f"the DNS cache of {CACHE_SECONDS} s", "raise budgets.dns_change"
    if "cockroachdb" in selected and len(environment.regions) < MIN_REGIONS:
        yield "DB-FORM-014", "a majority of each range's replicas in one region", f"use {MIN_REGIONS} regions"
    if "cockroachdb" in selected and budgets.certificate >= LIFETIME:
        yield "SEC-TLS-012", f"a CA that is valid for {LIFETIME.days} days", "lower budgets.certificate"
    if database and "cockroachdb" not in (*selected, *environment.addons.skip):
        cause = f"database.engine {database.engine}, which no add-on installs,"
        yield "DB-FORM-004", cause, "install it yourself and list cockroachdb in addons.skip"


def _unsupported(environment: Environment) -> Iterator[_Unsupported]:
    """Yield (add-on, key, supported value) for each setting that an add-on cannot honor."""
    plan = environment.plan()
    database = database_of(plan)
    yield from _unsupported_cni(environment, plan)
    yield from _unsupported_resolvers(plan)
    yield from _unsupported_database_traffic(plan, database)
    yield from _unsupported_address_ranges(plan)
    yield from _unsupported_roles(plan, database)
    yield from _unsupported_zones(plan, database)
    yield from _unsupported_database(database)


def _installable_encapsulations(cni: Cni) -> tuple[Encapsulation, ...]:
    match cni:
        case Cni.CALICO_BGP:
            return Encapsulation.IPIP, Encapsulation.NONE
        case Cni.CILIUM_CLUSTERMESH:
            return Encapsulation.VXLAN, Encapsulation.GENEVE
        case Cni.NATIVE:
            return ()


def _unsupported_cni(environment: Environment, plan: Plan) -> Iterator[_Unsupported]:
    if plan.encapsulation not in (supported := _installable_encapsulations(plan.cni)):
        yield "cni", "cni.encapsulation", " or ".join(encapsulation.value for encapsulation in supported)
    elif plan.encapsulation is Encapsulation.NONE and isinstance(environment.provider, CloudSettings):
        yield "cni", "cni.encapsulation", "ipip, because the VPCs that meshproof creates do not route Calico's blocks"
    if plan.bgp is not BgpTopology.ROUTE_REFLECTORS:
        yield "cni", "cni.bgp", BgpTopology.ROUTE_REFLECTORS.value
    if plan.cni is Cni.CALICO_BGP and len({region.as_number for region in plan.regions}) < len(plan.regions):
        yield "cni", "regions[].as_number", "a different ASN in each region"
    if plan.encrypted:
        yield "cni", "cni.encryption", "none"
    for key in ("tunnel_port", "cross_subnet", "namespace", "federation", "overhead"):
        if getattr(plan.cni_settings, key):
            yield "cni", f"cni.{key}", "the default"
    if plan.cni is Cni.CALICO_BGP and any(region.block_size < 20 for region in plan.regions):
        yield "cni", "regions[].block_size", "20 to 32"
    if plan.cni is Cni.CILIUM_CLUSTERMESH and any(region.block_size > 28 for region in plan.regions):
        yield "cni", "regions[].block_size", "at most 28, because Cilium gives each node only one block"


def _unsupported_resolvers(plan: Plan) -> Iterator[_Unsupported]:
    if (plan.dns.namespace, plan.dns.deployment) != (dns.NAMESPACE, "coredns"):
        yield "dns", "dns.namespace, dns.deployment", "the defaults"
    if any(region.node_local_dns for region in plan.regions):
        yield "dns", "regions[].node_local_dns", "unset"


def _unsupported_database_traffic(plan: Plan, database: DatabasePlan) -> Iterator[_Unsupported]:
    ends = [(DATABASE, region.name) for region in plan.regions]
    if plan.policy and any(database.rpc_port not in plan.policy.ports(a, b) for a in ends for b in ends):
        yield "policy", "policy.allow", f"port {database.rpc_port} between the database pods of all regions"


def _unsupported_address_ranges(plan: Plan) -> Iterator[_Unsupported]:
    if len(plan.pod_cidrs) > len(plan.regions):
        yield "cni", "regions[].pod_cidr", "one CIDR per region"
        if plan.cni is Cni.CALICO_BGP:
            yield "policy", "regions[].pod_cidr", "one CIDR per region"
    if plan.cni is Cni.CILIUM_CLUSTERMESH and plan.services_routed:
        yield "cni", "cni.services_routed", "false"


def _unsupported_roles(plan: Plan, database: DatabasePlan) -> Iterator[_Unsupported]:
    if plan.policy and plan.cni is not Cni.CILIUM_CLUSTERMESH and any(flow.dns_names for flow in plan.policy.external):
        yield "policy", "policy.roles.*.dns_name", "a cidr instead, because only Cilium matches DNS names"
    if plan.policy and plan.cni is Cni.NATIVE and any(role.service_account for role in plan.policy.roles):
        yield "policy", "policy.roles.*.service_account", "unset, because NetworkPolicy cannot match it"
    for role in plan.policy.roles if plan.policy else ():
        # The policy admits no label from every namespace, and a run takes a role only where the file places it.
        if role.name != DATABASE and not role.namespaces:
            yield "policy", f"policy.roles.{role.name}.namespace", "the namespaces of the role's pods"
        if role.name == DATABASE and role.namespaces and {name for _, name in database.namespaces} - {*role.namespaces}:
            yield "policy", "policy.roles.database.namespace", "unset, or the database's namespaces in all regions"
        if role.name == DATABASE and role.service_account and role.service_account != database.service_account:
            yield "cockroachdb", "policy.roles.database.service_account", f"unset, or {database.service_account}"


def _unsupported_zones(plan: Plan, database: DatabasePlan) -> Iterator[_Unsupported]:
    if plan.uses_clusterset:
        yield "dns", "regions[].clusterset_id", "unset"
        yield "cockroachdb", "regions[].clusterset_id", "unset"
    elif len({database.zone(region.name) for region in plan.regions}) < len(plan.regions):
        yield "dns", "database.namespaces", "a different namespace in each region, or a different cluster_domain"


def _unsupported_database(database: DatabasePlan) -> Iterator[_Unsupported]:
    if not database.service[0].isalpha() or len(database.service) > 52:
        yield "cockroachdb", "database.service", "a letter first, and at most the 52 characters of a StatefulSet's name"
    if database.public_service != f"{database.service}-public":
        yield "cockroachdb", "database.public_service", f"{database.service}-public"
    if database.certificate_folder != DatabasePlan.certificate_folder:
        yield "cockroachdb", "database.certificate_folder", DatabasePlan.certificate_folder
    for key in REGIONAL_KEYS:
        if getattr(database, f"{key}_by_region"):
            yield "cockroachdb", f"database.{key}_by_region", f"the same {key} in every region"
    if database.operator:
        yield "cockroachdb", "database.operator", "no operator"
    if database.ports != (database.sql_port, database.console_port):
        yield "cockroachdb", "database.ports", "one port for SQL and RPC, and one for HTTP"
