"""Tests for reading and dry-running policies, and for probing enforcement on loopback."""

import secrets
import socket
from dataclasses import replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from threading import Lock
from unittest.mock import Mock

import pytest

from meshproof.analysis.policy.conformance.flows import unused_test_pods
from meshproof.analysis.policy.conformance.observed import resolve_trials
from meshproof.kube.errors import ApiError
from meshproof.model.facts import FlowTrial, PeerKind, Policies, PolicyObject, PolicyService, ProbeMode, ProbeOutcome
from meshproof.model.fleet import Capability
from meshproof.model.plan import AllowedFlow, PolicyPlan, PolicyRole
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.policy import enforcement, flows, propagation
from meshproof.probes.observers.policy.bypass import SPOOFING_DISABLED
from meshproof.probes.observers.policy.endpoints import _in_cluster
from meshproof.probes.observers.policy.enforcement import observe_enforcement
from meshproof.probes.observers.policy.flows import TrialBatch
from meshproof.probes.observers.policy.kinds import LAST_APPLIED, dry_run_policies, policy_path, pruned_fields
from meshproof.probes.observers.policy.objects import observe_policies, read_policies
from meshproof.probes.observers.policy.pods import TEST_POD_ROLE
from meshproof.probes.observers.policy.port_scan import ScanResults
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.observers.policy.remote_endpoints import read_network_sets
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.suites.policy.test_denied import test_undeclared_ingress_is_denied
from meshproof.suites.policy.test_rules import test_policies_pass_dry_run
from tests.topologies import vary

pytestmark = pytest.mark.slow

EMPTY = ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", ())
CRD = "/apis/crd.projectcalico.org/v1"
NETWORKING = "/apis/networking.k8s.io/v1"
POLICY = PolicyPlan(
    all_roles=(PolicyRole("database", "app=cockroachdb"), PolicyRole("client", "app=cockroachdb-client")),
    all_flows=(AllowedFlow("database", "database", (26257,)), AllowedFlow("client", "database", (26257,))),
)


def named(name, spec=None, **metadata):
    return {"metadata": {"name": name, **metadata}, "spec": spec or {}}


# Policy objects


def pod(name, labels=None, owner=None, phase="Running"):
    container = {"name": "db", "ports": [{"name": "sql", "containerPort": 26257}]}
    metadata = {"namespace": "us-east-1", "labels": labels or {}, "ownerReferences": [owner] if owner else []}
    return {
        **named(name, {"nodeName": "n1", "containers": [container], "serviceAccountName": "cockroachdb"}, **metadata),
        "status": {"phase": phase, "podIP": "192.168.0.70"},
    }


OWNER = {"kind": "StatefulSet", "name": "cockroachdb", "controller": True}


@pytest.fixture
def api_objects():
    template = {"metadata": {"labels": {"app": "cockroachdb", "geography": "us-east-1"}}}
    return {
        f"{NETWORKING}/networkpolicies": [named("np", {"podSelector": {}}, namespace="us-east-1", managedFields=[{}])],
        f"{CRD}/globalnetworkpolicies": [named("gnp", {"selector": "all()"})],
        "/apis/apps/v1/namespaces/us-east-1/statefulsets": [named("cockroachdb", {"template": template})],
        "/api/v1/pods": [
            pod(
                "cockroachdb-0",
                {"app": "cockroachdb"},
                {"kind": "StatefulSet", "name": "cockroachdb", "controller": True},
            ),
            pod("ended", phase="Succeeded"),
            pod("trial", {deploy.ROLE: TEST_POD_ROLE}),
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


def test_reads_policies_and_selected_objects(make_mesh, make_cluster, api_objects):
    cluster = make_cluster("us-east-1", api_objects)
    cluster.update = lambda path, body, **query: body
    facts = observe_policies(make_mesh(cluster), EMPTY)
    assert [(item.kind, item.api_version, item.namespace) for item in facts.objects] == [
        ("NetworkPolicy", "networking.k8s.io/v1", "us-east-1"),
        ("GlobalNetworkPolicy", "crd.projectcalico.org/v1", ""),
    ]
    assert "managedFields" not in facts.objects[0].document
    (endpoint,) = facts.endpoints
    assert endpoint.template_labels == (("app", "cockroachdb"), ("geography", "us-east-1"))
    assert endpoint.ports == (("sql", "TCP", 26257),)
    assert facts.namespaces[0].labels == (("team", "data"),)
    assert [account.name for account in facts.accounts] == ["cockroachdb"]
    assert facts.settings == (("us-east-1", "defaultEndpointToHostAction", "Accept"),)
    assert facts.services == (
        PolicyService("us-east-1", "us-east-1", "db", (), (("app", "db"),), None, (("TCP", 1, "1"),)),
        PolicyService(
            "us-east-1", "default", "kubernetes", (), None, IPv4Address("10.96.0.1"), (("TCP", 443, "6443"),)
        ),
    )
    assert {admission.accepted for admission in facts.admissions} == {True}
    assert not facts.gaps


def test_reads_cluster_network_policies(make_mesh, make_cluster, api_objects):
    api_objects["/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies"] = [named("admin", {"tier": "Admin"})]
    cluster, submitted = make_cluster("us-east-1", api_objects), []
    cluster.update = lambda path, body, **query: submitted.append(path) or body
    facts = observe_policies(make_mesh(cluster), EMPTY)
    assert "ClusterNetworkPolicy" in {item.kind for item in facts.objects}
    assert "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies/admin" in submitted


def test_admin_network_policies_are_listed_or_leave_a_gap(make_mesh, make_cluster, api_objects):
    path = "/apis/policy.networking.k8s.io/v1alpha1/adminnetworkpolicies"
    facts = read_policies(make_mesh(make_cluster("us-east-1", api_objects | {path: [named("guard", {"priority": 1})]})))
    assert "AdminNetworkPolicy" in {item.kind for item in facts.objects}
    forbidden = ApiError("us-east-1", "GET", 403, "forbidden")
    facts = read_policies(make_mesh(make_cluster("us-east-1", api_objects | {path: forbidden})))
    assert [gap.parts for gap in facts.gaps] == [("objects",)]


def test_forbidden_part_is_isolated_gap(make_mesh, make_cluster, api_objects):
    api_objects["/api/v1/serviceaccounts"] = ApiError("us-east-1", "GET", 403, "forbidden")
    cluster = make_cluster("us-east-1", api_objects)
    cluster.update = lambda path, body, **query: body
    facts = observe_policies(make_mesh(cluster), EMPTY)
    assert [gap.parts for gap in facts.gaps] == [("accounts",)]
    assert len(facts.objects) == 2


def policy(document='{"metadata": {"name": "p"}, "spec": {"selector": "all()"}}', **changes):
    item = PolicyObject("us-east-1", "GlobalNetworkPolicy", "crd.projectcalico.org/v1", "", "p", document)
    return replace(item, **changes)


def test_uses_strict_dry_run(make_mesh, make_cluster):
    cluster, requests = make_cluster("us-east-1"), []
    cluster.update = lambda path, body, **query: requests.append((path, query)) or body
    dry_run_policies(make_mesh(cluster), [policy(), policy(kind="Tier")])
    assert requests == [(f"{CRD}/globalnetworkpolicies/p", {"dryRun": "All", "fieldValidation": "Strict"})]


def test_dry_runs_staged_policies(make_mesh, make_cluster, api_objects):
    api_objects[f"{CRD}/stagedglobalnetworkpolicies"] = [named("coming", {"selector": "all()"})]
    api_objects[f"{CRD}/stagednetworkpolicies"] = [named("coming", {"selector": "all()"}, namespace="us-east-1")]
    cluster = make_cluster("us-east-1", api_objects)
    cluster.update = lambda path, body, **query: body
    facts = observe_policies(make_mesh(cluster), EMPTY)
    assert "StagedNetworkPolicy" in {item.kind for item in facts.objects}
    assert test_policies_pass_dry_run(facts).outcome is Outcome.MET


def test_detects_field_pruned_from_last_applied(make_mesh, make_cluster):
    applied = '{\\"spec\\": {\\"selector\\": \\"all()\\", \\"typs\\": [\\"Ingress\\"]}}'
    document = f'{{"metadata": {{"name": "p", "annotations": {{"{LAST_APPLIED}": "{applied}"}}}}, "spec": {{}}}}'
    cluster = make_cluster("us-east-1")
    cluster.update = lambda path, body, **query: {**body, "spec": {"selector": "all()"}}
    (admission,) = dry_run_policies(make_mesh(cluster), [policy(document)]).admissions
    assert (admission.accepted, admission.dropped) == (True, ("spec.typs",))


@pytest.mark.parametrize(("status", "accepted", "gaps"), [(400, False, 0), (422, False, 0), (403, None, 1)])
def test_distinguishes_rejection_from_rbac_error(make_mesh, make_cluster, status, accepted, gaps):
    def refuse(path, body, **query):
        raise ApiError("us-east-1", "PUT", status, 'strict decoding error: unknown field "spec.typs"')

    cluster = make_cluster("us-east-1")
    cluster.update = refuse
    facts = dry_run_policies(make_mesh(cluster), [policy()])
    assert facts.admissions[0].accepted is accepted
    assert [gap.parts for gap in facts.gaps] == [("admissions",)] * gaps


def test_pruned_fields_ignores_empty_values():
    submitted = {"ingress": [{"ports": [26257]}, {"prots": [1]}], "order": 1, "notes": ""}
    assert list(pruned_fields(submitted, {"ingress": [{"ports": [26257]}, {}]}, "spec")) == [
        "spec.ingress[1].prots",
        "spec.order",
    ]


def test_namespaced_policy_path():
    item = policy(kind="NetworkPolicy", api_version="networking.k8s.io/v1", namespace="web")
    assert policy_path(item) == f"{NETWORKING}/namespaces/web/networkpolicies/p"


def test_network_sets_are_split_by_region(make_mesh, make_cluster):
    sets = [
        named(
            "others",
            {"nets": ["192.168.64.9", "192.168.64.10/32", "10.0.0.0/8", "fd00::/8"]},
            labels={"app": "cockroachdb"},
        ),
        named("us-east-1", {"nets": ["192.168.64.11"]}, labels={"app": "web"}),
    ]
    cluster = make_cluster("us-east-1", {f"{CRD}/globalnetworksets": sets})
    (view,) = read_network_sets(cluster, make_mesh(cluster).fleet.plan)
    assert (view.remote, view.source, len(view.networks)) == ("us-east-2", "network-set", 2)


def test_wide_network_set_covers_region(make_mesh, make_cluster):
    wide = named("others", {"nets": ["192.168.0.0/16"]}, labels={"app": "cockroachdb"})
    cluster = make_cluster("us-east-1", {f"{CRD}/globalnetworksets": [wide]})
    (view,) = read_network_sets(cluster, make_mesh(cluster).fleet.plan)
    assert (view.remote, view.networks) == ("us-east-2", (IPv4Network("192.168.0.0/16"),))


# Enforcement, with pods on loopback


@pytest.fixture
def loopback_mesh(make_mesh, make_cluster):
    """Two regions with one probe pod each, no policy enforcement and zero convergence budgets."""
    lists = {"/api/v1/pods": [], "/api/v1/services": [], "/api/v1/nodes": []}
    clusters = [make_cluster(region, dict(lists)) for region in ("us-east-1", "us-east-2")]
    run, pods = secrets.token_hex(4), []
    for number, cluster in enumerate(clusters, 1):
        address = IPv4Address(f"127.{3 + number}.{secrets.randbelow(256)}.{1 + secrets.randbelow(254)}")
        cluster.patch = lambda path, changes: None
        cluster.exec = partial(exec_noninteractive, cluster.exec)
        probe = ProbePod(cluster.region, f"n{number}", "meshproof", f"{run}-{number}", False, address)
        pods.append(deploy._start_listeners(cluster, probe, ttl=timedelta(seconds=60)))
    mesh = make_mesh(*clusters, capabilities=(Capability.POLICY, Capability.NODE_PROBES))
    plan = mesh.fleet.plan
    mesh.fleet = replace(
        mesh.fleet,
        plan=vary(
            plan,
            policy=POLICY,
            egress=None,
            services_routed=False,
            budgets=replace(plan.budgets, convergence=timedelta(), pod_ready=timedelta()),
            regions=tuple(replace(region, dns_address=IPv4Address("127.1.9.9")) for region in plan.regions),
        ),
    )
    mesh.port_scan_width = "none"
    yield mesh, ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", tuple(pods))
    names = [f"{manifest['metadata']['name']}-policy" for cluster in clusters for _, manifest in cluster.created]
    names += [name for probe in pods for name in (probe.listener_name, f"{probe.name}-policy")]
    clusters[0].local.run(*({"op": "stop", "name": name} for name in names))


def exec_noninteractive(execute, *args, on_stdout=None, **options):
    """Drop the interactive callback: the fake pod closes the agent's stdin immediately."""
    return execute(*args, **options)


def test_port_scan_waits_for_policy_to_admit_the_test_pods(loopback_mesh, monkeypatch):
    mesh, probe_set = loopback_mesh
    plan = mesh.fleet.plan
    budgets = replace(plan.budgets, pod_ready=timedelta(minutes=1))
    mesh.fleet = replace(mesh.fleet, plan=replace(plan, budgets=budgets))
    outcomes, unused_at_scan = [ProbeOutcome.PROHIBITED, ProbeOutcome.DROPPED, ProbeOutcome.OPEN], []

    def quick_probe(_mesh, _endpoints, declared, **_options):
        if not declared:
            return TrialBatch(())
        assert {flow.port for flow in declared} == {26257}
        return TrialBatch((FlowTrial(0, 1, "TCP", 26257, outcomes.pop(0)),))

    monkeypatch.setattr(flows, "quick_probe", quick_probe)
    monkeypatch.setattr(
        enforcement, "scan_between_members", lambda *_: unused_at_scan.append(len(outcomes)) or ScanResults(())
    )
    observe_enforcement(mesh, probe_set)
    assert unused_at_scan == [0]


def test_only_the_matrix_and_the_scans_are_bulk_traffic(loopback_mesh, monkeypatch):
    mesh, probe_set = loopback_mesh
    reservation, reserved = Lock(), {}
    mesh.bulk_traffic = lambda: reservation

    def record(name):
        step = getattr(enforcement, name)

        def recording(*arguments):
            reserved[name] = reservation.locked()
            return step(*arguments)

        monkeypatch.setattr(enforcement, name, recording)

    monkeypatch.setattr(enforcement, "scan_ingress", lambda *_: ScanResults(()))  # it has its own reservation
    for name in ("deployed_test_pods", "scan_between_members", "probe_relabelling"):
        record(name)
    observe_enforcement(mesh, probe_set)
    assert reserved == {"deployed_test_pods": False, "scan_between_members": True, "probe_relabelling": False}


def test_new_pod_serves_the_matrix_even_if_relabelling_is_refused(loopback_mesh):
    mesh, probe_set = loopback_mesh

    def refuse(_path, _changes):
        raise ApiError("us-east-1", "PATCH pods", 403, "forbidden")

    mesh.cluster("us-east-1").patch = refuse
    facts = observe_enforcement(mesh, probe_set)

    def targets(mode):
        return {facts.participants[trial.target] for trial in facts.trials if trial.mode is mode}

    assert [gap.region for gap in facts.gaps_naming("changes")] == ["us-east-1"]
    probed = sorted((target.region, target.role) for target in targets(ProbeMode.LABELLED_LATER))
    assert probed == [("us-east-2", ""), ("us-east-2", "database")]
    assert {target.region for target in targets(ProbeMode.NEW_POD) & targets(ProbeMode.DIRECT)} == set(mesh.regions)


def test_labels_are_removed_and_restored_after_all_other_probes(loopback_mesh, monkeypatch):
    mesh, probe_set = loopback_mesh
    steps = []
    mesh.cluster("us-east-1").patch = lambda _path, changes: steps.append(changes["metadata"]["labels"])
    monkeypatch.setattr(enforcement, "probe_witnesses", lambda *_: steps.append("the last other probe") or ())
    facts = observe_enforcement(mesh, probe_set)
    labels = {"app": "cockroachdb", "geography": "us-east-1"}
    assert steps == ["the last other probe", dict.fromkeys(labels), labels]
    assert {(trial.outcome, trial.control) for trial in facts.trials if trial.before_labelling} == {
        (ProbeOutcome.OPEN, True)
    }


def test_labels_of_all_probe_pods_are_kept(loopback_mesh):
    mesh, probe_set = loopback_mesh
    mesh.fleet = replace(mesh.fleet, pod_settings=replace(mesh.fleet.pod_settings, labels=(("app", "meshproof"),)))
    patches = []
    mesh.cluster("us-east-1").patch = lambda _path, changes: patches.append(changes["metadata"]["labels"])
    observe_enforcement(mesh, probe_set)
    assert patches[0] == {"app": "meshproof", "geography": None}


def test_a_remote_database_pod_probes_the_pod_without_labels_and_its_neighbour(loopback_mesh):
    facts = observe_enforcement(*loopback_mesh)
    flows = resolve_trials(facts.participants, facts.trials)
    assert {
        (flow.source.region, flow.target.role)
        for flow in flows
        if flow.trial.before_labelling and (flow.source.role, flow.target.region) == ("database", "us-east-1")
    } == {("us-east-2", "database"), ("us-east-2", "")}


def test_no_database_test_pod_is_started_where_policy_would_ignore_it(loopback_mesh, monkeypatch):
    mesh, probe_set = loopback_mesh
    monkeypatch.setattr(ProbeTraffic, "test_pod_differences", lambda _self: {"us-east-2": "a namespaced policy"})
    facts = observe_enforcement(mesh, probe_set)
    created = [(item["kind"], item["metadata"]["labels"].get("app")) for _, item in mesh.cluster("us-east-2").created]
    assert created == [("Job", None), ("PodTemplate", None), ("Pod", None)]
    assert [(gap.region, gap.error) for gap in unused_test_pods(facts)] == [("us-east-2", "a namespaced policy")]


def test_probes_all_roles_and_deletes_pods(loopback_mesh):
    mesh, probe_set = loopback_mesh
    facts = observe_enforcement(mesh, probe_set)
    kinds = {(participant.kind, participant.role) for participant in facts.participants}
    assert {(PeerKind.ROLE, "database"), (PeerKind.ROLE, "client"), (PeerKind.NO_ROLE, ""), (PeerKind.DNS, "")} <= kinds
    direct = [trial for trial in facts.trials if trial.mode is ProbeMode.DIRECT and trial.protocol in ("TCP", "UDP")]
    to_listeners = [trial for trial in direct if facts.participants[trial.target].listening]
    assert {trial.outcome for trial in to_listeners} == {ProbeOutcome.OPEN}
    assert {trial.received for trial in to_listeners} == {True}
    assert {trial.control for trial in to_listeners} == {True, None}
    modes = {trial.mode for trial in facts.trials}
    assert {ProbeMode.LABELLED_LATER, ProbeMode.NEW_POD, ProbeMode.ESTABLISHED, ProbeMode.FRAGMENTED} <= modes
    changed = {(facts.participants[trial.target].region, trial.mode) for trial in facts.trials}
    assert {
        (region, mode) for region in mesh.regions for mode in (ProbeMode.LABELLED_LATER, ProbeMode.NEW_POD)
    } <= changed
    assert all(participant.healthy for participant in facts.participants)
    cluster = mesh.cluster("us-east-1")
    label_sets = [manifest["metadata"]["labels"] for _, manifest in cluster.created]
    assert {"app": "cockroachdb", "geography": "us-east-1"}.items() <= label_sets[0].items()
    assert all(labels[deploy.OWNED] == "true" and labels[deploy.RUN] == "run" for labels in label_sets)
    assert any("app" not in labels for labels in label_sets)
    pods = [(path, manifest) for path, manifest in cluster.created if path.endswith("/pods")]
    assert {f"{path}/{manifest['metadata']['name']}" for path, manifest in pods} <= set(cluster.deleted)
    services = [manifest for path, manifest in cluster.created if path.endswith("/services")]
    owners = {owner["uid"] for manifest in services for owner in manifest["metadata"]["ownerReferences"]}
    assert len(owners) == len(services) > 0
    assert owners <= {manifest["metadata"]["uid"] for _, manifest in pods}


def test_spoofing_needs_capture_permission(loopback_mesh):
    mesh, probe_set = loopback_mesh
    facts = observe_enforcement(mesh, probe_set)
    assert [gap.region for gap in facts.gaps if gap.parts == (SPOOFING_DISABLED,)] == [""]
    added = [container["securityContext"]["capabilities"].get("add") for container in containers(mesh)]
    assert set(added) == {None}


@pytest.mark.needs_root
def test_spoofs_from_each_region(loopback_mesh):
    try:
        socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW).close()
    except PermissionError:
        pytest.skip("crafting needs CAP_NET_RAW")
    mesh, probe_set = loopback_mesh
    mesh.fleet = replace(mesh.fleet, capabilities=mesh.fleet.capabilities | {Capability.PACKET_CAPTURE})
    facts = observe_enforcement(mesh, probe_set)
    spoofed = [trial for trial in facts.trials if trial.mode is ProbeMode.SPOOFED]
    assert [facts.participants[trial.source].kind for trial in spoofed] == [PeerKind.NO_ROLE] * 2
    # Loopback drops nothing.
    assert {(trial.outcome, trial.received, trial.control) for trial in spoofed} == {(ProbeOutcome.OPEN, True, True)}
    assert test_undeclared_ingress_is_denied(mesh.fleet.plan, Policies((), ()), facts).outcome is Outcome.VIOLATED
    added = [container["securityContext"]["capabilities"].get("add") for container in containers(mesh)]
    assert added.count(["NET_RAW"]) == 2


def containers(mesh):
    created = [
        manifest for region in mesh.regions for path, manifest in mesh.cluster(region).created if path.endswith("/pods")
    ]
    return [container for manifest in created for container in manifest["spec"]["containers"]]


def test_forbidden_service_does_not_stop_probes(loopback_mesh):
    mesh, probe_set = loopback_mesh
    cluster = mesh.cluster("us-east-1")
    create = cluster.create

    def refuse(path, body):
        if path.endswith("/services"):
            raise ApiError("us-east-1", "POST services", 403, "forbidden")
        return create(path, body)

    cluster.create = refuse
    facts = observe_enforcement(mesh, probe_set)
    assert {(gap.region, gap.subject) for gap in facts.gaps if gap.parts == ("node-ports",)} == {
        ("us-east-1", "NodePorts")
    }
    assert not [gap for gap in facts.gaps if "trials" in gap.parts]


@pytest.mark.parametrize(("on_host", "has_ipv6"), [(False, True), (True, False)])
def test_ignores_ipv6_of_host_network_pods(make_cluster, make_mesh, on_host, has_ipv6):
    dual = pod("dual")
    dual["spec"]["hostNetwork"] = on_host
    dual["status"]["podIPs"] = [{"ip": "192.168.0.70"}, {"ip": "fd00::70"}]
    cluster = make_cluster("us-east-1", {"/api/v1/pods": [dual], "/api/v1/services": []})
    assert _in_cluster(make_mesh(cluster), PolicyPlan(), ProbeSet("run", "meshproof", "", ()), cluster)[1] is has_ipv6


def test_no_intent_creates_no_pods(loopback_mesh):
    mesh, probe_set = loopback_mesh
    mesh.fleet = replace(mesh.fleet, plan=replace(mesh.fleet.plan, policy=None))
    facts = observe_enforcement(mesh, probe_set)
    assert (facts.trials, len(facts.gaps)) == ((), 1)
    assert not mesh.cluster("us-east-1").created


@pytest.mark.parametrize(("outcome", "is_relabelled"), [(ProbeOutcome.OPEN, True), (ProbeOutcome.DROPPED, False)])
def test_a_pod_that_policy_has_not_learned_is_not_relabelled(loopback_mesh, monkeypatch, outcome, is_relabelled):
    mesh, probe_set = loopback_mesh
    relabel = Mock(return_value=())

    def with_outcome(clusters, matrix, earlier):
        return propagation.probe_relabelling(clusters, matrix, [replace(trial, outcome=outcome) for trial in earlier])

    monkeypatch.setattr(enforcement, "scan_ingress", lambda *_: ScanResults(()))
    monkeypatch.setattr(enforcement, "probe_relabelling", with_outcome)
    monkeypatch.setattr(propagation, "_probe_relabelled", relabel)
    facts = observe_enforcement(mesh, probe_set)
    assert (relabel.called, not facts.gaps_naming("changes")) == (is_relabelled, is_relabelled)
