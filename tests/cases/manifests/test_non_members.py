"""A pod that has only the database's labels gives one finding. One that may be a member is never dismissed."""

from dataclasses import replace
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from meshproof.analysis.policy.conformance.observed import database_pods
from meshproof.kube.database import list_database_pods
from meshproof.model.facts import AddressOwner, QueryPurpose
from meshproof.model.fleet import Fleet
from meshproof.model.plan import DATABASE
from meshproof.probes.observers.dns.resolution import list_dns
from meshproof.probes.observers.formation.workloads import observe_database_workloads
from meshproof.probes.observers.observer import families
from meshproof.probes.observers.policy.objects import _read_endpoints
from meshproof.probes.runtime.workloads import without_non_members
from meshproof.storage.facts import facts_file, read_facts
from meshproof.suites.policy.test_denied import check_undeclared_ports
from tests.cases.harness import judge
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_manifest_cases import BASE, fake_mesh
from tests.paths import ROOT

IDLE = {
    "metadata": {"labels": {"app": "cockroachdb"}},
    "spec": {"nodeName": "node-0", "containers": [{"name": "cockroachdb", "image": "a", "command": ["sleep", "1d"]}]},
    "status": {"phase": "Running", "podIP": "192.168.0.250", "podIPs": [{"ip": "192.168.0.250"}]},
}


def owner(kind):
    return {"metadata": {"ownerReferences": [{"kind": kind, "name": "a", "controller": True}]}}


def container(**fields):
    return {"spec": {"containers": [{"name": "main", "image": "a", **fields}]}}


@pytest.mark.parametrize(
    ("path", "patch", "dismissed"),
    [
        ("<ns>/client", {}, True),
        ("shop/client", {}, True),
        ("<ns>/cockroachdb-7", owner("Job") | container(command=["cockroach", "init"]), True),
        ("<ns>/backup", owner("Workflow") | container(), True),
        ("<ns>/cockroachdb-7", {}, False),
        ("<ns>/other", {"spec": {"subdomain": "cockroachdb"}}, False),
        ("<ns>/other", owner("StatefulSet") | container(), False),
        ("<ns>/other", owner("CrdbNode"), False),
        ("<ns>/other", owner("ReplicaSet") | container(command=["cockroach", "start"]), False),
        ("<ns>/other", container(ports=[{"containerPort": 26257}]), False),
    ],
)
def test_all_observers_agree(path, patch, dismissed):
    allow = [{"from": DATABASE, "to": DATABASE, "ports": [26257, 8080]}]
    environment = {"policy": {"allow": allow, "roles": {DATABASE: {"label": "app=cockroachdb"}}}}
    case = merged(BASE, {"environment": environment, "objects": {f"Pod {path}": merged(IDLE, patch)}})
    plan, mesh, (cluster, *_) = fake_mesh(case)
    *others, pod = pods = cluster.items("/pods")
    role = next(role for role in plan.policy.roles if role.name == DATABASE)
    facts = SimpleNamespace(workloads=observe_database_workloads(mesh, None))
    assert judge("DB-FORM-024", plan, facts)[0] == ("violated" if dismissed else "met")
    assert without_non_members(pods, plan, cluster.region) == (others if dismissed else pods)
    assert without_non_members([pod], plan, cluster.region) == [pod]
    assert list(_read_endpoints(cluster, plan, pods))[-1].has_role(role) is not dismissed
    assert any(owner.non_member for owner in list_dns(cluster, plan).owners) is (dismissed and "<ns>" in path)
    if dismissed:
        assert pod not in list_database_pods(cluster, plan.database)
        assert judge("DB-FORM-020", plan, facts)[0] == "met"


@pytest.mark.parametrize(("non_member", "outcome"), [(True, "met"), (False, "violated")])
def test_names_and_policies_are_judged_without_it(non_member, outcome):
    address = IPv4Address("192.168.0.250")
    recording = ROOT / "tests/recordings/aws-calico"
    plan = read_facts(recording / "fleet.json", Fleet).plan
    dns, policies = (
        read_facts(facts_file(recording / "facts", family), families()[family].kind) for family in ("dns", "policies")
    )
    member = database_pods(plan, policies)[0]

    def extended(response):
        if response.region != member.region:
            return response
        if response.purpose is QueryPurpose.DATABASE_MEMBERS:
            return replace(response, addresses=(*response.addresses, address))
        return replace(response, targets=(*response.targets, *(("unnamed", port) for _, port in response.targets[:1])))

    owners = (AddressOwner(member.region, member.namespace, "client", address, "Running", non_member),)
    dns = replace(dns, responses=tuple(map(extended, dns.responses)), owners=owners)
    assert judge("NET-DNS-006", plan, SimpleNamespace(dns=dns))[0] == outcome

    client = replace(member, name="client", address=address, labels=(("app", "cockroachdb"),), database_controller="")
    policies = replace(policies, endpoints=(*policies.endpoints, replace(client, non_member=non_member)))
    enforcement = read_facts(facts_file(recording / "facts", "enforcement"), families()["enforcement"].kind)
    assert check_undeclared_ports(plan, policies, enforcement).outcome == outcome
