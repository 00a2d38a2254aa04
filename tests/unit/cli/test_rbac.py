"""`meshproof rbac` grants what the environment file needs, and nothing else."""

import re
from collections import namedtuple
from contextlib import nullcontext
from dataclasses import replace
from itertools import product
from unittest.mock import Mock

import pytest
import yaml

from meshproof.cli.commands import access
from meshproof.cli.main import main
from meshproof.kube.errors import ApiError
from meshproof.model.cni import Cni
from meshproof.model.facts import Policies
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.tier import Tier
from meshproof.probes.preflight import database_names, roles
from meshproof.probes.runtime.permissions import RbacRule
from meshproof.probes.runtime.rbac import account_of, rbac_objects
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.outages import lease
from tests.paths import ROOT
from tests.topologies import vary
from tests.unit.probes.observers.policy.test_probe_traffic import DENY, calico, fleet_of, stored

pytestmark = pytest.mark.slow

Grant = namedtuple("Grant", "verb group resource name namespace")
SAMPLES = ["aws-calico", "azure-cilium"]
ALL = ("--disruption",)


@pytest.fixture
def manifest(tmp_path, capsys):
    """The objects for the first region of a sample file, with keys added to its sections."""

    def generate(sample, *options, tier=None, **sections):
        data = yaml.safe_load((ROOT / f"examples/environments/{sample}.yaml").read_text())
        data |= {name: data.get(name, {}) | keys for name, keys in sections.items()}
        if tier:
            data |= {"tier": tier, "probes": sections.get("probes", {})}
        (tmp_path / "env.yaml").write_text(yaml.safe_dump(data))
        assert main(["rbac", str(tmp_path / "env.yaml"), "--region", data["regions"][0]["name"], *options]) == 0
        return list(yaml.safe_load_all(capsys.readouterr().out))

    return generate


def grants(objects, *accounts):
    """Everything that the bindings give to the ServiceAccounts; by default to that of the run."""
    accounts = accounts or ("verifier", "disruptor")
    index = {(item["kind"], item["metadata"]["name"], item["metadata"].get("namespace")): item for item in objects}
    assert len(index) == len(objects)
    granted = set()
    for (_, _, namespace), binding in index.items():
        for subject in binding.get("subjects", ()):
            assert (subject["kind"], subject["name"], subject["namespace"]) in index
            role = index[binding["roleRef"]["kind"], binding["roleRef"]["name"], namespace]
            for rule in role["rules"] if subject["name"] in accounts else ():
                parts = product(rule["verbs"], rule["apiGroups"], rule["resources"], rule.get("resourceNames", [None]))
                granted |= {Grant(*part, namespace) for part in parts}
    return granted


def writes(objects):
    changing = (grant for grant in grants(objects) if grant.verb not in ("get", "list", "watch"))
    return {grant for grant in changing if grant.resource != "pods/exec" and grant.group != "authorization.k8s.io"}


@pytest.mark.parametrize("cni", Cni)
def test_the_manifest_grants_exactly_the_rules(cni):
    plan = vary(load_environment(ROOT / "examples/environments/aws-calico.yaml", kubeconfigs=False).plan(), cni=cni)
    fleet = Fleet(plan, "attach", (), frozenset(Capability), outage_timer=True, partition_image="nft")
    needed = roles(fleet, "us-east-1", "kube-system")
    rules = {(r.verb, r.group, r.resource, r.name, r.namespace) for role in needed for r in role.rules}
    assert grants(list(rbac_objects(fleet, needed, account_of(fleet)))) == rules


def test_a_minimal_file_gets_no_access_to_secrets_or_another_cni(manifest):
    objects = manifest("minimal")
    assert not [grant for grant in grants(objects) if grant.resource.endswith(("secrets", "ciliumnodes"))]
    assert {grant.verb for grant in grants(objects) if grant.resource.endswith("policies")} == {"list"}
    others = {(write.verb, write.resource, write.namespace) for write in writes(objects) if write.resource != "pods"}
    created = {("create", resource, "meshproof") for resource in ("services", "jobs", "podtemplates")}
    statuses = {(verb, "caliconodestatuses", None) for verb in ("create", "delete")}
    assert others == created | statuses | {("delete", "jobs", "meshproof")}
    assert objects[0]["metadata"]["labels"] == {
        "pod-security.kubernetes.io/enforce": "restricted",
        "meshproof/owned": "false",
    }
    shared = manifest("minimal", "--no-namespace")
    assert [item["kind"] for item in objects if item not in shared] == ["Namespace", "ResourceQuota"]
    assert ["scopeSelector" in item["spec"] for item in shared if item not in objects] == [True]


@pytest.mark.parametrize("sample", SAMPLES)
def test_by_default_only_the_files_test_namespaces_are_writable(manifest, sample):
    objects = manifest(sample, probes={"namespace": "netcheck"}, policy={"namespace": "trials"})
    others = (write for write in writes(objects) if write.resource != "caliconodestatuses")
    assert {grant.namespace for grant in others} == {"netcheck", "trials"}
    assert "meshproof" not in {item["metadata"].get("namespace") for item in objects}


def test_secrets_are_readable_only_in_the_database_namespace(manifest):
    secrets = {grant for grant in grants(manifest("aws-calico", *ALL)) if grant.resource == "secrets"}
    assert secrets == {("list", "", "secrets", None, "us-east-1")}


@pytest.mark.parametrize("sample", SAMPLES)
def test_policies_of_the_user_cannot_be_created_or_deleted(manifest, sample):
    """Discovery case 1: a policy that is created again no longer belongs to the tool that deployed it."""
    changed = writes(manifest(sample, *ALL, outages={"shared": ["dns", "cni", "nodes"]}))
    policies = {grant for grant in changed if grant.resource.endswith(("policies", "networksets"))}
    assert {policy.namespace for policy in policies if policy.verb != "update"} == {"meshproof"}
    statuses = {"caliconodestatuses"} if "calico" in sample else set()
    assert {grant.resource for grant in changed - policies if grant.namespace is None} == {"nodes", *statuses}


def test_the_outage_timer_can_only_scale(manifest):
    timer = grants(manifest("aws-calico", *ALL, outages={"shared": ["dns"]}), "outage-timer")
    scales = {"deployments/scale", "statefulsets/scale"}
    assert {grant.resource for grant in timer if grant.verb != "get"} == scales
    assert {grant.resource for grant in timer} == scales | {"deployments", "statefulsets"}


def test_calico_policies_come_with_their_tier_permissions(manifest):
    rules = {(g.verb, g.resource) for g in grants(manifest("aws-calico", *ALL)) if g.group == "projectcalico.org"}
    policies = {(verb, kind) for verb, kind in rules if kind.endswith("policies") and not kind.startswith("tier.")}
    assert {verb for verb, _ in policies} == {"list", "update"}
    assert {(verb, f"tier.{kind}") for verb, kind in policies} | {("get", "tiers")} <= rules


def test_a_region_is_required_only_if_the_manifests_differ(capsys):
    assert main(["rbac", str(ROOT / "examples/environments/minimal.yaml")]) == 0
    assert main(["rbac", str(ROOT / "examples/environments/aws-calico.yaml")]) == 4
    assert "--region with one of us-east-1" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["", "Kube_System", "a/b", "-a", "a\n", "a" * 64])
def test_rejects_an_invalid_namespace(name, capsys):
    assert main(["rbac", str(ROOT / "examples/environments/minimal.yaml"), f"--serviceaccount={name}:runner"]) == 4
    assert "--serviceaccount" in capsys.readouterr().err


def test_rule_formatting():
    rule = RbacRule("get", "", "configmaps", "kube-system", "to read it", "coredns")
    assert str(rule) == "get configmaps/coredns in namespace kube-system"


@pytest.mark.parametrize("sample", SAMPLES)
def test_each_tier_adds_only_what_it_says(manifest, sample):
    tiers = [manifest(sample, tier=tier) for tier in ("read-only", "probes", "node-access", "secrets")]
    execs = [{grant.namespace for grant in grants(objects) if grant.resource == "pods/exec"} for objects in tiers]
    assert not writes(tiers[0])
    assert execs[:2] == [set(), {"meshproof"}]
    assert execs[2] - execs[1] in ({"calico-system"}, {"kube-system"})
    assert len(execs[3] - execs[2]) == 1
    assert [any(grant.resource == "secrets" for grant in grants(objects)) for objects in tiers] == [False] * 3 + [True]
    levels = [objects[0]["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] for objects in tiers]
    assert levels == ["restricted", "restricted", "privileged", "privileged"]


def test_the_default_tier_does_not_reach_the_database(manifest):
    granted = grants(manifest("eks"))
    assert {(grant.resource, grant.namespace) for grant in granted if grant.resource in ("secrets", "pods/exec")} == {
        ("pods/exec", "meshproof")
    }


def test_disruption_may_read_the_status_of_a_killed_pod(manifest):
    granted = grants(manifest("eks", "--disruption"))
    (database,) = {grant.namespace for grant in granted if grant.resource == "statefulsets/scale"}
    assert ("get", "pods", database) in {(grant.verb, grant.resource, grant.namespace) for grant in granted}


def test_the_header_states_the_consequences(capsys):
    for sample, options, is_root in (("minimal", (), False), ("minimal", ALL, False), ("aws-calico", (), True)):
        assert main(["rbac", str(ROOT / f"examples/environments/{sample}.yaml"), "--region=us-east-1", *options]) == 0
        header = capsys.readouterr().out.partition("---")[0]
        assert header.startswith("# WARNING")
        assert ("root on every node" in header, "root key" in header) == (is_root, is_root)
        assert ("their keys and data" in header) is bool(options)


def test_the_admission_policy_comes_before_any_role(manifest):
    kinds = [item["kind"] for item in manifest("minimal")]
    assert kinds[1:5] == ["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"] * 2
    assert [item["kind"] for item in manifest("minimal", "--no-admission-policy")] == [kinds[0], *kinds[5:]]


@pytest.mark.parametrize("key", [{"host_network": True}, {"capture": True}, {"workload_access": "send"}], ids=str)
def test_a_key_raises_the_default_tier_but_not_a_declared_one(tmp_path, key):
    data = yaml.safe_load((ROOT / "examples/environments/minimal.yaml").read_text()) | {"probes": key}
    (file := tmp_path / "env.yaml").write_text(yaml.safe_dump(data))
    assert load_environment(file, kubeconfigs=False).access_tier is Tier.NODE_ACCESS
    file.write_text(yaml.safe_dump(data | {"tier": "probes"}))
    with pytest.raises(ProvisionError, match="is above the tier probes"):
        load_environment(file, kubeconfigs=False)


@pytest.mark.parametrize("command", [["kubeconfig"], ["rbac", "--apply", "--kubeconfig=admin"]], ids=str)
def test_one_kubeconfig_needs_distinct_context_names(tmp_path, monkeypatch, capsys, command):
    data = yaml.safe_load((ROOT / "examples/environments/minimal.yaml").read_text())
    data["regions"] = [region | {"kubeconfig": region["name"], "context": "default"} for region in data["regions"]]
    (tmp_path / "env.yaml").write_text(yaml.safe_dump(data))
    monkeypatch.chdir(tmp_path)
    assert main([*command, "env.yaml"]) == 4
    assert "rename-context" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("pods", "labels", "options", "code"),
    [
        ([{}], {}, [], 4),
        ([], {}, [], 0),
        ([{}], {"meshproof/owned": "false"}, [], 0),
        ([{}], {}, ["--no-namespace"], 0),
    ],
)
def test_apply_keeps_the_pod_security_level_of_other_workloads(monkeypatch, pods, labels, options, code):
    cluster = Mock(region="east", items=lambda path, **_: pods if path.endswith("/meshproof/pods") else [])
    cluster.get.return_value = {"metadata": {"labels": labels}}
    monkeypatch.setattr("meshproof.cli.commands.access.connected", lambda _: nullcontext(cluster))
    monkeypatch.setattr("meshproof.cli.commands.access.read_policies", lambda _: Policies((), ()))
    assert main(["rbac", str(ROOT / "examples/environments/minimal.yaml"), "--apply", *options]) == code
    assert cluster.patch.called is (code == 0)


@pytest.mark.parametrize(("tier", "code"), [("probes", 4), ("read-only", 0)])
def test_an_old_cluster_does_not_cost_the_others_their_admission_policy(tmp_path, monkeypatch, capsys, tier, code):
    data = yaml.safe_load((ROOT / "examples/environments/minimal.yaml").read_text())
    (file := tmp_path / "env.yaml").write_text(yaml.safe_dump(data | {"tier": tier}))
    old, *others = (region["name"] for region in data["regions"])
    kinds = {}

    def connect(handle):
        cluster = Mock(region=handle.region, items=lambda *_, **__: [])
        cluster.get.return_value = {"metadata": {}}
        return nullcontext(cluster)

    def apply(cluster, _installation, objects):
        kinds[cluster.region] = {item["kind"] for item in objects}
        return []

    monkeypatch.setattr("meshproof.cli.commands.access.connected", connect)
    monkeypatch.setattr("meshproof.cli.commands.access.read_policies", lambda _: Policies((), ()))
    monkeypatch.setattr("meshproof.probes.runtime.rbac.serves_admission_policies", lambda api: api.region != old)
    monkeypatch.setattr("meshproof.probes.runtime.rbac.apply", apply)
    assert main(["rbac", str(file), "--apply"]) == code
    if code:
        assert list(kinds) == others
        options = re.search("repeat this command with `(.*?)`", " ".join(capsys.readouterr().err.split()))[1]
        assert main(["rbac", str(file), "--apply", *options.split()]) == 0
    assert [region for region in kinds if "ValidatingAdmissionPolicy" in kinds[region]] == others
    assert "ServiceAccount" in kinds[old]


@pytest.mark.parametrize(
    ("options", "version"), [((), "crd.projectcalico.org/v1"), (("--calico-v3",), "projectcalico.org/v3")]
)
def test_prints_policies_in_the_chosen_calico_group(manifest, options, version):
    assert {item["apiVersion"] for item in manifest("aws-calico", *options) if item["kind"] == "NetworkPolicy"} == {
        version
    }


def test_probe_namespace_is_global_in_cluster_mesh(manifest):
    (namespace,) = (item for item in manifest("azure-cilium") if item["kind"] == "Namespace")
    assert namespace["metadata"]["annotations"] == {"clustermesh.cilium.io/global": "true"}


EVERY_OUTAGE = {"shared": ["dns", "cni", "nodes"], "partition_image": "nft"}


@pytest.mark.parametrize("tier", ["probes", "node-access", "secrets"])
@pytest.mark.parametrize("sample", SAMPLES)
def test_disruption_changes_nothing_of_the_verifier(manifest, sample, tier):
    def keys(objects):
        return {(item["kind"], item["metadata"].get("namespace"), item["metadata"]["name"]) for item in objects}

    nightly, disruptive = (manifest(sample, *options, tier=tier, outages=EVERY_OUTAGE) for options in ((), ALL))
    assert not keys(nightly) & keys(disruptive)
    assert not grants(disruptive, "verifier")
    assert {item["metadata"]["labels"]["meshproof/rbac"] for item in disruptive} == {"meshproof-outages"}
    homes = {item["metadata"]["namespace"] for item in disruptive if item["kind"] == "ServiceAccount"}
    assert not homes & {grant.namespace for grant in grants(nightly)}
    assert {grant.verb for grant in grants(nightly) if grant.resource == "leases"} == {"get"}


@pytest.mark.parametrize("tier", ["probes", "secrets"])
@pytest.mark.parametrize(
    ("outage", "added"),
    [
        ("pods-us-west-1", {}),
        ("pods-us-east-1", {"us-east-1": "pods statefulsets/scale", "meshproof-outages": "jobs pods"}),
        ("shutdown-primary", {"us-east-1": "pods"}),
        ("routing-primary", {"calico-system": "pods"}),
        ("isolation-us-east-1", {"meshproof-outages": "daemonsets jobs pods"}),
    ],
)
def test_an_outage_gets_only_what_it_needs_in_the_first_region(manifest, tier, outage, added):
    chosen = manifest("aws-calico", *ALL, f"--outage={outage}", tier=tier, outages=EVERY_OUTAGE)
    extra = writes(chosen) - writes(manifest("aws-calico", tier=tier))
    expected = {(namespace, resource) for namespace, resources in added.items() for resource in resources.split()}
    assert {(grant.namespace, grant.resource) for grant in extra} == expected | {("kube-system", "leases")}
    mounted = {"cockroachdb.node", "cockroachdb.client.root"} if outage == "pods-us-east-1" else set()
    readable = {grant.name for grant in grants(chosen) if grant.resource == "secrets"}
    assert readable == ({None} if tier == "secrets" else mounted)
    assert ("privileged" in chosen[0]["metadata"]["labels"].values()) is outage.startswith("isolation")


@pytest.mark.parametrize(
    ("kind", "scaled", "killed"), [("StatefulSet", {"db"}, {"cockroachdb-0"}), ("CrdbNode", set(), {None})]
)
def test_outages_are_restricted_to_the_databases_objects(kind, scaled, killed):
    plan = load_environment(ROOT / "examples/environments/aws-calico.yaml", kubeconfigs=False).plan()
    fleet = Fleet(plan, "attach", (), frozenset({Capability.DATABASE_PODS, Capability.DISRUPTION}), tier=Tier.PROBES)
    owners = [{"kind": kind, "name": "db", "controller": True}]
    pod = {"metadata": {"name": "cockroachdb-0", "namespace": "us-east-1", "ownerReferences": owners}, "spec": {}}
    names = database_names(fleet, Mock(region="us-east-1", items=lambda _: [pod]))
    rules = [r for role in roles(fleet, "us-east-1", names=names) for r in role.rules if r.namespace == "us-east-1"]
    assert {rule.name for rule in rules if rule.resource == "statefulsets/scale"} == scaled
    assert {rule.name for rule in rules if rule.verb == "delete" or rule.resource == "pods/exec"} == killed


APPLY, REVOKE = ("--apply", "--disruption --apply"), ("--revoke", "--disruption --revoke")
LEASES_IN_USE = [
    {"spec": {"holderIdentity": "run"}},
    {"metadata": {"annotations": {lease.ROLLBACKS: '[{"kind": "replicas"}]'}}},
    {"metadata": {"annotations": {lease.ROLLBACKS: "garbled"}}},
]
UNREAD = [ApiError("last", "GET", status, "unread") for status in (0, 403, 500)]


@pytest.mark.parametrize("options", REVOKE)
@pytest.mark.parametrize("error", UNREAD, ids=str)
@pytest.mark.parametrize("answer", [{}, LEASES_IN_USE[0]], ids=str)
def test_revokes_where_it_can_unless_the_others_show_an_outage(monkeypatch, capsys, options, error, answer):
    file = ROOT / "examples/environments/minimal.yaml"
    down, *others = (region.name for region in load_environment(file, kubeconfigs=False).regions)

    def connect(handle, **_):
        return Mock(region=handle.region, get=Mock(side_effect=[error if handle.region == down else answer]))

    monkeypatch.setattr("meshproof.provision.connection.Cluster", connect)
    monkeypatch.setattr(access.manifest, "revoke", revoke := Mock(return_value=[]))
    assert main(["rbac", str(file), *options.split()]) == 4
    assert {call.args[0].region for call in revoke.call_args_list} == (set() if answer else set(others))
    assert ("an outage may be in effect" if answer else f"keeps its access to {down}") in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "answer"), [*product(APPLY + REVOKE, LEASES_IN_USE), *product(APPLY, UNREAD)], ids=str
)
def test_no_cluster_is_changed_while_the_last_may_have_an_outage(monkeypatch, options, answer):
    file = ROOT / "examples/environments/minimal.yaml"
    others = load_environment(file, kubeconfigs=False).regions[:-1]
    cluster = Mock(region="last", description="last", get=Mock(side_effect=[*({} for _ in others), answer]))
    monkeypatch.setattr("meshproof.provision.connection.Cluster", lambda *_, **__: cluster)
    assert main(["rbac", str(file), *options.split()]) == 4
    assert {name for name, *_ in cluster.method_calls} == {"get", "close"}
    assert [call.args for call in cluster.get.call_args_list] == [(lease.PATH,)] * (len(others) + 1)


def test_every_namespace_with_probe_pods_has_a_quota(manifest):
    objects = manifest("aws-calico", tier="probes", policy={"namespace": "trials"})
    quotas = {item["metadata"]["namespace"]: item["spec"] for item in objects if item["kind"] == "ResourceQuota"}
    (priority,) = (item for item in objects if item["kind"] == "PriorityClass")
    assert quotas.keys() == {write.namespace for write in writes(objects) if write.namespace}
    assert quotas["trials"]["scopeSelector"]["matchExpressions"][0]["values"] == [priority["metadata"]["name"]]
    assert (priority["value"] < 0, priority["preemptionPolicy"]) == (True, "Never")


@pytest.mark.parametrize("disruption", [False, True])
def test_no_deny_is_overridden_until_each_has_consent(monkeypatch, capsys, disruption):
    fleet = fleet_of(Cni.CALICO_BGP)
    capabilities = fleet.capabilities - (set() if disruption else {Capability.DISRUPTION})
    fleet = replace(fleet, clusters=(ClusterHandle("us-east-1", "", ""),), capabilities=capabilities)
    denials = calico("last", egress=DENY), calico("guard", order=2000, egress=DENY)
    for denial in denials:
        del denial["spec"]["namespaceSelector"]
    cluster, apply = Mock(**{"get.return_value": {}, "items.return_value": []}), Mock(return_value=[])
    monkeypatch.setattr(access, "read_policies", lambda _: stored(*denials))
    monkeypatch.setattr(access, "administrator", lambda _: nullcontext(cluster))
    monkeypatch.setattr(access.manifest, "apply_network_policies", apply)

    for consent, missing in (((), "gnp/last"), (("gnp/last",), "gnp/guard")):
        with pytest.raises(ProvisionError, match=f"consent with --override-deny {missing}$"):
            access._admit_probes(fleet, revoke=False, consent=consent)
    apply.assert_not_called()
    access._admit_probes(fleet, revoke=False, consent=("gnp/last", "gnp/guard"))
    assert [policy["spec"]["order"] for policy in apply.call_args.args[2]] == [999]
    assert "overriding gnp/guard/egress/0" in capsys.readouterr().out
