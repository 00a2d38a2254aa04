"""What policy says is read from every cluster and offered to it again; what it does is tried by pods of every role."""

import secrets
import socket
from dataclasses import replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address, IPv4Network

import pytest

from analysis.core.fleet import Capability
from analysis.core.plan import AllowedFlow, PolicyPlan, PolicyRole
from analysis.core.verdict import Outcome
from analysis.facts import NamedService, Party, Policies, PolicyObject, ProbeOutcome, Way
from analysis.policy.judges.admission import judge_admission
from analysis.policy.judges.denied import judge_strangers
from kube.errors import ApiError
from probes.observers.policy.admission import APPLIED, lost, offer_again, path_of
from probes.observers.policy.enforcement import observe_enforcement
from probes.observers.policy.matrix import _found_in
from probes.observers.policy.objects import observe_policies, read_policies
from probes.observers.policy.pods import PART
from probes.observers.policy.remote_endpoints import read_network_sets
from probes.observers.policy.spoofing import NO_DISGUISES
from probes.runtime import deploy
from probes.runtime.probe_pods import ProbePod, ProbeSet

EMPTY = ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", ())
CRD = "/apis/crd.projectcalico.org/v1"
NETWORKING = "/apis/networking.k8s.io/v1"
POLICY = PolicyPlan(
    roles=(PolicyRole("database", "app", "cockroachdb"), PolicyRole("client", "app", "cockroachdb-client")),
    allow=(AllowedFlow("database", "database", (26257,)), AllowedFlow("client", "database", (26257,))),
)


def named(name, spec=None, **metadata):
    return {"metadata": {"name": name, **metadata}, "spec": spec or {}}


# --- what is said -----------------------------------------------------------------------------------------------------


def pod(name, labels=None, owner=None, phase="Running"):
    container = {"name": "db", "ports": [{"name": "sql", "containerPort": 26257}]}
    metadata = {"namespace": "us-east-1", "labels": labels or {}, "ownerReferences": [owner] if owner else []}
    return {
        **named(name, {"nodeName": "n1", "containers": [container], "serviceAccountName": "cockroachdb"}, **metadata),
        "status": {"phase": phase, "podIP": "192.168.0.70"},
    }


OWNER = {"kind": "StatefulSet", "name": "cockroachdb", "controller": True}


@pytest.fixture
def said():
    template = {"metadata": {"labels": {"app": "cockroachdb", "geography": "us-east-1"}}}
    return {
        f"{NETWORKING}/networkpolicies": [named("np", {"podSelector": {}}, namespace="web", managedFields=[{}])],
        f"{CRD}/globalnetworkpolicies": [named("gnp", {"selector": "all()"})],
        "/apis/apps/v1/namespaces/us-east-1/statefulsets": [named("cockroachdb", {"template": template})],
        "/api/v1/pods": [
            pod(
                "cockroachdb-0",
                {"app": "cockroachdb"},
                {"kind": "StatefulSet", "name": "cockroachdb", "controller": True},
            ),
            pod("ended", phase="Succeeded"),
            pod("trial", {deploy.ROLE: PART}),
        ],
        "/api/v1/namespaces": [named("us-east-1", labels={"team": "data"})],
        "/api/v1/serviceaccounts": [named("cockroachdb", namespace="us-east-1")],
        "/api/v1/services": [
            named(
                "db", {"selector": {"app": "db"}, "clusterIP": "None", "ports": [{"port": 1}]}, namespace="us-east-1"
            ),
            named(
                "kubernetes",
                {"clusterIP": "10.96.0.1", "ports": [{"port": 443, "targetPort": 6443, "protocol": "TCP"}]},
                namespace="default",
            ),
        ],
        f"{CRD}/felixconfigurations": [named("default", {"defaultEndpointToHostAction": "Accept"})],
    }


def test_objects_pods_and_what_gives_them_meaning_are_read(make_mesh, make_cluster, said):
    cluster = make_cluster("us-east-1", said)
    cluster.update = lambda path, body, **query: body
    seen = observe_policies(make_mesh(cluster), EMPTY)
    assert [(one.kind, one.api_version, one.namespace) for one in seen.objects] == [
        ("NetworkPolicy", "networking.k8s.io/v1", "web"),
        ("GlobalNetworkPolicy", "crd.projectcalico.org/v1", ""),
    ]
    assert "managedFields" not in seen.objects[0].document
    (endpoint,) = seen.endpoints
    assert endpoint.template_labels == (("app", "cockroachdb"), ("geography", "us-east-1"))
    assert endpoint.ports == (("sql", "TCP", 26257),)
    assert seen.namespaces[0].labels == (("team", "data"),)
    assert [account.name for account in seen.accounts] == ["cockroachdb"]
    assert seen.settings == (("us-east-1", "defaultEndpointToHostAction", "Accept"),)
    assert seen.services == (
        NamedService("us-east-1", "us-east-1", "db", (), (("app", "db"),), None, (("TCP", 1, "1"),)),
        NamedService("us-east-1", "default", "kubernetes", (), None, IPv4Address("10.96.0.1"), (("TCP", 443, "6443"),)),
    )
    assert {admission.accepted for admission in seen.admissions} == {True}
    assert not seen.gaps


def test_a_cluster_may_have_policies_of_kubernetes_that_few_have(make_mesh, make_cluster, said):
    said["/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies"] = [named("admin", {"tier": "Admin"})]
    cluster, offered = make_cluster("us-east-1", said), []
    cluster.update = lambda path, body, **query: offered.append(path) or body
    seen = observe_policies(make_mesh(cluster), EMPTY)
    assert "ClusterNetworkPolicy" in {one.kind for one in seen.objects}
    assert "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies/admin" in offered


def test_admin_network_policies_are_listed_or_leave_a_gap(make_mesh, make_cluster, said):
    path = "/apis/policy.networking.k8s.io/v1alpha1/adminnetworkpolicies"
    seen = read_policies(make_mesh(make_cluster("us-east-1", said | {path: [named("guard", {"priority": 1})]})))
    assert "AdminNetworkPolicy" in {one.kind for one in seen.objects}
    forbidden = ApiError("us-east-1", "GET", 403, "forbidden")
    seen = read_policies(make_mesh(make_cluster("us-east-1", said | {path: forbidden})))
    assert [gap.parts for gap in seen.gaps] == [("objects",)]


def test_a_part_that_may_not_be_read_is_a_gap_of_that_part_alone(make_mesh, make_cluster, said):
    said["/api/v1/serviceaccounts"] = ApiError("us-east-1", "GET", 403, "forbidden")
    cluster = make_cluster("us-east-1", said)
    cluster.update = lambda path, body, **query: body
    seen = observe_policies(make_mesh(cluster), EMPTY)
    assert [gap.parts for gap in seen.gaps] == [("accounts",)]
    assert len(seen.objects) == 2


def policy(document='{"metadata": {"name": "p"}, "spec": {"selector": "all()"}}', **changes):
    one = PolicyObject("us-east-1", "GlobalNetworkPolicy", "crd.projectcalico.org/v1", "", "p", document)
    return replace(one, **changes)


def test_policies_are_offered_as_a_strict_dry_run_and_stored_nowhere(make_mesh, make_cluster):
    cluster, asked = make_cluster("us-east-1"), []
    cluster.update = lambda path, body, **query: asked.append((path, query)) or body
    offer_again(make_mesh(cluster), [policy(), policy(kind="Tier")])
    assert asked == [(f"{CRD}/globalnetworkpolicies/p", {"dryRun": "All", "fieldValidation": "Strict"})]


def test_staged_policies_are_offered_like_all_others(make_mesh, make_cluster, said):
    said[f"{CRD}/stagedglobalnetworkpolicies"] = [named("coming", {"selector": "all()"})]
    said[f"{CRD}/stagednetworkpolicies"] = [named("coming", {"selector": "all()"}, namespace="web")]
    cluster = make_cluster("us-east-1", said)
    cluster.update = lambda path, body, **query: body
    seen = observe_policies(make_mesh(cluster), EMPTY)
    assert "StagedNetworkPolicy" in {one.kind for one in seen.objects}
    assert judge_admission(seen).outcome is Outcome.MET


def test_what_was_applied_is_offered_and_what_does_not_come_back_was_dropped(make_mesh, make_cluster):
    applied = '{\\"spec\\": {\\"selector\\": \\"all()\\", \\"typs\\": [\\"Ingress\\"]}}'
    document = f'{{"metadata": {{"name": "p", "annotations": {{"{APPLIED}": "{applied}"}}}}, "spec": {{}}}}'
    cluster = make_cluster("us-east-1")
    cluster.update = lambda path, body, **query: {**body, "spec": {"selector": "all()"}}
    (admission,) = offer_again(make_mesh(cluster), [policy(document)]).admissions
    assert (admission.accepted, admission.dropped) == (True, ("spec.typs",))


@pytest.mark.parametrize(("status", "accepted", "gaps"), [(400, False, 0), (422, False, 0), (403, None, 1)])
def test_a_refusal_is_an_answer_and_a_missing_right_a_gap(make_mesh, make_cluster, status, accepted, gaps):
    def refuse(path, body, **query):
        raise ApiError("us-east-1", "PUT", status, 'strict decoding error: unknown field "spec.typs"')

    cluster = make_cluster("us-east-1")
    cluster.update = refuse
    seen = offer_again(make_mesh(cluster), [policy()])
    assert seen.admissions[0].accepted is accepted
    assert [gap.parts for gap in seen.gaps] == [("admissions",)] * gaps


def test_what_is_lost_is_told_by_its_path_and_empty_fields_are_not_missed():
    offered = {"ingress": [{"ports": [26257]}, {"prots": [1]}], "order": 1, "notes": ""}
    assert list(lost(offered, {"ingress": [{"ports": [26257]}, {}]}, "spec")) == ["spec.ingress[1].prots", "spec.order"]


def test_a_policy_of_a_namespace_is_found_there():
    one = policy(kind="NetworkPolicy", api_version="networking.k8s.io/v1", namespace="web")
    assert path_of(one) == f"{NETWORKING}/namespaces/web/networkpolicies/p"


def test_network_sets_are_known_by_the_region_that_their_addresses_are_of(make_mesh, make_cluster):
    sets = [
        named(
            "others",
            {"nets": ["192.168.64.9", "192.168.64.10/32", "10.0.0.0/8", "fd00::/8"]},
            labels={"app": "cockroachdb"},
        ),
        named("web", {"nets": ["192.168.64.11"]}, labels={"app": "web"}),
    ]
    cluster = make_cluster("us-east-1", {f"{CRD}/globalnetworksets": sets})
    (known,) = read_network_sets(cluster, make_mesh(cluster).fleet.plan)
    assert (known.remote, known.source, len(known.networks)) == ("us-east-2", "network-set", 2)


def test_a_network_set_wider_than_a_region_knows_its_pods(make_mesh, make_cluster):
    wide = named("others", {"nets": ["192.168.0.0/16"]}, labels={"app": "cockroachdb"})
    cluster = make_cluster("us-east-1", {f"{CRD}/globalnetworksets": [wide]})
    (known,) = read_network_sets(cluster, make_mesh(cluster).fleet.plan)
    assert (known.remote, known.networks) == ("us-east-2", (IPv4Network("192.168.0.0/16"),))


# --- what is done, with pods on loopback ------------------------------------------------------------------------------


@pytest.fixture
def placed(make_mesh, make_cluster):
    """Two regions with a probe pod each, where nothing is ever stopped and nothing takes time."""
    lists = {"/api/v1/pods": [], "/api/v1/services": []}
    clusters = [make_cluster(region, dict(lists)) for region in ("us-east-1", "us-east-2")]
    run, pods = secrets.token_hex(4), []
    for number, cluster in enumerate(clusters, 1):
        address = IPv4Address(f"127.3.{number}.1")
        cluster.patch = lambda path, changes: None
        cluster.exec = partial(without_answers, cluster.exec)
        probe = ProbePod(cluster.region, f"n{number}", "meshproof", f"{run}-{number}", False, address)
        pods.append(deploy._start_listeners(cluster, probe, life=timedelta(seconds=60)).pod)
    mesh = make_mesh(*clusters, capabilities=(Capability.POLICY,))
    plan = mesh.fleet.plan
    mesh.fleet = replace(
        mesh.fleet,
        plan=replace(
            plan,
            policy=POLICY,
            egress=None,
            services_routed=False,
            budgets=replace(plan.budgets, convergence=timedelta(), pod_ready=timedelta()),
            regions=tuple(replace(region, dns_address=IPv4Address("127.1.9.9")) for region in plan.regions),
        ),
    )
    mesh.sweep_width = "none"
    yield mesh, ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", tuple(pods))
    names = [f"{made['metadata']['name']}-policy" for cluster in clusters for _, made in cluster.created]
    names += [name for probe in pods for name in (probe.listener_name, f"{probe.name}-policy")]
    clusters[0].local.run(*({"op": "stop", "name": name} for name in names))


def without_answers(execute, *args, on_stdout=None, **options):
    """The double of a pod ends its program's input at once, and so whatever waits for an answer."""
    return execute(*args, **options)


def test_flows_are_tried_and_heard_between_pods_of_every_role_which_are_removed_afterwards(placed):
    mesh, probe_set = placed
    seen = observe_enforcement(mesh, probe_set)
    parties = {(one.party, one.role) for one in seen.participants}
    assert {(Party.ROLE, "database"), (Party.ROLE, "client"), (Party.STRANGER, ""), (Party.DNS, "")} <= parties
    direct = [trial for trial in seen.trials if trial.mode is Way.DIRECT and trial.protocol in ("TCP", "UDP")]
    to_doors = [trial for trial in direct if seen.participants[trial.target].listening]
    assert {trial.outcome for trial in to_doors} == {ProbeOutcome.OPEN}
    assert {trial.received for trial in to_doors} == {True}
    assert {trial.control for trial in to_doors} == {True, None}
    ways = {trial.mode for trial in seen.trials}
    assert {Way.LABELLED_LATER, Way.AFTER_RESTART, Way.ESTABLISHED, Way.FRAGMENTED} <= ways
    changed = {(seen.participants[trial.target].region, trial.mode) for trial in seen.trials}
    assert {(region, mode) for region in mesh.regions for mode in (Way.LABELLED_LATER, Way.AFTER_RESTART)} <= changed
    assert all(one.healthy for one in seen.participants)
    cluster = mesh.cluster("us-east-1")
    worn = [made["metadata"]["labels"] for _, made in cluster.created]
    assert {"app": "cockroachdb", "geography": "us-east-1"}.items() <= worn[0].items()
    assert all(labels[deploy.OWNED] == "true" and labels[deploy.RUN] == "run" for labels in worn)
    assert any("app" not in labels for labels in worn)
    pods = [(path, made) for path, made in cluster.created if path.endswith("/pods")]
    assert {f"{path}/{made['metadata']['name']}" for path, made in pods} <= set(cluster.deleted)
    services = [made for path, made in cluster.created if path.endswith("/services")]
    owners = {owner["uid"] for made in services for owner in made["metadata"]["ownerReferences"]}
    assert len(owners) == len(services) > 0
    assert owners <= {made["metadata"]["uid"] for _, made in pods}


def test_without_leave_to_craft_packets_nobody_poses_as_another(placed):
    mesh, probe_set = placed
    seen = observe_enforcement(mesh, probe_set)
    assert [gap.region for gap in seen.gaps if gap.parts == (NO_DISGUISES,)] == [""]
    added = [container["securityContext"]["capabilities"].get("add") for container in containers(mesh)]
    assert set(added) == {None}


def test_with_it_a_stranger_of_each_region_sends_as_a_database_pod(placed):
    try:
        socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW).close()
    except PermissionError:
        pytest.skip("crafting needs CAP_NET_RAW")
    mesh, probe_set = placed
    mesh.fleet = replace(mesh.fleet, capabilities=mesh.fleet.capabilities | {Capability.PACKET_CAPTURE})
    seen = observe_enforcement(mesh, probe_set)
    posed = [trial for trial in seen.trials if trial.mode is Way.SPOOFED]
    assert [seen.participants[trial.source].party for trial in posed] == [Party.STRANGER] * 2
    # Loopback drops nothing.
    assert {(trial.outcome, trial.received, trial.control) for trial in posed} == {(ProbeOutcome.OPEN, True, True)}
    assert judge_strangers(mesh.fleet.plan, Policies((), ()), seen).outcome is Outcome.VIOLATED
    added = [container["securityContext"]["capabilities"].get("add") for container in containers(mesh)]
    assert added.count(["NET_RAW"]) == 2


def containers(mesh):
    created = [made for region in mesh.regions for path, made in mesh.cluster(region).created if path.endswith("/pods")]
    return [container for made in created for container in made["spec"]["containers"]]


def test_where_no_service_may_be_created_flows_are_tried_all_the_same(placed):
    mesh, probe_set = placed
    cluster = mesh.cluster("us-east-1")
    create = cluster.create

    def refuse(path, body):
        if path.endswith("/services"):
            raise ApiError("us-east-1", "POST services", 403, "forbidden")
        return create(path, body)

    cluster.create = refuse
    seen = observe_enforcement(mesh, probe_set)
    assert {(gap.region, gap.subject) for gap in seen.gaps if gap.parts == ("node-ports",)} == {
        ("us-east-1", "node ports")
    }
    assert not [gap for gap in seen.gaps if "trials" in gap.parts]


@pytest.mark.parametrize(("on_host", "found"), [(False, True), (True, False)])
def test_pods_in_their_nodes_network_have_no_addresses_of_their_own(make_cluster, on_host, found):
    dual = pod("dual")
    dual["spec"]["hostNetwork"] = on_host
    dual["status"]["podIPs"] = [{"ip": "192.168.0.70"}, {"ip": "fd00::70"}]
    cluster = make_cluster("us-east-1", {"/api/v1/pods": [dual], "/api/v1/services": []})
    assert _found_in(cluster, None)[1] is found


def test_without_an_intent_nothing_is_placed(placed):
    mesh, probe_set = placed
    mesh.fleet = replace(mesh.fleet, plan=replace(mesh.fleet.plan, policy=None))
    seen = observe_enforcement(mesh, probe_set)
    assert (seen.trials, len(seen.gaps)) == ((), 1)
    assert not mesh.cluster("us-east-1").created
