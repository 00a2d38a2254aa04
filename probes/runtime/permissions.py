"""Kubernetes API permissions: their types, and those for probe pods and outages. Observers declare their own."""

from collections.abc import Iterator
from dataclasses import dataclass

from meshproof.analysis.formation.members import database_of
from meshproof.kube.labels import LEASE_NAME, LEASE_NAMESPACE
from meshproof.model.disruption import CONTROL_PLANES
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Cni, Plan
from meshproof.probes.runtime.workloads import client_namespace

CALICO_GROUPS = ("crd.projectcalico.org", "projectcalico.org")
"""Calico's objects are read in whichever of the two groups the cluster serves."""

CALICO_NAMESPACES = ("calico-system", "kube-system")
"""The namespace of calico-node in an operator installation and in a manifest installation."""

CALICO_WORKLOADS = (
    ("daemonsets", "calico-node"),
    ("deployments", "calico-typha"),
    ("deployments", "calico-kube-controllers"),
)
OPERATOR_GROUP = "operator.tigera.io"
TIGERA_OPERATOR = ("tigera-operator", "tigera-operator")
"""The namespace and name of the operator's Deployment."""

RBAC_GROUP = "rbac.authorization.k8s.io"
_LEASE_GROUP = "coordination.k8s.io"

CILIUM_GROUP = "cilium.io"
CILIUM_NAMESPACE = "kube-system"
CILIUM_CONFIG = "cilium-config"
CILIUM_GLOBAL_NAMESPACE = "clustermesh.cilium.io/global"
CILIUM_DAEMON_SET = "cilium"
CILIUM_DEPLOYMENTS = ("cilium-operator", "clustermesh-apiserver")

CNI_GROUPS = {Cni.CALICO_BGP: CALICO_GROUPS, Cni.CILIUM_CLUSTERMESH: (CILIUM_GROUP,)}

OTHER_POLICIES = (
    ("crd.antrea.io/v1beta1", "clusternetworkpolicies", "ClusterNetworkPolicy"),
    ("crd.antrea.io/v1beta1", "networkpolicies", "NetworkPolicy"),
    ("networking.gke.io/v1alpha1", "fqdnnetworkpolicies", "FQDNNetworkPolicy"),
    ("networking.k8s.aws/v1alpha1", "applicationnetworkpolicies", "ApplicationNetworkPolicy"),
    ("networking.k8s.aws/v1alpha1", "clusternetworkpolicies", "ClusterNetworkPolicy"),
)
"""API version, resource and kind of the policies of other engines. They can allow traffic, and are not evaluated."""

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

VERIFIER_ACCOUNT, TIMER_ACCOUNT = "verifier", "outage-timer"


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
    """The rules of one feature, in any number of namespaces, for a ServiceAccount in the probe namespace."""

    name: str
    rules: tuple[RbacRule, ...]
    account: str = VERIFIER_ACCOUNT


@dataclass(frozen=True)
class RbacScope:
    """The cluster for which rules are built. It is not contacted."""

    fleet: Fleet
    region: str
    cni_namespace: str

    @property
    def cni(self) -> Cni:
        """The planned CNI."""
        return self.fleet.plan.cni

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
        """Return whether all are enabled, and allowed by the tier."""
        return self.fleet.effective_capabilities.issuperset(capabilities)


def planned_cni_namespace(plan: Plan) -> str:
    """Return `cni.namespace`, or the CNI's default."""
    return plan.cni_settings.namespace or (CALICO_NAMESPACES[0] if plan.cni is Cni.CALICO_BGP else CILIUM_NAMESPACE)


BASE_RULES = (
    RbacRule("list", "", "pods", None, "to find the CNI's agents and the probe pods"),
    RbacRule("get", "", "namespaces", None, "to check whether the probe namespace exists"),
    RbacRule("create", "authorization.k8s.io", "selfsubjectaccessreviews", None, "for the RBAC preflight check"),
)
"""What the preflight check itself needs."""

VIEW_RULES = tuple(
    RbacRule("watch", "", resource, None, "to follow changes without listing again", optional=True)
    for resource in ("nodes", "pods", "services")
)


def run_roles(scope: RbacScope) -> Iterator[FeatureRole]:
    """Yield the roles that belong to no observer: those for the preflight check, the probe pods and outages."""
    fleet, namespace = scope.fleet, scope.fleet.probe_namespace
    yield FeatureRole("verifier", (*BASE_RULES, *VIEW_RULES))
    if scope.has(Capability.PROBE_PODS):
        quotas = RbacRule("list", "", "resourcequotas", namespace, "to check that all probe pods fit", optional=True)
        yield FeatureRole("prober", (*probe_rules(namespace), *selector_rules(namespace), quotas))
        if (clients := client_namespace(fleet, scope.region)) != namespace:
            yield FeatureRole("client-prober", probe_rules(clients) + selector_rules(clients))
    if scope.has(Capability.DISRUPTION):
        yield from _disruption_roles(scope)
    elif scope.has(Capability.PROBE_PODS):
        purpose = "for `meshproof heal` to confirm that no outage is left"
        yield FeatureRole(
            "lease", (RbacRule("get", _LEASE_GROUP, "leases", LEASE_NAMESPACE, purpose, LEASE_NAME, optional=True),)
        )


def _disruption_roles(scope: RbacScope) -> Iterator[FeatureRole]:
    fleet, namespace = scope.fleet, scope.fleet.probe_namespace
    rules = tuple(_workload_outage_rules(scope))
    yield FeatureRole("disruptor", rules)
    purpose = "to keep other disruptive runs out, and to record rollbacks"
    yield FeatureRole(
        "lease", _allow("get create update delete", _LEASE_GROUP, "leases", LEASE_NAMESPACE, purpose, LEASE_NAME)
    )
    if scope.has(Capability.NODE_DISRUPTION):
        yield FeatureRole("drain-disruptor", drain_rules(namespace))
    if tests := scope.policy_namespace:
        purpose = "for a temporary policy that selects one test pod"
        yield FeatureRole(
            "temporary-policy", _allow("create delete", "networking.k8s.io", "networkpolicies", tests, purpose)
        )
    if fleet.partition_image:
        purpose = "to partition a region (outages.partition_image)"
        jobs = _allow("create delete list patch", "batch", "jobs", namespace, purpose)
        yield FeatureRole("partition", (*jobs, RbacRule("create", "apps", "daemonsets", namespace, purpose)))
    if fleet.outage_timer:
        purpose = "for the Job that scales a workload back if the runner is lost (outages.timer)"
        jobs = _allow("create delete list", "batch", "jobs", namespace, purpose)
        account = RbacRule("get", "", "serviceaccounts", namespace, purpose, TIMER_ACCOUNT)
        yield FeatureRole("outage-timer", (*jobs, account))
        yield FeatureRole("scale-back", tuple(r for r in rules if r.resource.endswith("/scale")), TIMER_ACCOUNT)


def _workload_outage_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the permissions to restart and scale DNS, the CNI, the database, and operators that would undo that."""
    dns = scope.fleet.plan.dns
    deployments = []
    if scope.has(Capability.DNS_DISRUPTION):
        deployments.append((dns.namespace, dns.deployment))
        yield RbacRule("delete", "", "pods", dns.namespace, "to restart a DNS server")
    if scope.cni is not Cni.NATIVE and scope.has(Capability.CNI_DISRUPTION):
        yield from _allow("delete watch", "", "pods", scope.cni_namespace, "to restart the routing agent of a node")
        deployments.append((scope.cni_namespace, CONTROL_PLANES[scope.cni]))
        if (scope.cni, scope.cni_namespace) == (Cni.CALICO_BGP, CALICO_NAMESPACES[0]):
            deployments.append(TIGERA_OPERATOR)
    if scope.has(Capability.DATABASE_PODS):
        namespace = scope.database_namespace
        yield from _allow("delete watch", "", "pods", namespace, "to recreate a database pod")
        yield RbacRule("get", "", "pods", namespace, "to confirm that a killed container has died")
        if scope.fleet.provider != "attach":
            yield RbacRule("get", "", "pods/log", namespace, "to save the logs of pods that do not recover")
        yield RbacRule("list", "apps", "statefulsets", namespace, "to detect an operator or a pending rollout")
        yield RbacRule("list", "", "persistentvolumeclaims", namespace, "to confirm that the data outlasts its pod")
        yield RbacRule("get", "", "persistentvolumes", None, "to confirm that the data outlasts its pod")
        yield from _allow("get update", "apps", "statefulsets/scale", namespace, "to stop a region's database")
        if operator := database_of(scope.fleet.plan).operator_in(scope.region):
            deployments.append(operator)
    for namespace, name in deployments:
        yield from _allow("get update", "apps", "deployments/scale", namespace, f"to stop {name} for an outage", name)


def drain_rules(namespace: str, node: str | None = None) -> tuple[RbacRule, ...]:
    """Return the permissions to cordon a node (any, if None) and to evict the probe pods in `namespace`."""
    return (
        # RBAC has no narrower permission for cordoning, but a role can restrict it to named nodes.
        RbacRule("patch", "", "nodes", None, "to cordon a node temporarily", node, optional=True),
        RbacRule("create", "", "pods/eviction", namespace, "to evict a probe pod from a node", optional=True),
    )


def agent_exec_rules(scope: RbacScope) -> tuple[RbacRule, ...]:
    """Return the permissions to exec into the CNI's agents, if there are any and the tier allows it."""
    allowed = scope.cni is not Cni.NATIVE and scope.has(Capability.CNI_AGENTS)
    return _exec_rules(scope.cni_namespace, "to query the CNI's agents") if allowed else ()


def database_exec_rules(scope: RbacScope) -> tuple[RbacRule, ...]:
    """Return the permissions to exec into the database's pods, if there are any and the tier allows it."""
    allowed = scope.has(Capability.DATABASE_PODS, Capability.SECRETS)
    return _exec_rules(scope.database_namespace, "to inspect the database's pods from inside") if allowed else ()


def selector_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to find objects that would select a test pod."""
    purpose = "to make sure that nothing selects a test pod by its labels"
    return tuple(RbacRule("list", group, resource, namespace, purpose) for group, resource in POD_SELECTING)


def probe_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to manage probe pods and exec into them. `BASE_RULES` has `list`."""
    pods = _allow("create delete get watch", "", "pods", namespace, "to start, watch and remove probe pods")
    purpose = "for the owner with which Kubernetes deletes the probe pods of a killed run"
    owners = _allow("create delete get", "batch", "jobs", namespace, purpose)
    owners += _allow("create get", "", "podtemplates", namespace, purpose)
    return pods + owners + _exec_rules(namespace, "to run the agent in a probe pod")


def _exec_rules(namespace: str, purpose: str) -> tuple[RbacRule, ...]:
    # Servers before 1.35 check "get" for a WebSocket exec, later ones check "create".
    return _allow("get create", "", "pods/exec", namespace, purpose)


def _allow(
    verbs: str, group: str, resource: str, namespace: str, purpose: str, name: str | None = None
) -> tuple[RbacRule, ...]:
    return tuple(RbacRule(verb, group, resource, namespace, purpose, name) for verb in verbs.split())
