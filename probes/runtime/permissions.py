"""Kubernetes API permissions: their types, and those for probe pods and outages. Observers declare their own."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from meshproof.analysis.formation.members import database_of
from meshproof.kube.labels import LEASE_NAME, LEASE_NAMESPACE
from meshproof.model.cni import CALICO, CILIUM, Cni
from meshproof.model.disruption import TIGERA_OPERATOR
from meshproof.model.fleet import Capability, Fleet, OutageMode
from meshproof.probes.runtime.workloads import client_namespace

CALICO_GROUPS = CALICO.api_groups
"""Calico's objects are read in whichever of the two groups the cluster serves."""

CALICO_NAMESPACES = (CALICO.namespace, "kube-system")
"""The namespace of calico-node in an operator installation and in a manifest installation."""

OPERATOR_GROUP = "operator.tigera.io"


RBAC_GROUP = "rbac.authorization.k8s.io"
_LEASE_GROUP = "coordination.k8s.io"

(CILIUM_GROUP,) = CILIUM.api_groups
CILIUM_CONFIG = "cilium-config"
CILIUM_GLOBAL_NAMESPACE = "clustermesh.cilium.io/global"

POD_SELECTING = (
    ("", "services"),
    ("", "replicationcontrollers"),
    ("apps", "daemonsets"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "jobs"),
    ("policy", "poddisruptionbudgets"),
)
"""API group and resource of the kinds that send traffic to, adopt or count the pods that they select."""

VERIFIER_ACCOUNT, DISRUPTOR_ACCOUNT, TIMER_ACCOUNT = "verifier", "disruptor", "outage-timer"


@dataclass(frozen=True)
class RbacRule:
    """One RBAC permission.

    Attributes:
        group: the API group; "" for core.
        resource: the plural, with any subresource ("pods/exec").
        namespace: None for cluster scope.
        purpose: completes "needed ..." in messages.
        name: the resource name that it is restricted to, if any.
        optional: a run starts without it, and only the checks that use it are not tested.
    """

    verb: str
    group: str
    resource: str
    namespace: str | None
    purpose: str
    name: str | None = None
    optional: bool = False

    def __str__(self) -> str:
        kind = f"{self.resource}.{self.group}" if self.group else self.resource
        target = f"{kind}/{self.name}" if self.name else kind
        scope = f"in namespace {self.namespace}" if self.namespace else "at the cluster scope"
        return f"{self.verb} {target} {scope}"


@dataclass(frozen=True)
class FeatureRole:
    """The RBAC rules that one feature needs, granted to the run's ServiceAccount or to the outage timer's."""

    name: str
    rules: tuple[RbacRule, ...]
    for_timer: bool = False


@dataclass(frozen=True)
class DatabaseNames:
    """The names of a cluster's database objects, to which outages are restricted. None stands for any name.

    Attributes:
        secrets: the Secrets that the pods mount. If None, the environment file's node and client Secrets are assumed.
        config_maps: the ConfigMaps that hold the database's `--join` list, which every run reads.
        needed_config_maps: (namespace, name) of the ConfigMaps that the database, DNS and the CNI need to start.
    """

    stateful_sets: tuple[str | None, ...] = (None,)
    pods: tuple[str | None, ...] = (None,)
    secrets: tuple[str, ...] | None = None
    config_maps: tuple[str, ...] = ()
    needed_config_maps: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True)
class RbacScope:
    """The environment and the region for which RBAC rules are built, without contacting the cluster."""

    fleet: Fleet
    region: str
    agents_namespace: str | None = None
    names: DatabaseNames = DatabaseNames()

    @property
    def cni(self) -> Cni:
        """The planned CNI."""
        return self.fleet.plan.cni

    @property
    def cni_namespace(self) -> str:
        """The namespace of the CNI's agents: `agents_namespace`, or the planned one. Native routing has none."""
        return self.agents_namespace or self.fleet.plan.cni_settings.namespace or self.cni.mesh.namespace

    @property
    def database_namespace(self) -> str:
        """The database's namespace in this cluster."""
        return database_of(self.fleet.plan).namespace(self.region)

    @property
    def policy_namespace(self) -> str | None:
        """The namespace of the policy test pods; None if policy is not verified."""
        policy = self.fleet.plan.policy
        return (policy.namespace or self.fleet.probe_namespace) if policy and self.has(Capability.POLICY) else None

    def has(self, *capabilities: Capability) -> bool:
        """Return whether all of these capabilities are enabled, and allowed by the access tier."""
        return self.fleet.effective_capabilities.issuperset(capabilities)


def installed_name(installation: str, name: str) -> str:
    """Return `name` with the namespace `installation` appended, unless that is the default, "meshproof".

    Installations in different namespaces then do not replace each other's objects.
    """
    return name + ("" if installation == "meshproof" else f"-{installation}")


def own_priority_class(fleet: Fleet) -> str:
    """Return the name of the PriorityClass that probe pods have unless the environment file names another."""
    return installed_name(fleet.probe_namespace, "meshproof-probes")


BASE_RULES = (
    RbacRule("list", "", "pods", None, "to find the CNI's agents and the probe pods"),
    RbacRule("get", "", "namespaces", None, "to check whether the probe namespace exists"),
    RbacRule("create", "authorization.k8s.io", "selfsubjectaccessreviews", None, "for the RBAC preflight check"),
)
"""The permissions that the preflight check itself needs."""

VIEW_RULES = tuple(
    RbacRule("watch", "", resource, None, "to follow changes without listing again", optional=True)
    for resource in ("nodes", "pods", "services")
)


def run_roles(scope: RbacScope) -> Iterator[FeatureRole]:
    """Yield the RBAC roles for the preflight check, the probe pods and outages. Observers declare their own."""
    fleet, namespace = scope.fleet, scope.fleet.probe_namespace
    yield FeatureRole("verifier", (*BASE_RULES, *VIEW_RULES))
    if scope.has(Capability.PROBE_PODS):
        purpose, name = "to give probe pods the lowest priority", own_priority_class(fleet)
        priority = RbacRule("get", "scheduling.k8s.io", "priorityclasses", None, purpose, name, optional=True)
        yield FeatureRole("prober", (*probe_rules(namespace), *selector_rules(namespace), priority))
        if (clients := client_namespace(fleet, scope.region)) != namespace:
            yield FeatureRole("client-prober", probe_rules(clients) + selector_rules(clients))
    if scope.has(Capability.DISRUPTION):
        yield from _disruption_roles(scope)
    else:
        purpose = "to report an outage that a killed run has left"
        yield FeatureRole(
            "lease", (RbacRule("get", _LEASE_GROUP, "leases", LEASE_NAMESPACE, purpose, LEASE_NAME, optional=True),)
        )


def _disruption_roles(scope: RbacScope) -> Iterator[FeatureRole]:
    fleet, namespace = scope.fleet, scope.fleet.outage_namespace
    rules = (*_database_outage_rules(scope), *_shared_outage_rules(scope))
    yield FeatureRole("disruptor", (*_precondition_rules(scope), *rules))
    purpose = "to keep other disruptive runs out, and to record rollbacks"
    yield FeatureRole(
        "lease", _allow("get create update delete", _LEASE_GROUP, "leases", LEASE_NAMESPACE, purpose, LEASE_NAME)
    )
    if scope.has(Capability.NODE_DISRUPTION) and not fleet.chosen_outages:
        yield FeatureRole("drain-disruptor", drain_rules(fleet.probe_namespace))
    if (tests := scope.policy_namespace) and not fleet.chosen_outages:
        purpose = "for a temporary policy that selects one test pod"
        yield FeatureRole(
            "temporary-policy", _allow("create delete", "networking.k8s.io", "networkpolicies", tests, purpose)
        )
    dry_run = RbacRule("create", "", "pods", namespace, "for a dry run of the pods of an outage")
    if has_partitions(fleet, scope.region):
        purpose = "to partition a region (outages.partition_image)"
        jobs = _allow("create delete list patch", "batch", "jobs", namespace, purpose)
        daemon_sets = RbacRule("create", "apps", "daemonsets", namespace, purpose)
        yield FeatureRole("partition", (*jobs, daemon_sets, dry_run, *_exec_rules(namespace, purpose)))
    if has_timers(fleet, scope.region):
        purpose = "for the Job that scales a workload back if the runner is lost (outages.timer)"
        jobs = _allow("create delete list", "batch", "jobs", namespace, purpose)
        account = RbacRule("get", "", "serviceaccounts", namespace, purpose, TIMER_ACCOUNT)
        yield FeatureRole("outage-timer", (*jobs, dry_run, account))
        yield FeatureRole("scale-back", tuple(r for r in rules if r.group == "apps"), for_timer=True)


def has_partitions(fleet: Fleet, region: str) -> bool:
    """Return whether a disruptive run may start the pods that partition a region's network from other regions."""
    return bool(fleet.partition_image) and fleet.may_inject(region, OutageMode.ISOLATION, OutageMode.ONE_WAY)


def has_timers(fleet: Fleet, region: str) -> bool:
    """Return whether a disruptive run may start outage timers in a region."""
    return fleet.outage_timer and fleet.may_inject(region, OutageMode.PODS)


def _precondition_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the read permissions for checking that a database outage is safe. Surviving regions need them too."""
    if not scope.has(Capability.DATABASE_PODS):
        return
    namespace, purpose = scope.database_namespace, "to confirm that the data outlasts its pod"
    yield RbacRule("list", "", "persistentvolumeclaims", namespace, purpose)
    yield RbacRule("get", "", "persistentvolumes", None, purpose)
    yield from _allow("get watch", "", "pods", namespace, "to confirm that a killed container has died")
    yield RbacRule("list", "apps", "statefulsets", namespace, "to detect an operator or a pending rollout")
    if scope.fleet.provider != "attach":
        yield RbacRule("get", "", "pods/log", namespace, "to save the logs of pods that do not recover")


def _database_outage_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the permissions to kill, delete and scale the database, and to stop an operator that would undo that."""
    if not scope.has(Capability.DATABASE_PODS):
        return
    namespace, may_inject = scope.database_namespace, partial(scope.fleet.may_inject, scope.region)
    for pod in scope.names.pods:
        if may_inject(OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN, OutageMode.POWER):
            yield RbacRule("delete", "", "pods", namespace, "to recreate a database pod", pod)
        if may_inject(OutageMode.PODS, OutageMode.POD_EACH):
            yield from _exec_rules(namespace, "to kill the processes of a database pod", pod)
    if may_inject(OutageMode.PODS, OutageMode.POD_EACH):
        yield from _mounted_secret_rules(scope)
    if may_inject(OutageMode.PODS):
        for name in scope.names.stateful_sets:
            yield from _scale_rules("statefulsets", namespace, name)
        if operator := database_of(scope.fleet.plan).operator_in(scope.region):
            yield from _scale_rules("deployments", *operator)


def _mounted_secret_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the optional permissions to read the database pods' Secrets. Without them, a kill is refused.

    They reveal nothing new, because exec into these pods shows the same Secrets.
    """
    if scope.has(Capability.SECRETS):  # that tier lists them all
        return
    database, names = database_of(scope.fleet.plan), scope.names.secrets
    purpose = "to confirm that a killed pod can start again"
    for name in (database.node_secret, database.client_secret) if names is None else names:
        yield RbacRule("list", "", "secrets", scope.database_namespace, purpose, name, optional=True)


def _shared_outage_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the permissions to restart and scale DNS and the CNI."""
    fleet, dns = scope.fleet, scope.fleet.plan.dns
    of_cni = scope.cni.has_mesh and scope.has(Capability.CNI_DISRUPTION)
    if of_cni and fleet.may_inject(scope.region, OutageMode.ROUTING):
        yield from _allow("delete watch", "", "pods", scope.cni_namespace, "to restart the routing agent of a node")
    if fleet.chosen_outages:
        return
    if scope.has(Capability.DNS_DISRUPTION):
        yield RbacRule("delete", "", "pods", dns.namespace, "to restart a DNS server")
        yield from _scale_rules("deployments", dns.namespace, dns.deployment)
    if of_cni:
        yield from _scale_rules("deployments", scope.cni_namespace, scope.cni.mesh.control_plane)
        if (scope.cni, scope.cni_namespace) == (Cni.CALICO_BGP, CALICO.namespace):
            yield from _scale_rules("deployments", *TIGERA_OPERATOR)


def _scale_rules(resource: str, namespace: str, name: str | None) -> Iterator[RbacRule]:
    purpose = f"to stop {name or 'the database'} for an outage"
    yield from _allow("get update", "apps", f"{resource}/scale", namespace, purpose, name)
    purpose = "to find what would undo the outage, and to roll back only its own change"
    yield RbacRule("get", "apps", resource, namespace, purpose, name)


def drain_rules(namespace: str, node: str | None = None) -> tuple[RbacRule, ...]:
    """Return the permissions to cordon a node (any, if None) and to evict the probe pods in `namespace`."""
    return (
        # RBAC has no narrower permission for cordoning, but a role can restrict it to named nodes.
        RbacRule("patch", "", "nodes", None, "to cordon a node temporarily", node, optional=True),
        RbacRule("create", "", "pods/eviction", namespace, "to evict a probe pod from a node", optional=True),
    )


def agent_exec_rules(scope: RbacScope) -> tuple[RbacRule, ...]:
    """Return the permissions to exec into the CNI's agents, if there are any and the tier allows it."""
    allowed = scope.cni.has_mesh and scope.has(Capability.CNI_AGENTS)
    return _exec_rules(scope.cni_namespace, "to query the CNI's agents") if allowed else ()


def database_exec_rules(scope: RbacScope) -> tuple[RbacRule, ...]:
    """Return the permissions to exec into the database's pods, if there are any and the tier allows it."""
    allowed = scope.has(Capability.DATABASE_PODS, Capability.SECRETS)
    return _exec_rules(scope.database_namespace, "to inspect the database's pods from inside") if allowed else ()


def selector_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to list the Services, controllers and disruption budgets that could select a pod."""
    purpose = "to make sure that nothing selects a test pod by its labels"
    return tuple(RbacRule("list", group, resource, namespace, purpose) for group, resource in POD_SELECTING)


def probe_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to manage probe pods and exec into them, except `list pods`, which is in `BASE_RULES`."""
    pods = _allow("create delete get watch", "", "pods", namespace, "to start, watch and remove probe pods")
    purpose = "for the owner with which Kubernetes deletes the probe pods of a killed run"
    owners = _allow("create delete get", "batch", "jobs", namespace, purpose)
    owners += _allow("create get", "", "podtemplates", namespace, purpose)
    quotas = RbacRule("list", "", "resourcequotas", namespace, "to check that all probe pods fit", optional=True)
    return (*pods, *owners, quotas, events_rule(namespace), *_exec_rules(namespace, "to run the agent in a probe pod"))


def events_rule(namespace: str) -> RbacRule:
    """Return the optional permission to list a namespace's events, which say why a pod does not start."""
    return RbacRule("list", "", "events", namespace, "to say why a pod does not start", optional=True)


def _exec_rules(namespace: str, purpose: str, pod: str | None = None) -> tuple[RbacRule, ...]:
    # Servers before 1.35 check "get" for a WebSocket exec, later ones check "create".
    return _allow("get create", "", "pods/exec", namespace, purpose, pod)


def _allow(
    verbs: str, group: str, resource: str, namespace: str, purpose: str, name: str | None = None
) -> tuple[RbacRule, ...]:
    return tuple(RbacRule(verb, group, resource, namespace, purpose, name) for verb in verbs.split())
