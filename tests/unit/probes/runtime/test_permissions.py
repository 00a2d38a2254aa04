"""What the probes ask for is what docs/rbac.yaml grants, no more and no less."""

from itertools import product
from pathlib import Path

import pytest
import yaml

from analysis.core.plan import Cni
from probes.runtime.permissions import (
    agent_rules,
    certificate_rules,
    cluster_rules,
    database_disruption_rules,
    database_rules,
    disruption_rules,
    dns_disruption_rules,
    dns_rules,
    drain_rules,
    partition_rules,
    policy_admission_rules,
    policy_disruption_rules,
    policy_entrance_rules,
    policy_rules,
    probe_rules,
    selector_rules,
    spanning_service_rules,
    timer_rules,
    workload_cluster_rules,
    workload_rules,
)

RBAC = Path(__file__).parents[4] / "docs" / "rbac.yaml"
AGENTS = {Cni.CALICO_BGP: "calico-system", Cni.CILIUM_CLUSTERMESH: "kube-system", Cni.NATIVE: ""}
POLICY_RBAC = RBAC.with_name("rbac-policy.yaml")
DATABASE_RBAC = RBAC.with_name("rbac-database.yaml")
LABELS = {Cni.CALICO_BGP: "calico", Cni.CILIUM_CLUSTERMESH: "cilium", Cni.NATIVE: "native"}
CALICO, SERVED = Cni.CALICO_BGP, "projectcalico.org"


def rules_of(cni):
    where = AGENTS[cni]
    return [
        *cluster_rules(cni),
        *dns_rules(),
        *probe_rules("meshproof"),
        *selector_rules("meshproof"),
        *policy_rules(cni, "meshproof"),
        *agent_rules(cni, where),
        *spanning_service_rules(cni, "meshproof"),
        *disruption_rules(cni, where),
        *dns_disruption_rules(),
        *timer_rules("meshproof"),
        *database_rules("us-east-1"),
        *workload_rules("us-east-1"),
        *workload_cluster_rules(),
        *certificate_rules("us-east-1"),
        *database_disruption_rules("us-east-1"),
    ]


def changes_of(cni):
    return [*policy_admission_rules(cni), *policy_disruption_rules("meshproof")]


def shipped(cni):
    """The objects that the commands in the heads of the files apply, one of them in the database's namespace."""
    for found in yaml.safe_load_all(DATABASE_RBAC.read_text()):
        yield found | {"metadata": found["metadata"] | {"namespace": "us-east-1"}}
    for found in (*yaml.safe_load_all(RBAC.read_text()), *yaml.safe_load_all(POLICY_RBAC.read_text())):
        if found["metadata"].get("labels", {}).get("meshproof/cni", LABELS[cni]) == LABELS[cni]:
            yield found


def as_granted(rules):
    """The rules in the shape of `granted_by`."""
    return {(rule.verb, rule.group, rule.resource, rule.name, rule.namespace) for rule in rules}


def granted_by(objects):
    """Verb, group, resource, name and namespace of everything that the roles among the objects grant."""
    granted = set()
    for found in objects:
        if found["kind"] in ("Role", "ClusterRole"):
            namespace = found["metadata"].get("namespace")
            for rule in found["rules"]:
                names = rule.get("resourceNames", [None])
                for parts in product(rule["verbs"], rule["apiGroups"], rule["resources"], names):
                    granted.add((*parts, namespace))
    return granted


@pytest.mark.parametrize("cni", Cni)
def test_what_disrupts_can_be_left_out_by_its_label(cni):
    """`-l 'meshproof/disruption!=true'` leaves what a run without `--allow-disruption` needs, and no more."""
    kept = [each for each in shipped(cni) if "meshproof/disruption" not in each["metadata"].get("labels", {})]
    disrupting = [
        *disruption_rules(cni, AGENTS[cni]),
        *dns_disruption_rules(),
        *timer_rules("meshproof"),
        *drain_rules("meshproof"),
        *database_disruption_rules("us-east-1"),
        *policy_disruption_rules("meshproof"),
    ]
    needed = [*rules_of(cni), *policy_entrance_rules("meshproof"), *policy_admission_rules(cni)]
    assert granted_by(kept) == as_granted(rule for rule in needed if rule not in disrupting)


@pytest.mark.parametrize("cni", Cni)
def test_the_shipped_roles_grant_exactly_what_is_needed(cni):
    needed = [*rules_of(cni), *policy_entrance_rules("meshproof"), *drain_rules("meshproof"), *changes_of(cni)]
    assert granted_by(shipped(cni)) == as_granted(needed)


@pytest.mark.parametrize("cni", Cni)
def test_every_role_is_bound_to_the_verifier(cni):
    def places(*kinds):
        objects = [found for found in shipped(cni) if found["kind"] in kinds]
        return {(found["metadata"]["name"], found["metadata"].get("namespace")) for found in objects}

    assert places("Role", "ClusterRole") == places("RoleBinding", "ClusterRoleBinding")


def test_calicos_api_server_is_given_the_rights_by_tier_that_it_asks_for():
    rules = {(rule.verb, rule.resource) for rule in (*rules_of(CALICO), *changes_of(CALICO)) if rule.group == SERVED}
    policies = {(verb, kind) for verb, kind in rules if kind.endswith("policies") and not kind.startswith("tier.")}
    assert {verb for verb, _ in policies} == {"list", "update"}
    assert {(verb, f"tier.{kind}") for verb, kind in policies} | {("get", "tiers")} <= rules


@pytest.mark.parametrize("cni", Cni)
def test_no_role_reads_others_secrets_or_writes_in_the_whole_cluster(cni):
    for rule in rules_of(cni):
        assert rule.resource != "secrets" or rule.namespace == "us-east-1"
        assert rule.verb in ("get", "list") or rule.namespace or rule.group == "authorization.k8s.io"


@pytest.mark.parametrize("cni", Cni)
def test_policies_and_a_node_are_all_that_is_changed_in_the_whole_cluster(cni):
    changed = {rule.resource for rule in (*changes_of(cni), *drain_rules("meshproof")) if rule.namespace is None}
    assert {each for each in changed if not each.endswith(("policies", "networksets"))} == {"nodes"}


@pytest.mark.parametrize("cni", Cni)
def test_no_policy_outside_our_namespace_can_be_deleted_or_created(cni):
    """Discovery case 1: a policy that is created again no longer belongs to the tool that deployed it."""
    granted = [each for each in granted_by(shipped(cni)) if each[2].endswith(("policies", "networksets"))]
    assert {namespace for verb, *_, namespace in granted if verb in ("create", "delete")} == {"meshproof"}


def test_a_rule_reads_like_a_question_to_kubectl():
    rules = [*cluster_rules(Cni.CALICO_BGP), *dns_rules()]
    told = [str(rule) for rule in rules]
    assert "list ippools.crd.projectcalico.org in the whole cluster" in told
    assert "get configmaps/coredns in namespace kube-system" in told


def test_the_partition_role_grants_exactly_what_is_needed():
    objects = yaml.safe_load_all(RBAC.with_name("rbac-partition.yaml").read_text())
    assert granted_by(objects) == as_granted(partition_rules("meshproof"))
