"""Every Kubernetes API permission that a run needs, with its purpose.

`roles` is the single source for `meshproof rbac`, the preflight check and the lab's verifier account.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

from meshproof.analysis.formation.members import database_of
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Cni, DnsPlan, Plan
from meshproof.probes.runtime.workloads import client_namespace

CALICO_GROUPS = ("crd.projectcalico.org", "projectcalico.org")
"""Calico's objects are read in whichever of the two groups the cluster serves."""

CALICO_RESOURCES = (
    "bgpconfigurations",
    "bgppeers",
    "blockaffinities",
    "felixconfigurations",
    "ipamblocks",
    "ippools",
    "remoteclusterconfigurations",
)
CALICO_POLICY_RESOURCES = (
    "globalnetworkpolicies",
    "globalnetworksets",
    "hostendpoints",
    "networkpolicies",
    "networksets",
    "stagedglobalnetworkpolicies",
    "stagednetworkpolicies",
    "tiers",
)
TIER_PREFIX = "tier."
"""Prefix of Calico's per-tier pseudo-resources. Since 3.29, its API server lists a policy only if the client can `get`
the tier and has access to the pseudo-resource.
"""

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

CILIUM_GROUP = "cilium.io"
CILIUM_RESOURCES = ("ciliumendpoints", "ciliumnodes")
CILIUM_POLICY_RESOURCES = ("ciliumcidrgroups", "ciliumclusterwidenetworkpolicies", "ciliumnetworkpolicies")
CILIUM_NAMESPACE = "kube-system"
CILIUM_CONFIG = "cilium-config"
CILIUM_DAEMON_SET = "cilium"
CILIUM_DEPLOYMENTS = ("cilium-operator", "clustermesh-apiserver")

CNI_GROUPS = {Cni.CALICO_BGP: CALICO_GROUPS, Cni.CILIUM_CLUSTERMESH: (CILIUM_GROUP,)}

CONTROL_PLANES = {Cni.CALICO_BGP: "calico-typha", Cni.CILIUM_CLUSTERMESH: "clustermesh-apiserver"}
"""The Deployment that connects a cluster's CNI control plane to the mesh."""

BUILT_IN_POLICIES = (
    ("networking.k8s.io", "networkpolicies"),
    ("policy.networking.k8s.io", "clusternetworkpolicies"),
    ("policy.networking.k8s.io", "adminnetworkpolicies"),
    ("policy.networking.k8s.io", "baselineadminnetworkpolicies"),
)
"""The Kubernetes policy resources. All but the first are CRDs, which a cluster may lack."""

OTHER_POLICIES = (
    ("crd.antrea.io/v1beta1", "clusternetworkpolicies", "ClusterNetworkPolicy"),
    ("crd.antrea.io/v1beta1", "networkpolicies", "NetworkPolicy"),
    ("networking.gke.io/v1alpha1", "fqdnnetworkpolicies", "FQDNNetworkPolicy"),
    ("networking.k8s.aws/v1alpha1", "applicationnetworkpolicies", "ApplicationNetworkPolicy"),
    ("networking.k8s.aws/v1alpha1", "clusternetworkpolicies", "ClusterNetworkPolicy"),
)
"""API version, resource and kind of the policies of other engines. They can allow traffic, and are not evaluated."""

POLICIES = {
    Cni.CALICO_BGP: tuple(
        each for each in CALICO_POLICY_RESOURCES if each not in ("hostendpoints", "networksets", "tiers")
    ),
    Cni.CILIUM_CLUSTERMESH: ("ciliumclusterwidenetworkpolicies", "ciliumnetworkpolicies"),
}
"""The CNI's policy resources that are resubmitted as a server-side dry run."""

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
    """

    verb: str
    group: str
    resource: str
    namespace: str | None
    purpose: str
    name: str | None = None

    def __str__(self) -> str:
        kind = f"{self.resource}.{self.group}" if self.group else self.resource
        target = f"{kind}/{self.name}" if self.name else kind
        scope = f"in namespace {self.namespace}" if self.namespace else "at the cluster scope"
        return f"{self.verb} {target} {scope}"


@dataclass(frozen=True)
class FeatureRole:
    """The rules of one feature, in any number of namespaces.

    Attributes:
        required: whether the preflight check refuses a run without it. Otherwise only its own checks are inconclusive.
        account: the ServiceAccount in the probe namespace to which it is bound.
    """

    name: str
    rules: tuple[RbacRule, ...]
    required: bool = True
    account: str = VERIFIER_ACCOUNT


def planned_cni_namespace(plan: Plan) -> str:
    """Return `cni.namespace`, or the CNI's default."""
    return plan.cni_settings.namespace or (CALICO_NAMESPACES[0] if plan.cni is Cni.CALICO_BGP else CILIUM_NAMESPACE)


def roles(fleet: Fleet, region: str, cni_namespace: str | None = None) -> tuple[FeatureRole, ...]:
    """Return the roles that the fleet's CNI and capabilities need in one region's cluster.

    Args:
        fleet: its clusters are not contacted.
        region: selects the database namespace.
        cni_namespace: where the CNI's agents run; by default `planned_cni_namespace`.
    """
    cni, enabled = fleet.plan.cni, fleet.effective_capabilities
    cni_namespace = cni_namespace or planned_cni_namespace(fleet.plan)
    database = database_of(fleet.plan).namespace(region)
    needed = [
        FeatureRole("verifier", cluster_rules(cni)),
        FeatureRole("dns-reader", dns_rules(fleet.plan.dns), required=False),
        FeatureRole("cni-reader", component_rules(cni, cni_namespace)),
        *_policy_roles(fleet),
    ]
    if Capability.PROBE_PODS in enabled:
        needed.append(FeatureRole("prober", probe_rules(fleet.probe_namespace)))
        needed.append(FeatureRole("quota-reader", quota_rules(fleet.probe_namespace), required=False))
        if (clients := client_namespace(fleet, region)) != fleet.probe_namespace:
            needed.append(FeatureRole("client-prober", probe_rules(clients) + selector_rules(clients)))
        if fleet.pod_settings.labels:
            needed.append(FeatureRole("selector-reader", selector_rules(fleet.probe_namespace)))
    if Capability.CNI_AGENTS in enabled and cni is not Cni.NATIVE:
        needed.append(FeatureRole("agent-reader", _exec_rules(cni_namespace, "to query the CNI's agents")))
    if {Capability.FEDERATION, Capability.CNI_AGENTS} <= enabled:
        needed.append(FeatureRole("global-service", global_service_rules(cni, fleet.probe_namespace)))
    if {Capability.DATABASE_PODS, Capability.SECRETS} <= enabled:
        needed.append(FeatureRole("database-reader", database_rules(database)))
    if {Capability.DATABASE_PODS, Capability.DATABASE_WORKLOAD} <= enabled:
        needed.append(FeatureRole("workload-reader", workload_rules(database) + workload_cluster_rules()))
        if Capability.SECRETS in enabled:
            needed.append(FeatureRole("database-certificates", certificate_rules(database)))
    if Capability.DISRUPTION in enabled:
        needed += _disruption_roles(fleet, cni_namespace, region)
    return tuple(needed)


def _policy_roles(fleet: Fleet) -> Iterator[FeatureRole]:
    if Capability.POLICY not in fleet.capabilities or fleet.plan.policy is None:
        return
    namespace = fleet.plan.policy.namespace or fleet.probe_namespace
    rules = policy_rules(fleet.plan.cni, namespace) + selector_rules(fleet.probe_namespace)
    may_patch = Capability.PROBE_PODS in fleet.effective_capabilities
    yield FeatureRole("policy-tester", tuple(rule for rule in rules if may_patch or rule.verb != "patch"))
    if namespace != fleet.probe_namespace and Capability.PROBE_PODS in fleet.effective_capabilities:
        yield FeatureRole("policy-prober", probe_rules(namespace) + selector_rules(namespace))
    if Capability.NODE_PROBES in fleet.effective_capabilities:
        yield FeatureRole("policy-node-ports", node_port_rules(namespace), required=False)
    if Capability.DISRUPTION in fleet.capabilities:
        yield FeatureRole("temporary-policy", policy_disruption_rules(namespace))
    if Capability.POLICY_UPDATES in fleet.effective_capabilities:
        yield FeatureRole("policy-dry-run", policy_admission_rules(fleet.plan.cni))


def _disruption_roles(fleet: Fleet, cni_namespace: str, region: str) -> Iterator[FeatureRole]:
    rules = disruption_rules(fleet.plan.cni, cni_namespace) + dns_disruption_rules(fleet.plan.dns)
    if Capability.DATABASE_PODS in fleet.capabilities:
        database = database_of(fleet.plan)
        rules += database_disruption_rules(database.namespace(region))
        if operator := database.operator_in(region):
            rules += operator_rules(*operator)
    yield FeatureRole("disruptor", rules)
    yield FeatureRole("drain-disruptor", drain_rules(fleet.probe_namespace), required=False)
    if fleet.partition_image:
        yield FeatureRole("partition", partition_rules(fleet.probe_namespace))
    if fleet.outage_timer:
        yield FeatureRole("outage-timer", timer_rules(fleet.probe_namespace))
        scaling = tuple(rule for rule in rules if rule.resource.endswith("/scale"))
        yield FeatureRole("scale-back", scaling, required=False, account=TIMER_ACCOUNT)


def cluster_rules(cni: Cni) -> tuple[RbacRule, ...]:
    """Return the cluster-scoped permissions of every run."""
    inventory = tuple(
        RbacRule("list", "", resource, None, "for the inventory of nodes, pods and services")
        for resource in ("nodes", "pods", "services")
    )
    namespaces = (RbacRule("get", "", "namespaces", None, "to check whether the probe namespace exists"),)
    review = (
        RbacRule("create", "authorization.k8s.io", "selfsubjectaccessreviews", None, "for the RBAC preflight check"),
    )
    return inventory + namespaces + _CNI_READ_RULES[cni] + review


_CNI_READ_RULES = {
    Cni.CALICO_BGP: (
        *(
            RbacRule("list", group, resource, None, "for Calico's pools, blocks and peerings")
            for group in CALICO_GROUPS
            for resource in CALICO_RESOURCES
        ),
        RbacRule("list", OPERATOR_GROUP, "tigerastatuses", None, "to read Calico's status from the Tigera operator"),
        RbacRule(
            "create", "authorization.k8s.io", "subjectaccessreviews", None, "to audit remote clusters' permissions"
        ),
    ),
    Cni.CILIUM_CLUSTERMESH: tuple(
        RbacRule("list", CILIUM_GROUP, resource, None, "to read the nodes' pod CIDRs and allocated addresses")
        for resource in CILIUM_RESOURCES
    ),
    Cni.NATIVE: (),
}


def dns_rules(dns: DnsPlan) -> tuple[RbacRule, ...]:
    """Return the permissions to read the CoreDNS configuration and logs."""
    purpose = "to read how CoreDNS forwards queries for other clusters"
    return (
        *(RbacRule("get", "", "configmaps", dns.namespace, purpose, name) for name in dns.config_maps),
        RbacRule("get", "", "pods/log", dns.namespace, "to detect CoreDNS configuration errors"),
    )


def dns_disruption_rules(dns: DnsPlan) -> tuple[RbacRule, ...]:
    """Return the permissions to restart and scale CoreDNS."""
    purpose = "to scale CoreDNS to zero temporarily (--allow-disruption)"
    return (
        RbacRule("delete", "", "pods", dns.namespace, "to restart a DNS server (--allow-disruption)"),
        *(
            RbacRule(verb, "apps", "deployments/scale", dns.namespace, purpose, dns.deployment)
            for verb in ("get", "update")
        ),
    )


def database_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to exec into the database pods."""
    return _exec_rules(namespace, "to check hostnames and name resolution in database pods")


def workload_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to read the database's workload objects."""
    return (
        RbacRule("list", "apps", "statefulsets", namespace, "to read the database's pod template and rollout status"),
        RbacRule("list", "", "persistentvolumeclaims", namespace, "to check whether the database's volumes are bound"),
        RbacRule("list", "policy", "poddisruptionbudgets", namespace, "to read the database's disruption budget"),
        RbacRule("list", RBAC_GROUP, "rolebindings", namespace, "to check the namespace of their subjects"),
    )


def workload_cluster_rules() -> tuple[RbacRule, ...]:
    """Return the permissions to read the cluster-scoped objects that the database uses."""
    return (
        RbacRule("list", "storage.k8s.io", "storageclasses", None, "to find the default StorageClass"),
        RbacRule("list", RBAC_GROUP, "clusterrolebindings", None, "to find bindings of the database's ServiceAccount"),
    )


def certificate_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permission to list the database's Secrets. It exposes their contents; RBAC has nothing narrower."""
    purpose = "to read the database's certificates, and to search its namespace for the CA key"
    return (RbacRule("list", "", "secrets", namespace, purpose),)


def database_disruption_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to restart and scale the database."""
    scale = "to scale a region's database to zero and back (--allow-disruption)"
    return (
        RbacRule("delete", "", "pods", namespace, "to recreate a database pod (--allow-disruption)"),
        RbacRule("watch", "", "pods", namespace, "to observe database pod termination (--allow-disruption)"),
        RbacRule("get", "", "pods/log", namespace, "to save the logs of pods that do not recover (--allow-disruption)"),
        *(RbacRule(verb, "apps", "statefulsets/scale", namespace, scale) for verb in ("get", "update")),
        RbacRule("list", "apps", "statefulsets", namespace, "to detect an operator (--allow-disruption)"),
    )


def operator_rules(namespace: str, name: str) -> tuple[RbacRule, ...]:
    """Return the permissions to scale an operator's Deployment: `database.operator`, or the Tigera operator."""
    purpose = "to pause an operator that would undo an outage (--allow-disruption)"
    return tuple(RbacRule(verb, "apps", "deployments/scale", namespace, purpose, name) for verb in ("get", "update"))


def policy_rules(cni: Cni, namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to read all network policies and to relabel the test pods in `namespace`."""
    purpose = "to read network policy"
    resources = (
        *BUILT_IN_POLICIES,
        *product(CALICO_GROUPS, CALICO_POLICY_RESOURCES),
        *product([CILIUM_GROUP], CILIUM_POLICY_RESOURCES),
        *((version.partition("/")[0], resource) for version, resource, _ in OTHER_POLICIES),
    )
    settings = "to read the settings of the policy engine"
    of_any_engine = (
        *(RbacRule("list", group, "felixconfigurations", None, settings) for group in CALICO_GROUPS),
        RbacRule("get", "", "configmaps", None, settings, CILIUM_CONFIG),
    )
    return (
        *(RbacRule("list", group, resource, None, purpose) for group, resource in resources),
        *_tier_rules(CALICO_POLICY_RESOURCES, "list", purpose),
        RbacRule("get", CALICO_GROUPS[1], "tiers", None, purpose),
        *(() if cni is Cni.CALICO_BGP else (RbacRule("list", CILIUM_GROUP, "ciliumnodeconfigs", None, settings),)),
        *(of_any_engine if cni is Cni.NATIVE else ()),
        *(
            RbacRule("list", "", resource, None, "to read the Namespace and ServiceAccount labels that policies select")
            for resource in ("namespaces", "serviceaccounts")
        ),
        RbacRule("patch", "", "pods", namespace, "to add the database's labels to a running probe pod"),
    )


def node_port_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permission for the NodePort bypass test. Its Services are garbage-collected with the test pods."""
    return (RbacRule("create", "", "services", namespace, "to test whether a NodePort bypasses network policy"),)


def policy_admission_rules(cni: Cni) -> tuple[RbacRule, ...]:
    """Return the permissions for a dry run of policy updates, which also allow real updates."""
    purpose = "to validate policies with a server-side dry run"
    engines = [each for each in POLICIES if cni in (each, Cni.NATIVE)]
    kinds = [*BUILT_IN_POLICIES, *(pair for each in engines for pair in product(CNI_GROUPS[each], POLICIES[each]))]
    tiered = _tier_rules(POLICIES[Cni.CALICO_BGP], "update", purpose) if Cni.CALICO_BGP in engines else ()
    return (*(RbacRule("update", group, kind, None, purpose) for group, kind in kinds), *tiered)


def policy_disruption_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions for NET-POL-017. A NetworkPolicy cannot affect pods outside the test pods' namespace."""
    purpose = "for a temporary policy that selects one test pod (--allow-disruption)"
    return tuple(
        RbacRule(verb, "networking.k8s.io", "networkpolicies", namespace, purpose) for verb in ("create", "delete")
    )


def selector_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to find objects that would select a test pod."""
    purpose = "to make sure that nothing selects a test pod by its labels"
    return tuple(RbacRule("list", group, resource, namespace, purpose) for group, resource in POD_SELECTING)


def _tier_rules(kinds: tuple[str, ...], verb: str, purpose: str) -> tuple[RbacRule, ...]:
    policies = (kind for kind in kinds if kind.endswith("policies"))
    return tuple(RbacRule(verb, CALICO_GROUPS[1], f"{TIER_PREFIX}{kind}", None, purpose) for kind in policies)


def probe_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to manage probe pods and exec into them. `cluster_rules` already grants `list`."""
    pods = tuple(
        RbacRule(verb, "", "pods", namespace, "to start, watch and remove probe pods")
        for verb in ("create", "delete", "get", "watch")
    )
    return pods + _exec_rules(namespace, "to run the agent in a probe pod")


def quota_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permission to read the ResourceQuotas that limit the probe pods."""
    return (RbacRule("list", "", "resourcequotas", namespace, "to check that all probe pods fit (meshproof doctor)"),)


def global_service_rules(cni: Cni, namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to test global Services. Calico's backends are read from the API, Cilium's from agents."""
    purpose = "to test that a global Service reaches backends in every cluster"
    services = tuple(RbacRule(verb, "", "services", namespace, purpose) for verb in ("create", "delete"))
    if cni is not Cni.CALICO_BGP:
        return services
    return (
        *services,
        RbacRule("list", "discovery.k8s.io", "endpointslices", None, "to read federated Service backends"),
    )


def component_rules(cni: Cni, namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to inspect the CNI's components in their namespace."""
    if cni is Cni.NATIVE:
        return ()
    if cni is Cni.CALICO_BGP:
        return (
            *(
                RbacRule("get", "apps", kind, namespace, "to read Calico's rollout status", name)
                for kind, name in CALICO_WORKLOADS
            ),
            RbacRule("get", "", "pods/log", namespace, "to read remote cluster status from Typha's log"),
        )
    workloads = (("daemonsets", CILIUM_DAEMON_SET), *(("deployments", name) for name in CILIUM_DEPLOYMENTS))
    return (
        RbacRule("get", "", "configmaps", namespace, "to read Cilium's settings", CILIUM_CONFIG),
        *(
            RbacRule("get", "apps", kind, namespace, "to read Cilium's rollout status", name)
            for kind, name in workloads
        ),
    )


def disruption_rules(cni: Cni, namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions to restart the CNI's agents and scale its control plane."""
    if cni is Cni.NATIVE:
        return ()
    purpose = "to scale the mesh control plane to zero temporarily (--allow-disruption)"
    return (
        RbacRule("delete", "", "pods", namespace, "to restart the routing agent of a node (--allow-disruption)"),
        RbacRule("watch", "", "pods", namespace, "to observe the routing agent's termination (--allow-disruption)"),
        *(
            RbacRule(verb, "apps", "deployments/scale", namespace, purpose, CONTROL_PLANES[cni])
            for verb in ("get", "update")
        ),
        *(operator_rules(*TIGERA_OPERATOR) if (cni, namespace) == (Cni.CALICO_BGP, CALICO_NAMESPACES[0]) else ()),
    )


def timer_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions for `outages.timer` in the probe namespace."""
    purpose = "for the Job that scales a workload back if the runner is lost (outages.timer)"
    return (
        *(RbacRule(verb, "batch", "jobs", namespace, purpose) for verb in ("create", "delete", "list")),
        RbacRule("get", "", "serviceaccounts", namespace, purpose, TIMER_ACCOUNT),
    )


def partition_rules(namespace: str) -> tuple[RbacRule, ...]:
    """Return the permissions for `outages.partition_image` in the probe namespace."""
    purpose = "to partition a region (outages.partition_image)"
    return (
        *(RbacRule(verb, "batch", "jobs", namespace, purpose) for verb in ("create", "delete", "list", "patch")),
        RbacRule("create", "apps", "daemonsets", namespace, purpose),
    )


def drain_rules(namespace: str, node: str | None = None) -> tuple[RbacRule, ...]:
    """Return the permissions to cordon a node (any, if None) and to evict the probe pods in `namespace`."""
    return (
        # RBAC has no narrower permission for cordoning, but a role can restrict it to named nodes.
        RbacRule("patch", "", "nodes", None, "to cordon a node temporarily (--allow-disruption)", node),
        RbacRule("create", "", "pods/eviction", namespace, "to evict a probe pod from a node (--allow-disruption)"),
    )


def _exec_rules(namespace: str, purpose: str) -> tuple[RbacRule, ...]:
    # Servers before 1.35 check "get" for a WebSocket exec, later ones check "create".
    return tuple(RbacRule(verb, "", "pods/exec", namespace, purpose) for verb in ("get", "create"))
