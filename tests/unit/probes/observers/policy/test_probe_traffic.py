"""Under a default deny, the policy is named, and the manifest admits the probes without changing a verdict."""

import json
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.analysis.flows import FlowEvaluator
from meshproof.analysis.policy.conformance.observed import resolve_trials
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.conformance.scope import restrict_policies
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol
from meshproof.analysis.policy.read import snapshot_of
from meshproof.analysis.policy.undeclared.allowed import find_validation_error
from meshproof.gathering import probe_denial
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import NOT_ADMITTED, OWNED
from meshproof.model.cni import Cni
from meshproof.model.facts import Gap, PeerKind, PolicyObject, PolicyRemoval, ProbeMode
from meshproof.model.facts.flows import FlowAttempt, Flows
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.flows import DeclaredFlow
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.model.verdict import Outcome
from meshproof.probes import preflight
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.runtime.network_policy import network_policies
from meshproof.suites.policy import test_allowed as allowed
from meshproof.suites.policy import test_coverage as coverage
from meshproof.suites.policy import test_denied as denied
from meshproof.suites.policy import test_propagation as propagation
from meshproof.suites.policy import test_rules as rules
from tests.topologies import vary
from tests.unit.analysis.policy.conformance import policy_world as world
from tests.unit.analysis.policy.conformance.policy_world import EAST, PLAN, PROBES, REGIONS, SQL, WEST

CALICO, CILIUM, NATIVE = Cni.CALICO_BGP, Cni.CILIUM_CLUSTERMESH, Cni.NATIVE
BOTH = ["Ingress", "Egress"]
OURS = {OWNED: "true"}
IN_PROBES = {"matchLabels": {"k8s:io.kubernetes.pod.namespace": PROBES}}


def document(version, kind, name, namespace="", **spec):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec}


def calico(name, **spec):
    spec |= {"namespaceSelector": f"projectcalico.org/name == '{PROBES}'", "types": BOTH}
    return document("projectcalico.org/v3", "GlobalNetworkPolicy", name, **spec)


def cilium(name, **spec):
    return document("cilium.io/v2", "CiliumClusterwideNetworkPolicy", name, endpointSelector=IN_PROBES, **spec)


def kubernetes(name, namespace=PROBES, types=BOTH, **spec):
    return document("networking.k8s.io/v1", "NetworkPolicy", name, namespace, podSelector={}, policyTypes=types, **spec)


DEFAULT_DENY = {
    CALICO: calico("lockdown", order=5000),
    CILIUM: cilium("lockdown", ingress=[{}], egress=[{}]),
    NATIVE: kubernetes("lockdown"),
}
DENY = [{"action": "Deny"}]


def fleet_of(cni):
    return Fleet(vary(PLAN, cni=cni), "attach", (), frozenset(Capability), outage_timer=True)


def stored(*documents):
    """The facts of clusters that each have these objects."""
    objects = []
    for region in REGIONS:
        for item in documents:
            names = item["metadata"]["namespace"], item["metadata"]["name"]
            objects.append(PolicyObject(region, item["kind"], item["apiVersion"], *names, json.dumps(item)))
    return replace(world.policies(), objects=tuple(objects))


def manifest(cni):
    return network_policies(fleet_of(cni), EAST)


@pytest.mark.parametrize(
    ("cni", "policy"),
    [
        *DEFAULT_DENY.items(),
        (CALICO, calico("lockdown")),
        (CALICO, DEFAULT_DENY[NATIVE]),
        (CILIUM, DEFAULT_DENY[NATIVE]),
    ],
)
def test_a_default_deny_is_named_and_the_manifest_admits_the_probes(cni, policy):
    obstacles = ProbeTraffic(fleet_of(cni), stored(policy)).obstacles(EAST)
    assert {("lockdown" in obstacle.problem, obstacle.fatal, obstacle.owner_action) for obstacle in obstacles} == {
        (True, True, "")
    }

    admitted = ProbeTraffic(fleet_of(cni), stored(policy, *manifest(cni)))
    assert admitted.obstacles(EAST) == []
    assert admitted.restricted(EAST) == {(PROBES, direction) for direction in Direction}


@pytest.mark.parametrize("cni", Cni)
def test_only_restricted_directions_get_a_policy(cni):
    def needed(*policies):
        only = ProbeTraffic(fleet_of(cni), stored(*policies, *manifest(cni))).restricted(EAST)
        return [
            policy["spec"].keys() & {"ingress", "egress"} for policy in network_policies(fleet_of(cni), EAST, only=only)
        ]

    assert needed(kubernetes("of-another-team", "web")) == []
    assert needed(kubernetes("lockdown", types=["Ingress"])) == [{"ingress"}]


TIER = document("projectcalico.org/v3", "Tier", "security", order=10)
ADMIN = document(
    "policy.networking.k8s.io/v1alpha1",
    "AdminNetworkPolicy",
    "lockdown",
    priority=10,
    subject={"namespaces": {}},
    egress=[{"action": "Deny", "to": [{"namespaces": {}}]}],
)
FROM_DATABASE = [{"from": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": EAST}}}]}]


@pytest.mark.parametrize(
    ("cni", "policies", "action"),
    [
        (CALICO, [TIER, calico("security.lockdown", tier="security")], "to tier security with the action Pass"),
        (CALICO, [calico("lockdown", order=10, egress=DENY, ingress=DENY)], "exclude the pods"),
        (CILIUM, [cilium("lockdown", egressDeny=[{"toEntities": ["all"]}])], "exclude the pods"),
        (NATIVE, [ADMIN], "lower priority number and the action Pass"),
        (NATIVE, [kubernetes("lockdown", "kube-system", ingress=FROM_DATABASE)], "allow this traffic"),
    ],
)
def test_the_owner_of_an_overriding_policy_is_told_what_to_add(cni, policies, action):
    obstacles = ProbeTraffic(fleet_of(cni), stored(*policies)).obstacles(EAST)
    assert obstacles
    for obstacle in obstacles:
        assert obstacle.fatal
        assert "lockdown" in obstacle.problem
        assert action in obstacle.owner_action
        assert f"{OWNED}=true in namespace {PROBES}" in obstacle.owner_action


def test_only_a_certain_denial_of_the_probes_stops_a_run(monkeypatch):
    def check(policies):
        monkeypatch.setattr(preflight, "read_policies", lambda _: policies)
        preflight.require_probe_traffic(Mock(fleet=fleet_of(NATIVE), regions=[EAST]))

    lockdown = stored(DEFAULT_DENY[NATIVE])
    with pytest.raises(ProbeError, match=r"knp/meshproof/lockdown does not allow.*\n.*meshproof rbac .* --apply"):
        check(lockdown)
    check(replace(lockdown, gaps=(Gap(EAST, "namespaces", "timed out", ("namespaces",)),)))
    check(stored(DEFAULT_DENY[NATIVE], document("crd.antrea.io/v1beta1", "NetworkPolicy", "unmodelled", PROBES)))
    check(stored(kubernetes("breaks-the-database", EAST), kubernetes("breaks-dns", "kube-system")))


@pytest.mark.parametrize("cni", Cni)
@pytest.mark.parametrize(
    ("namespace", "labels", "admitted"),
    [
        (PROBES, OURS, True),
        (PROBES, {}, False),
        ("web", OURS, False),
        (PROBES, OURS | {"app": "cockroachdb"}, False),
        (PROBES, OURS | {NOT_ADMITTED: "true"}, False),
    ],
)
def test_the_manifest_admits_only_our_pods_and_only_to_the_mesh(cni, namespace, labels, admitted):
    snapshot = snapshot_of(stored(kubernetes("lockdown", namespace), *manifest(cni)), fleet_of(cni).plan)
    pod = Endpoint("pod", EndpointKind.POD, world.address(EAST, 99), EAST, namespace, labels=labels)
    internet = Endpoint("internet", EndpointKind.EXTERNAL, IPv4Address("203.0.113.9"))
    evaluator = Evaluator(replace(snapshot, endpoints=(*snapshot.endpoints, pod)))

    assert not any(find_validation_error(snapshot, policy) for policy in snapshot.policies)
    for peer, expected in ((snapshot.endpoints[0], admitted), (snapshot.endpoints[-1], admitted), (internet, False)):
        assert evaluator.decide(Flow(pod, peer, Protocol.TCP, 443)).egress.allowed is expected
        assert evaluator.decide(Flow(peer, pod, Protocol.UDP, 41234)).ingress.allowed is expected


def database_policies(*, ingress=(), egress=()):
    """NetworkPolicies for the database's pods and test pods that allow nothing but these rules."""
    policies = [kubernetes("database", name, ingress=ingress, egress=egress) for name in (*REGIONS, PROBES)]
    for policy in policies:
        policy["spec"]["podSelector"] = {"matchLabels": {"app": "cockroachdb"}}
    return policies


def probed(plan, enforced):
    """The probes of a mesh whose data plane has the policies `enforced`."""
    facts = world.change(
        world.enforcement(),
        "participants",
        lambda pod: pod.kind in (PeerKind.ROLE, PeerKind.NO_ROLE),
        labels=tuple(OURS.items()),
    )
    predictor = PolicyPredictor(plan, enforced, facts.participants)
    trials = []
    for flow in resolve_trials(facts.participants, facts.trials):
        trial = flow.trial
        result = world.blocked if predictor.denies(flow) else world.passed
        direct = trial.mode is ProbeMode.DIRECT
        trials.append(result(trial.source, trial.target, trial.port, trial.protocol) if direct else trial)
    return replace(facts, trials=tuple(trials))


def verdicts(cni, others, *, written, enforced):
    plan = fleet_of(cni).plan
    policies = stored(*others, *written)
    probes = probed(plan, stored(*others, *enforced))
    return {
        "ingress": denied.test_undeclared_ingress_is_denied(plan, policies, probes),
        "egress": denied.test_undeclared_egress_is_denied(plan, policies, probes),
        "ports": denied.check_undeclared_ports(plan, policies, probes),
        "selected": coverage.test_every_cluster_has_its_policy(plan, policies),
        "satisfiable": rules.test_selectors_are_satisfiable(plan, policies),
        "baseline": propagation.test_pods_without_a_role_connect(plan, policies, probes),
    }


CLOSED = database_policies()
OPEN_INGRESS = database_policies(ingress=[{"ports": [{"port": SQL}]}])
OPEN_EGRESS = database_policies(egress=[{}])


@pytest.mark.slow
@pytest.mark.parametrize("cni", Cni)
@pytest.mark.parametrize(
    ("written", "enforced", "violated"),
    [
        (CLOSED, CLOSED, set()),
        (OPEN_INGRESS, OPEN_INGRESS, {"ingress"}),
        (OPEN_EGRESS, OPEN_EGRESS, {"egress", "ports"}),
        (CLOSED, OPEN_INGRESS, {"ingress"}),
        (CLOSED, OPEN_EGRESS, {"egress"}),
        (CLOSED[1:], CLOSED[1:], {"ingress", "egress", "ports", "selected"}),
    ],
    ids=["healthy", "open ingress", "open egress", "ingress not enforced", "egress not enforced", "missing"],
)
def test_the_manifest_changes_no_verdict_about_the_database(cni, written, enforced, violated):
    for others in ([], manifest(cni), [DEFAULT_DENY[cni], *manifest(cni)]):
        found = verdicts(cni, others, written=written, enforced=enforced)
        unmet = {name: verdict.outcome for name, verdict in found.items() if verdict.outcome is not Outcome.MET}
        assert unmet == dict.fromkeys(violated, Outcome.VIOLATED)


@pytest.mark.parametrize("cni", Cni)
def test_a_denial_at_our_own_pod_is_no_evidence(cni):
    found = verdicts(cni, [DEFAULT_DENY[cni]], written=CLOSED, enforced=CLOSED)
    for name in ("ingress", "egress", "baseline"):
        assert found[name].outcome is Outcome.INCONCLUSIVE
        assert "lockdown" in str(found[name])


@pytest.mark.parametrize("cni", Cni)
@pytest.mark.parametrize(("egress", "outcome"), [([{}], Outcome.MET), ([], Outcome.VIOLATED)])
def test_an_admitted_test_pod_does_not_hide_that_the_real_clients_are_denied(cni, egress, outcome):
    plan = fleet_of(cni).plan
    of_clients = kubernetes("clients", "web", egress=egress)
    policies = stored(DEFAULT_DENY[cni], *manifest(cni), *database_policies(ingress=[{}]), of_clients)
    probes = probed(plan, policies)
    flow = DeclaredFlow("sql", CLIENT, DATABASE, SQL)
    trial = world.passed(world.role(EAST, CLIENT), world.member(EAST), SQL)
    flows = Flows(probes.participants, (trial,), (FlowAttempt(flow.name, trial.source, trial=0),))
    for verdict in (
        allowed.test_declared_clients_reach_sql(plan, policies, probes),
        next(FlowEvaluator(plan, flows, policies).verdicts(flow)),
    ):
        assert verdict.outcome is outcome
        assert ("web/front" in verdict.observed) is (outcome is Outcome.VIOLATED)


def test_the_manifest_need_not_select_a_pod_between_runs():
    policies = world.policies()
    policies = replace(policies, objects=policies.objects + stored(*manifest(CALICO)).objects)
    assert rules.test_every_selector_matches_something(PLAN, policies).outcome is Outcome.MET


def test_deleting_a_policy_opens_nothing_under_a_default_deny():
    trials = (world.blocked(world.no_role(EAST), world.no_role(WEST), SQL),)
    removal = PolicyRemoval(world.PARTICIPANTS, trials, trials, trials)
    assert propagation.check_removal(PLAN, stored(DEFAULT_DENY[CALICO]), removal).outcome is Outcome.NOT_APPLICABLE


def test_a_policy_that_appears_during_a_run_is_named_from_then_on(monkeypatch):
    monkeypatch.setattr(probe_denial, "read_policies", Mock(side_effect=[stored(), stored(DEFAULT_DENY[CALICO])]))
    monkeypatch.setattr(probe_denial, "MAX_AGE", timedelta(0))
    denial = probe_denial.ProbeDenial()
    clusters = Mock(fleet=fleet_of(CALICO), regions=[EAST])
    assert ["gnp/lockdown" in denial.reason(clusters) for _ in range(3)] == [False, True, True]


def test_a_default_deny_is_found_before_the_probe_namespace_exists():
    policy = calico("lockdown")
    policy["spec"]["namespaceSelector"] = f"kubernetes.io/metadata.name == '{PROBES}'"
    facts = world.without(stored(policy), "namespaces", lambda namespace: namespace.name == PROBES)
    assert ProbeTraffic(fleet_of(CALICO), restrict_policies(facts, fleet_of(CALICO))).obstacles(EAST)


def deny_egress(cidr, order=None, **destination):
    rule = {"action": "Deny", "protocol": "TCP", "destination": {"nets": [cidr], **destination}}
    return calico("guard", egress=[rule], **({"order": order} if order else {}))


BASELINE = document(
    "policy.networking.k8s.io/v1alpha2",
    "ClusterNetworkPolicy",
    "guard",
    **ADMIN["spec"],
    tier="Baseline",
)
LATE_TIER = document("projectcalico.org/v3", "Tier", "late", order=2_000_000)


@pytest.mark.parametrize(
    ("cni", "policies", "by_default", "if_overriding"),
    [
        (CALICO, [], False, False),
        (CALICO, [deny_egress("203.0.113.9/32", 100)], False, False),
        (CALICO, [deny_egress("203.0.113.9/32", 999)], False, True),
        (CALICO, [deny_egress("203.0.113.9/32", 2000, ports=[53])], False, True),
        (CALICO, [deny_egress("203.0.113.9/32", ports=[53])], True, True),
        (CALICO, [deny_egress("203.0.113.9/32", ports=[25])], False, False),
        (CALICO, [calico("guard", ingress=DENY)], True, True),
        (CALICO, [calico("guard", selector="app == 'web'", ingress=DENY)], False, False),
        (CALICO, [LATE_TIER, calico("guard", tier="late", order=1, egress=DENY)], True, True),
        (CILIUM, [cilium("guard", egressDeny=[{"toEntities": ["world"]}])], False, False),
        (CILIUM, [BASELINE], True, True),
        (NATIVE, [BASELINE], True, True),
        (NATIVE, [ADMIN], False, False),
    ],
)
def test_each_deny_that_the_manifest_would_override_is_named(cni, policies, by_default, if_overriding):
    facts = replace(
        stored(DEFAULT_DENY[cni], *policies), settings=((EAST, "enable-k8s-cluster-network-policy", "true"),)
    )
    traffic = ProbeTraffic(fleet_of(cni), facts)
    for overriding, expected in ((False, by_default), (True, if_overriding)):
        found = traffic.overridden(EAST, network_policies(fleet_of(cni), EAST, overriding=overriding))
        assert [path.rpartition("/")[2] for path in found] == (["guard"] if expected else [])


def test_an_explicit_deny_keeps_the_probes_out_until_the_user_consents():
    fleet, policy = fleet_of(CALICO), calico("lockdown", order=1000, ingress=DENY, egress=DENY)
    obstacles = ProbeTraffic(fleet, stored(policy, *manifest(CALICO))).obstacles(EAST)
    assert {(obstacle.fatal, "--override-deny" in obstacle.owner_action) for obstacle in obstacles} == {(True, True)}
    assert not ProbeTraffic(fleet, stored(policy, *network_policies(fleet, EAST, overriding=True))).obstacles(EAST)


@pytest.mark.parametrize("cni", Cni)
def test_other_hosts_of_the_vpc_are_not_opened(cni):
    snapshot = snapshot_of(stored(DEFAULT_DENY[cni], *manifest(cni)), fleet_of(cni).plan)
    pod = Endpoint("pod", EndpointKind.POD, world.address(EAST, 99), EAST, PROBES, labels=OURS)
    host = Endpoint("host", EndpointKind.EXTERNAL, PLAN.region(EAST).networks[0][-2])
    evaluator = Evaluator(replace(snapshot, endpoints=(pod,)))
    assert [evaluator.decide(Flow(pod, host, Protocol.TCP, port)).egress.allowed for port in (22, SQL)] == [False, True]


@pytest.mark.parametrize(("without", "ports"), [(set(), {"5432"}), ({Capability.NODE_PROBES}, set())])
def test_cilium_admits_world_only_for_the_node_port_control(without, ports):
    fleet = replace(fleet_of(CILIUM), capabilities=frozenset(Capability) - without)
    rules = (rule for policy in network_policies(fleet, EAST) for rule in policy["spec"].get("ingress", ()))
    assert {rule["toPorts"][0]["ports"][0]["port"] for rule in rules if rule.get("fromEntities") == ["world"]} == ports
