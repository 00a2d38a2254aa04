"""Every Kubernetes API permission that a run needs, with its purpose.

`roles` is the single source for `meshproof rbac`, the preflight check and the lab's verifier account.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

from analysis.core.fleet import Capability, Fleet
from analysis.core.plan import Cni
from analysis.formation.members import database_of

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
TIERED = "tier."
"""Begins the names of further rights: to a policy in its tier. Calico's API server, from 3.29 on, shows the policies of
those tiers alone that one may get, and in which one has such a right to the kind."""

CALICO_NAMESPACES = ("calico-system", "kube-system")
"""Where calico-node runs: the operator's place first, the plain manifest's second."""

CALICO_WORKLOADS = (
    ("daemonsets", "calico-node"),
    ("deployments", "calico-typha"),
    ("deployments", "calico-kube-controllers"),
)
OPERATOR_GROUP = "operator.tigera.io"
RBAC_GROUP = "rbac.authorization.k8s.io"

CILIUM_GROUP = "cilium.io"
CILIUM_RESOURCES = ("ciliumendpoints", "ciliumnodes")
CILIUM_POLICY_RESOURCES = ("ciliumcidrgroups", "ciliumclusterwidenetworkpolicies", "ciliumnetworkpolicies")
CILIUM_NAMESPACE = "kube-system"
CILIUM_CONFIG = "cilium-config"
CILIUM_DAEMON_SET = "cilium"
CILIUM_DEPLOYMENTS = ("cilium-operator", "clustermesh-apiserver")

CNI_GROUPS = {Cni.CALICO_BGP: CALICO_GROUPS, Cni.CILIUM_CLUSTERMESH: (CILIUM_GROUP,), Cni.NATIVE: ()}

CONTROL_PLANES = {Cni.CALICO_BGP: "calico-typha", Cni.CILIUM_CLUSTERMESH: "clustermesh-apiserver"}
"""The Deployment by which a cluster's control plane has its part in the mesh."""

BUILT_IN_POLICIES = (("networking.k8s.io", "networkpolicies"), ("policy.networking.k8s.io", "clusternetworkpolicies"))
"""Kubernetes' own kinds of policy, which the CNI's engine enforces; few clusters have the second one."""

ADMIN_POLICIES = ("adminnetworkpolicies", "baselineadminnetworkpolicies")
"""Kinds that are only listed: one that applies to the database makes the verdicts on its policy inconclusive."""

POLICIES = {
    Cni.CALICO_BGP: ("globalnetworkpolicies", "globalnetworksets", "networkpolicies"),
    Cni.CILIUM_CLUSTERMESH: ("ciliumclusterwidenetworkpolicies", "ciliumnetworkpolicies"),
    Cni.NATIVE: (),
}
"""The kinds of the CNI that are offered to the API once more as a dry run."""

STAGED_POLICIES = {
    Cni.CALICO_BGP: ("stagedglobalnetworkpolicies", "stagednetworkpolicies"),
    Cni.CILIUM_CLUSTERMESH: (),
    Cni.NATIVE: (),
}
"""Those that are not enforced yet, and are offered too."""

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

DNS_NAMESPACE = "kube-system"
COREDNS_CONFIG = "coredns"
COREDNS_CUSTOM = "coredns-custom"
COREDNS_DEPLOYMENT = "coredns"
TIMER_ACCOUNT = "outage-timer"


@dataclass(frozen=True)
class Rule:
    """One thing the probes must be allowed to do.

    Attributes:
        verb: the API verb.
        group: the API group, "" for core.
        resource: the plural, with its subresource ("pods/exec").
        namespace: where it is needed; None for the whole cluster.
        purpose: what cannot be done without it, for the error message.
        name: the only object that it is needed for; None for all.
    """

    verb: str
    group: str
    resource: str
    namespace: str | None
    purpose: str
    name: str | None = None

    def __str__(self) -> str:
        """The rule as `kubectl auth can-i` would be asked."""
        kind = f"{self.resource}.{self.group}" if self.group else self.resource
        what = f"{kind}/{self.name}" if self.name else kind
        where = f"in namespace {self.namespace}" if self.namespace else "at the cluster scope"
        return f"{self.verb} {what} {where}"


@dataclass(frozen=True)
class Role:
    """The rules of one feature, in any number of namespaces.

    Attributes:
        required: whether the preflight check refuses a run without it. Otherwise only its own checks are inconclusive.
        account: the ServiceAccount in the probe namespace to which it is bound.
    """

    name: str
    rules: tuple[Rule, ...]
    required: bool = True
    account: str = "verifier"


def roles(
    fleet: Fleet, region: str, calico_namespace: str = CALICO_NAMESPACES[0], *, policy_dry_run: bool = False
) -> tuple[Role, ...]:
    """The roles that the fleet's CNI and capabilities need in one region's cluster.

    Args:
        fleet: its clusters are not contacted.
        region: selects the database namespace.
        calico_namespace: where calico-node runs; ignored for other CNIs.
        policy_dry_run: include `update` on all policies, because RBAC cannot allow only a dry run.
    """
    cni, enabled = fleet.plan.cni, fleet.effective_capabilities
    agents = calico_namespace if cni is Cni.CALICO_BGP else CILIUM_NAMESPACE
    database = database_of(fleet.plan).namespace(region)
    needed = [
        Role("verifier", cluster_rules(cni)),
        Role("dns-reader", dns_rules()),
        Role("prober", probe_rules(fleet.probe_namespace)),
        Role("agent-reader", agent_rules(cni, agents)),
        *_policy_roles(fleet, dry_run=policy_dry_run),
    ]
    if Capability.FEDERATION in enabled:
        needed.append(Role("global-service", spanning_service_rules(cni, fleet.probe_namespace), required=False))
    if Capability.DATABASE_PODS in enabled:
        needed.append(Role("database-reader", database_rules(database)))
    if {Capability.DATABASE_PODS, Capability.DATABASE_WORKLOAD} <= enabled:
        needed.append(Role("workload-reader", workload_rules(database) + workload_cluster_rules()))
        needed.append(Role("database-certificates", certificate_rules(database)))
    if Capability.DISRUPTION in enabled:
        needed += _disruption_roles(fleet, agents, database)
    return tuple(needed)


def _policy_roles(fleet: Fleet, *, dry_run: bool) -> Iterator[Role]:
    if Capability.POLICY not in fleet.capabilities or fleet.plan.policy is None:
        return
    namespace = fleet.plan.policy.namespace or fleet.probe_namespace
    yield Role("policy-tester", policy_rules(fleet.plan.cni, namespace) + selector_rules(fleet.probe_namespace))
    if namespace != fleet.probe_namespace:
        yield Role("policy-prober", probe_rules(namespace) + selector_rules(namespace))
    if Capability.NODE_PROBES in fleet.capabilities:
        yield Role("policy-node-ports", policy_entrance_rules(namespace), required=False)
    if Capability.DISRUPTION in fleet.capabilities:
        yield Role("temporary-policy", policy_disruption_rules(namespace))
    if dry_run:
        yield Role("policy-dry-run", policy_admission_rules(fleet.plan.cni), required=False)


def _disruption_roles(fleet: Fleet, agents: str, database: str) -> Iterator[Role]:
    rules = disruption_rules(fleet.plan.cni, agents) + dns_disruption_rules()
    if Capability.DATABASE_PODS in fleet.capabilities:
        rules += database_disruption_rules(database)
    yield Role("disruptor", rules)
    yield Role("drain-disruptor", drain_rules(fleet.probe_namespace), required=False)
    if fleet.partition_image:
        yield Role("partition", partition_rules(fleet.probe_namespace))
    if fleet.outage_timer:
        yield Role("outage-timer", timer_rules(fleet.probe_namespace))
        scaling = tuple(rule for rule in rules if rule.resource.endswith("/scale"))
        yield Role("scale-back", scaling, required=False, account=TIMER_ACCOUNT)


def cluster_rules(cni: Cni) -> tuple[Rule, ...]:
    """What is read in the whole cluster."""
    inventory = tuple(
        Rule("list", "", resource, None, "for the inventory of nodes, pods and services")
        for resource in ("nodes", "pods", "services")
    )
    namespaces = (Rule("get", "", "namespaces", None, "to see whether the probe namespace exists"),)
    review = (
        Rule("create", "authorization.k8s.io", "selfsubjectaccessreviews", None, "to find missing rights at the start"),
    )
    return inventory + namespaces + _OBJECTS[cni] + review


_OBJECTS = {
    Cni.CALICO_BGP: (
        *(
            Rule("list", group, resource, None, "for Calico's pools, blocks and peerings")
            for group in CALICO_GROUPS
            for resource in CALICO_RESOURCES
        ),
        Rule("list", OPERATOR_GROUP, "tigerastatuses", None, "for the operator's word on Calico's health"),
        Rule(
            "create", "authorization.k8s.io", "subjectaccessreviews", None, "to ask what other clusters' account may do"
        ),
    ),
    Cni.CILIUM_CLUSTERMESH: tuple(
        Rule("list", CILIUM_GROUP, resource, None, "for the nodes' blocks, and the addresses in use of them")
        for resource in CILIUM_RESOURCES
    ),
    Cni.NATIVE: (),
}


def dns_rules() -> tuple[Rule, ...]:
    """What is read of the cluster's DNS."""
    purpose = "to see where DNS sends questions about other clusters"
    return (
        *(Rule("get", "", "configmaps", DNS_NAMESPACE, purpose, name) for name in (COREDNS_CONFIG, COREDNS_CUSTOM)),
        Rule("get", "", "pods/log", DNS_NAMESPACE, "to read whether DNS servers refused their configuration"),
    )


def dns_disruption_rules() -> tuple[Rule, ...]:
    """What `--allow-disruption` needs besides, of the cluster's DNS."""
    purpose = "to take a cluster's DNS away for a moment (--allow-disruption)"
    return (
        Rule("delete", "", "pods", DNS_NAMESPACE, "to restart a DNS server (--allow-disruption)"),
        *(
            Rule(verb, "apps", "deployments/scale", DNS_NAMESPACE, purpose, COREDNS_DEPLOYMENT)
            for verb in ("get", "update")
        ),
    )


def database_rules(namespace: str) -> tuple[Rule, ...]:
    """What is asked in database pods.

    Args:
        namespace: where they run.
    """
    return _exec_rules(namespace, "to see by which names database pods know themselves and each other")


def workload_rules(namespace: str) -> tuple[Rule, ...]:
    """What is read of the objects that the database consists of, in its namespace.

    Args:
        namespace: where its pods run.
    """
    return (
        Rule("list", "apps", "statefulsets", namespace, "to see what the database's pods run, and whether all do"),
        Rule("list", "", "persistentvolumeclaims", namespace, "to see whether the database's volumes are bound"),
        Rule("list", "policy", "poddisruptionbudgets", namespace, "to see how many database pods may go at a time"),
        Rule("list", RBAC_GROUP, "rolebindings", namespace, "to see whether they name the namespace in use"),
    )


def workload_cluster_rules() -> tuple[Rule, ...]:
    """What is read for the database in the whole cluster."""
    return (
        Rule("list", "storage.k8s.io", "storageclasses", None, "to see where volumes come from by default"),
        Rule("list", RBAC_GROUP, "clusterrolebindings", None, "to see those that name the database's account"),
    )


def certificate_rules(namespace: str) -> tuple[Rule, ...]:
    """What is read to judge certificates and keys. Who may list Secrets sees all that is in them: no lesser right does.

    Args:
        namespace: where the database's pods run.
    """
    purpose = "to read the database's certificates, and to search its namespace for the authority's key"
    return (Rule("list", "", "secrets", namespace, purpose),)


def database_disruption_rules(namespace: str) -> tuple[Rule, ...]:
    """What `--allow-disruption` needs besides, of the database."""
    scale = "to take a region's database pods away and bring them back (--allow-disruption)"
    return (
        Rule("delete", "", "pods", namespace, "to recreate a database pod (--allow-disruption)"),
        Rule("watch", "", "pods", namespace, "to see when and how a database pod ends (--allow-disruption)"),
        Rule("get", "", "pods/log", namespace, "to keep what they said when they do not recover (--allow-disruption)"),
        *(Rule(verb, "apps", "statefulsets/scale", namespace, scale) for verb in ("get", "update")),
    )


def policy_rules(cni: Cni, namespace: str) -> tuple[Rule, ...]:
    """What is read of network policy, in the whole cluster, and done where pods that wear the roles' labels are.

    Args:
        cni: whose kinds of policy.
        namespace: of those pods.
    """
    purpose = "to read network policy"
    calico = cni is Cni.CALICO_BGP
    own = product(CNI_GROUPS[cni], CALICO_POLICY_RESOURCES if calico else CILIUM_POLICY_RESOURCES)
    return (
        *(Rule("list", group, resource, None, purpose) for group, resource in BUILT_IN_POLICIES),
        *(Rule("list", "policy.networking.k8s.io", resource, None, purpose) for resource in ADMIN_POLICIES),
        *(Rule("list", group, resource, None, purpose) for group, resource in own),
        *(_tier_rules(CALICO_POLICY_RESOURCES, "list", purpose) if calico else ()),
        *((Rule("get", CALICO_GROUPS[1], "tiers", None, purpose),) if calico else ()),
        *(
            Rule("list", "", resource, None, "to see which labels policy gets from namespaces and accounts")
            for resource in ("namespaces", "serviceaccounts")
        ),
        Rule("patch", "", "pods", namespace, "to give a probe pod the labels of the database while it runs"),
    )


def policy_entrance_rules(namespace: str) -> tuple[Rule, ...]:
    """What it takes to go around policy by node ports. Without it that is not tried.

    Args:
        namespace: of the pods that they lead to; with them, the cluster removes the Services.
    """
    return (
        Rule("create", "", "services", namespace, "to try node ports that lead to pods with the database's labels"),
    )


def policy_admission_rules(cni: Cni) -> tuple[Rule, ...]:
    """What a dry run needs, which is what a real change needs. Without it, that part is not judged."""
    kinds = (*POLICIES[cni], *STAGED_POLICIES[cni])
    return _on_policies(cni, kinds, ("update",), "to offer policies to the API once more, as dry runs")


def policy_disruption_rules(namespace: str) -> tuple[Rule, ...]:
    """What NET-POL-017 needs, in the namespace of the test pods. A NetworkPolicy selects pods of its namespace only."""
    purpose = "for a temporary policy that selects one test pod (--allow-disruption)"
    return tuple(
        Rule(verb, "networking.k8s.io", "networkpolicies", namespace, purpose) for verb in ("create", "delete")
    )


def selector_rules(namespace: str) -> tuple[Rule, ...]:
    """What is read in a namespace before pods with the labels of a policy role are created there."""
    purpose = "to make sure that nothing selects a test pod by its labels"
    return tuple(Rule("list", group, resource, namespace, purpose) for group, resource in POD_SELECTING)


def _on_policies(cni: Cni, own: tuple[str, ...], verbs: tuple[str, ...], purpose: str) -> tuple[Rule, ...]:
    kinds = [*BUILT_IN_POLICIES, *((group, kind) for group in CNI_GROUPS[cni] for kind in own)]
    rules = [Rule(verb, group, kind, None, purpose) for group, kind in kinds for verb in verbs]
    if cni is Cni.CALICO_BGP:
        rules += (rule for verb in verbs for rule in _tier_rules(own, verb, purpose))
    return tuple(rules)


def _tier_rules(kinds: tuple[str, ...], verb: str, purpose: str) -> tuple[Rule, ...]:
    """The rights to policies in whichever tier, for those of the kinds that are policies."""
    policies = (kind for kind in kinds if kind.endswith("policies"))
    return tuple(Rule(verb, CALICO_GROUPS[1], f"{TIERED}{kind}", None, purpose) for kind in policies)


def probe_rules(namespace: str) -> tuple[Rule, ...]:
    """What is done in the probe namespace: probe pods come, run the agent and go. To list them is a right already."""
    pods = tuple(
        Rule(verb, "", "pods", namespace, "to start, watch and remove probe pods")
        for verb in ("create", "delete", "get", "watch")
    )
    return pods + _exec_rules(namespace, "to run the agent in a probe pod")


def spanning_service_rules(cni: Cni, namespace: str) -> tuple[Rule, ...]:
    """What it takes to judge services that span clusters. Without it they are not judged.

    Args:
        cni: Cilium's agents know the backends, Calico's are in the API.
        namespace: of the probe pods behind a service of ours.
    """
    purpose = "to try whether a service that spans clusters reaches all of them"
    ours = tuple(Rule(verb, "", "services", namespace, purpose) for verb in ("create", "delete"))
    if cni is not Cni.CALICO_BGP:
        return ours
    return (*ours, Rule("list", "discovery.k8s.io", "endpointslices", None, "to see who is behind federated services"))


def agent_rules(cni: Cni, namespace: str) -> tuple[Rule, ...]:
    """What is done where the CNI's agents run.

    Args:
        cni: which agents.
        namespace: where they run.
    """
    if cni is Cni.NATIVE:
        return ()
    if cni is Cni.CALICO_BGP:
        return (
            *_exec_rules(namespace, "to read BGP sessions, routes and address sets in calico-node"),
            *(
                Rule("get", "apps", kind, namespace, "to see whether Calico is complete", name)
                for kind, name in CALICO_WORKLOADS
            ),
            Rule("get", "", "pods/log", namespace, "to read what Typha says of remote clusters"),
        )
    workloads = (("daemonsets", CILIUM_DAEMON_SET), *(("deployments", name) for name in CILIUM_DEPLOYMENTS))
    return (
        Rule("get", "", "configmaps", namespace, "to read Cilium's settings", CILIUM_CONFIG),
        *(Rule("get", "apps", kind, namespace, "to see whether Cilium is complete", name) for kind, name in workloads),
        *_exec_rules(namespace, "to ask the agents in the cilium pods, and the stores of other clusters from there"),
    )


def disruption_rules(cni: Cni, namespace: str) -> tuple[Rule, ...]:
    """What `--allow-disruption` needs besides, where the CNI's agents run."""
    if cni is Cni.NATIVE:
        return ()
    purpose = "to take the mesh's control plane away for a moment (--allow-disruption)"
    return (
        Rule("delete", "", "pods", namespace, "to restart the routing agent of a node (--allow-disruption)"),
        Rule("watch", "", "pods", namespace, "to see when it has ended (--allow-disruption)"),
        *(
            Rule(verb, "apps", "deployments/scale", namespace, purpose, CONTROL_PLANES[cni])
            for verb in ("get", "update")
        ),
    )


def timer_rules(namespace: str) -> tuple[Rule, ...]:
    """What `outages.timer` needs in the probe namespace."""
    purpose = "for the Job that scales a workload back if the runner is lost (outages.timer)"
    return (
        *(Rule(verb, "batch", "jobs", namespace, purpose) for verb in ("create", "delete", "list")),
        Rule("get", "", "serviceaccounts", namespace, purpose, TIMER_ACCOUNT),
    )


def partition_rules(namespace: str) -> tuple[Rule, ...]:
    """What `outages.partition_image` needs in the probe namespace."""
    purpose = "to partition a region (outages.partition_image)"
    return (
        *(Rule(verb, "batch", "jobs", namespace, purpose) for verb in ("create", "delete", "list", "patch")),
        Rule("create", "apps", "daemonsets", namespace, purpose),
    )


def drain_rules(namespace: str, node: str | None = None) -> tuple[Rule, ...]:
    """What it takes to drain a node of probe pods. Without it that is not tried.

    Args:
        namespace: of the probe pods.
        node: which node; None for any.
    """
    return (
        # Kubernetes has no narrower right to cordon; a role may name the nodes.
        Rule("patch", "", "nodes", None, "to cordon a node for a moment (--allow-disruption)", node),
        Rule("create", "", "pods/eviction", namespace, "to evict a probe pod from a node (--allow-disruption)"),
    )


def _exec_rules(namespace: str, purpose: str) -> tuple[Rule, ...]:
    # Servers before 1.35 check "get" for a WebSocket exec, later ones check "create".
    return tuple(Rule(verb, "", "pods/exec", namespace, purpose) for verb in ("get", "create"))
