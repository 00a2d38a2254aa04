"""Network policy faults on any CNI (NET-POL): missing labels, broken enforcement and SNAT."""

from collections.abc import Callable, Iterable, Iterator

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import node_location
from meshproof.lab.calico.policy.engine import TABLE as CALICO_TABLE
from meshproof.lab.cilium.policy.enforcer import TABLE as CILIUM_TABLE
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from meshproof.model.plan import PolicyPlan
from tests.trials.faults.expectations import DENIALS, ids
from tests.trials.faults.model import Confirm, Fault, Patch, Step
from tests.trials.faults.steps.database import NO_ROLLOUT, stateful_set_path
from tests.trials.faults.steps.database_client import pod_path
from tests.trials.faults.steps.node import command_succeeds, drop_in_region, drop_on_node, match_pod_traffic, source_nat
from tests.trials.faults.steps.policy import (
    FLUSH_SCRIPT,
    FREEZE_SCRIPT,
    PLANTED_RULE,
    OnDatabasePod,
    PodInterface,
    TamperWithTable,
    insert_rule_script,
    is_not_ready,
    table_has,
)

_POSTGRESQL_PORT = 5432

UNDECLARED_CIDR, UNDECLARED_PORT = "198.51.100.77/32", 41234


def policy_fault(
    name: str,
    summary: str,
    requirement: str,
    *steps: Step,
    confirm: Confirm = lambda _admin: True,
    follows: Iterable[str] = (),
    database: bool = False,
    place: str = "",
) -> Fault:
    """Return a `Fault` with these attributes, whose root cause must be reported in the network policy layer."""
    return Fault(
        name=name,
        summary=summary,
        layer=Layer.POLICY,
        requirement=requirement,
        steps=steps,
        confirm=confirm,
        follows=frozenset(follows),
        database=database,
        place=place,
    )


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the network policy faults that leave policy objects intact: missing labels, broken enforcement, SNAT."""
    table, pod_devices = (CALICO_TABLE, "cali") if lab.cni is Cni.CALICO_BGP else (CILIUM_TABLE, "lxc")
    first, second, third = lab.regions
    plan, label = database_of(lab.plan), (lab.plan.policy or PolicyPlan()).region_label
    stateful_set, unlabelled = stateful_set_path(plan, second), {"metadata": {"labels": {label: None}}}
    yield policy_fault(
        "policy-label-not-in-template",
        f"database pods in {second.name} have the label {label}, but their template does not",
        "NET-POL-002",
        Patch(second.name, stateful_set, {"spec": {**NO_ROLLOUT, "template": unlabelled}}),
    )
    yield policy_fault(
        "policy-label-missing-on-a-pod",
        f"a database pod in {third.name} lacks the label {label}, so the policy does not select it",
        "NET-POL-002",
        Patch(third.name, pod_path(plan, third.name), unlabelled),
        # Its peers may no longer connect to it, and unauthorized clients may.
        follows=DENIALS | ids("NET-POL", 4, 5, 12, 14),
    )
    to_database = f"{match_pod_traffic(first, second)} tcp dport {{ {', '.join(map(str, plan.ports))} }}"
    yield policy_fault(
        "policy-source-nat",
        f"nodes in {first.name} apply SNAT to traffic for the database in {second.name}",
        "NET-POL-005",
        *(source_nat(node, f"{to_database} masquerade") for node in first.nodes),
        # SNAT also affects remote clients, and unauthorized clients are denied for the wrong reason.
        follows=DENIALS | ids("NET-POL", 1, 5, 12) | {"NET-POD-004"},
    )
    yield policy_fault(
        "policy-blocks-readiness",
        f"kubelets in {second.name} cannot reach the readiness port of their pods",
        "DB-FORM-004",
        *drop_in_region(second, f'oifname "{pod_devices}*" tcp dport {plan.console_port} ct state new', "output"),
        confirm=is_not_ready(pod_path(plan, second.name), second),
        follows=ids("DB-FORM", 2, 3, 11, 18),
        database=True,
    )
    yield policy_fault(
        "policy-not-enforced",
        f"a firewall script on the nodes of {third.name} flushes the policy rules",
        "NET-POL-011",
        *(TamperWithTable(node, table, FLUSH_SCRIPT) for node in third.nodes),
        confirm=table_has(third, table, "chain", present=False),
        follows=DENIALS,
    )
    yield from _one_pod_faults(lab, table)
    # kube-proxy marks NodePort traffic with 0x4000 for later SNAT.
    accept_node_ports = insert_rule_script("forward", "meta mark and 0x4000 != 0 counter accept")
    yield policy_fault(
        "policy-open-through-node-ports",
        f"nodes in {third.name} accept NodePort traffic before evaluating policy, as with `chainInsertMode: Append`",
        "NET-POL-011",
        *(TamperWithTable(node, table, accept_node_ports) for node in third.nodes),
        confirm=table_has(third, table, PLANTED_RULE),
    )
    # Use a new chain per attempt: a chain added before the script started is part of its snapshot.
    canary = f"chain {table} canary$$"
    probe = f"nft add {canary}; for attempt in $(seq 30); do sleep 0.1; nft list {canary} || exit 0; done; exit 1"
    yield policy_fault(
        "policy-rules-stuck",
        f"a script on the nodes of {third.name} reverts every update of the policy rules",
        "NET-POL-015",
        *(TamperWithTable(node, table, FREEZE_SCRIPT) for node in third.nodes),
        confirm=command_succeeds(node_location(third.nodes[1]), ("sh", "-c", probe)),
        # The frozen rules deny all pods created later, including the test pods.
        follows=DENIALS | ids("NET-POL", 5, 12),
    )
    yield policy_fault(
        "policy-masks-host-firewall",
        f"a host firewall in {second.name} drops TCP {_POSTGRESQL_PORT} to {first.name}, which the policy also denies",
        "NET-POL-017",
        *drop_in_region(second, f"{match_pod_traffic(second, first)} tcp dport {_POSTGRESQL_PORT}"),
        follows=ids("NET-POL", 1, 15),
    )


def _one_pod_faults(lab: LabTopology, table: str) -> Iterator[Fault]:
    """Yield the faults that affect one real database pod, and no test pod."""
    first, second, third = lab.regions
    port, pod = database_of(lab.plan).console_port, f"{database_of(lab.plan).service}-0"

    def skip_policy(direction: str) -> Callable[[PodInterface], Step]:
        return lambda at: TamperWithTable(at.node, table, insert_rule_script(f"{direction}-{at.device}", "return"))

    for direction, region, requirement in (("ingress", second, "NET-POL-011"), ("egress", third, "NET-POL-013")):
        yield policy_fault(
            f"policy-{direction}-not-enforced-for-a-pod",
            f"the node of a database pod in {region.name} does not apply {direction} policy to that pod",
            requirement,
            OnDatabasePod(region, skip_policy(direction)),
            confirm=table_has(region, table, PLANTED_RULE),
        )

    def open_port(at: PodInterface) -> Step:
        rule = f"tcp dport {UNDECLARED_PORT} return"
        return TamperWithTable(at.node, table, insert_rule_script(f"ingress-{at.device}", rule))

    yield Fault(
        name="policy-port-open-in-data-plane",
        summary=f"the data plane, but no policy, opens TCP {UNDECLARED_PORT} of a database pod in {first.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(OnDatabasePod(first, open_port),),
        confirm=table_has(first, table, PLANTED_RULE),
        place=f"client pods of {first.name} -> {first.name}/{pod} (denied by the policy objects)",
        options=("--port-scan", "ingress"),
    )

    def drop_from(source: PodInterface) -> Step:
        match = f"ip saddr {source.address} tcp dport {port}"
        return OnDatabasePod(second, lambda target: drop_on_node(target.node, f"{match} ip daddr {target.address}"))

    yield policy_fault(
        "port-blocked-between-two-pods",
        f"a host firewall drops TCP {port} from one database pod in {first.name} to one in {second.name}",
        "NET-POL-005",
        OnDatabasePod(first, drop_from),
        # The port is the positive control of the denials between these pods.
        follows={"NET-POL-007"},
        place=f"{first.name}/{pod} -> {second.name}/{pod}",
    )


def undeclared_allow_rules(region: LabRegion, *, namespace: Step, address: Step, port: Step) -> Iterator[Fault]:
    """Yield three faults that each make a network policy allow traffic that the plan does not declare.

    No sampled probe hits this traffic, so only static analysis of the policy detects them.

    Args:
        region: the region whose policy is edited.
        namespace: the step that allows ingress from the namespace `default`.
        address: the step that allows egress to `UNDECLARED_CIDR`.
        port: the step that allows `UNDECLARED_PORT` between database pods.
    """
    for name, allowed, requirement, step in (
        ("namespace", "ingress from namespace default", "NET-POL-011", namespace),
        ("address", f"egress to {UNDECLARED_CIDR}", "NET-POL-013", address),
        ("port", f"TCP {UNDECLARED_PORT} between its pods", "NET-POL-007", port),
    ):
        summary = f"the database's policy in {region.name} allows {allowed}"
        yield policy_fault(f"policy-allows-undeclared-{name}", summary, requirement, step)


def other_pods_isolated(region: LabRegion, source: LabRegion, step: Step) -> Fault:
    """Return a `Fault` made of `step`, which must deny traffic from `source` to non-database pods in `region`."""
    summary = f"{region.name} denies traffic from {source.name} to non-database pods"
    # The selector may briefly match no pod.
    return policy_fault("policy-isolates-other-pods", summary, "NET-POL-001", step, follows=DENIALS | {"NET-POL-004"})
