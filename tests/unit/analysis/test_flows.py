"""Declared flows, from the observer to the verdict, on a simulated network."""

from dataclasses import replace
from datetime import date, timedelta
from ipaddress import IPv4Address
from json import dumps
from types import SimpleNamespace

import pytest

from meshproof.analysis.flows import FlowEvaluator, FlowLayer
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, LabelledNamespace, Policies, PolicyObject, ProbeOutcome
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.flows import DeclaredFlow
from meshproof.model.plan import DatabasePlan, PolicyPlan, PolicyRole, Waiver
from meshproof.model.verdict import Outcome
from meshproof.model.waivers import apply_waivers
from meshproof.probes.observers import flows as observer
from meshproof.probes.observers.policy.flows import PROTOCOLS, TrialBatch
from meshproof.probes.observers.policy.objects import _read_endpoints
from meshproof.probes.preflight import roles
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.suites.flows import test_flows as checks
from tests.topologies import aws_calico

EAST, OTHER = "us-east-1", "us-east-2"
OPEN, REFUSED, DROPPED = ProbeOutcome.OPEN, ProbeOutcome.REFUSED, ProbeOutcome.DROPPED
ROLES = PolicyPlan((PolicyRole("web", "app=web"), PolicyRole("api", "app=api")))
SERVICE = "service/shop/api"


class Network(Mesh):
    """In every region, shop/web runs on node 1, and shop/api on node 2 behind a Service. There is no database.

    Attributes:
        answer: the outcome of a probe, by its source and target participants and its port.
        route: a node's route to a pod.
    """

    def __init__(self, monkeypatch):
        self.answer, self.route = lambda source, target, port: OPEN, "via 10.0.0.1 dev tunl0"
        self.rtts, self.records, self.policies, self.unread = iter(()), {}, [], ()
        self.regions_count, self.access, self.hosts, self.created, self.deleted = 3, True, True, [], []
        monkeypatch.setattr(observer.sending, "probe_flows", self.send)
        monkeypatch.setattr(observer.sending, "quick_probe", self.send)
        monkeypatch.setattr(observer.sending, "await_flows", lambda *_, within: None)
        monkeypatch.setattr(observer, "run_operation", self.operate)
        monkeypatch.setattr(observer.test_pods, "start_test_pods", self.start)
        monkeypatch.setattr(observer.test_pods, "delete_test_pods", lambda _, pods: self.deleted.extend(pods))

    def observe(self, *flows):
        self.lab = aws_calico("unit", regions=self.regions_count, nodes=2)
        plan = replace(self.lab.plan, database=None, policy=ROLES, flows=flows)
        handles = tuple(ClusterHandle(region.name, "", "") for region in plan.regions)
        self.fleet = Fleet(plan, "unit", handles, frozenset([Capability.WORKLOAD_PROBES] if self.access else []))
        pods = [
            ProbePod(n.region, n.name, "meshproof", f"probe-{n.name}", False, n.block[2], 1) for n in self.lab.nodes
        ]
        pods += (
            ProbePod(n.region, n.name, "meshproof", f"host-{n.name}", True, n.address, 1, may_enter=self.access)
            for n in self.lab.nodes
            if self.hosts
        )
        facts = observer.observe_flows(self, ProbeSet("run", "meshproof", "", tuple(pods)))
        clusters = [self.cluster(region) for region in self.regions if region not in self.unread]
        return (
            plan,
            facts,
            Policies(
                tuple(self.policies),
                tuple(pod for each in clusters for pod in _read_endpoints(each, DatabasePlan(), each.items("/pods"))),
                tuple(LabelledNamespace(region, name, ()) for region in self.regions for name in ("shop", "meshproof")),
                gaps=tuple(Gap(region, "policies", "forbidden") for region in self.unread),
            ),
        )

    def verdicts(self, source, target, port=443, **keys):
        flow = DeclaredFlow("flow", source, target, port, **keys)
        return list(FlowEvaluator(*self.observe(flow)).verdicts(flow))

    def verdict(self, target, **keys):
        (verdict,) = self.verdicts(f"web@{EAST}", target, **keys)
        return verdict

    def isolate(self, app, region, direction="Ingress"):
        spec = {"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [direction]}
        version, metadata = "networking.k8s.io/v1", {"name": "isolate", "namespace": "shop"}
        document = dumps({"apiVersion": version, "kind": "NetworkPolicy", "metadata": metadata, "spec": spec})
        self.policies.append(PolicyObject(region, "NetworkPolicy", version, "shop", "isolate", document))

    def cluster(self, region):
        lab = self.lab.region(region)
        pods = [
            {
                "metadata": {"name": app, "namespace": "shop", "labels": {"app": app}},
                "spec": {"nodeName": node.name, "containers": [{"ports": [{"name": "https", "containerPort": 8443}]}]},
                "status": {
                    "phase": "Running",
                    "podIP": str(node.block[5]),
                    "conditions": [{"type": "Ready", "status": "True"}],
                },
            }
            for app, node in zip(("web", "api"), lab.nodes, strict=True)
        ]
        spec = {
            "clusterIP": str(lab.plan.service_cidr[7]),
            "selector": {"app": "api"},
            "ports": [{"port": 443, "targetPort": "https"}],
        }
        listed = {"pods": pods, "services": [{"metadata": {"name": "api", "namespace": "shop"}, "spec": spec}]}

        def items(path):
            if region in self.unread and path == "/api/v1/pods":
                raise ProbeError("the API server is down")
            return listed.get(path.rpartition("/")[2], [])

        return SimpleNamespace(region=region, items=items)

    def start(self, _mesh, _probes, test_pods, _ports):
        (planned,) = test_pods
        self.created.append(planned.pod)
        address = self.lab.region(planned.pod.region).nodes[0].block[9]
        return (replace(planned, pod=replace(planned.pod, address=address), listeners=(("TCP", 5432),)),), ()

    def send(self, _mesh, endpoints, specs):
        def trial(spec):
            outcome = self.answer(endpoints[spec.source].participant, endpoints[spec.target].participant, spec.port)
            rtt = next(self.rtts, 0.001) if spec.must_pass and spec.kind == "connect" else None
            return FlowTrial(spec.source, spec.target, PROTOCOLS[spec.kind], spec.port, outcome, rtt=rtt)

        return TrialBatch(tuple(map(trial, specs)))

    def operate(self, _cluster, _pod, operation):
        if operation["op"] == "route_get":
            return {"routes": [self.route, "via 10.0.1.1 dev eth0"][: len(operation["lookups"])]}
        found = (self.records.get(query[2]) for query in operation["queries"])
        return {
            "answers": [
                {"outcome": "open", "code": "NXDOMAIN", "answers": [["", "A", 5, each]] if each else []}
                for each in found
            ]
        }


@pytest.fixture
def network(monkeypatch):
    return Network(monkeypatch)


def failing(outcome, matches):
    return lambda source, target, port: outcome if matches(source, target, port) else OPEN


def web_to_api(source, target, _port):
    return "web" in (source.name, source.role) and target.name == "api"


def between_nodes(source, target, _port):
    return target.node and source.node != target.node


@pytest.mark.parametrize("regions", [2, 3, 5])
@pytest.mark.parametrize("target", ["api", SERVICE, "api.shop", "203.0.113.7"])
def test_every_region_gets_a_verdict(network, regions, target):
    network.regions_count, network.records = regions, {"api.shop.svc.cluster.local": "172.20.0.7"}
    verdicts = network.verdicts("web", target)
    assert [(each.region, each.outcome) for each in verdicts] == [(region, Outcome.MET) for region in network.regions]
    assert len(verdicts) == regions
    assert all("real pod web" in each.observed for each in verdicts)


@pytest.mark.parametrize(
    ("target", "answer", "route", "layer", "text"),
    [
        ("api.example", None, None, FlowLayer.DNS, "no address for api.example (NXDOMAIN)"),
        ("api", failing(DROPPED, between_nodes), "blackhole", FlowLayer.ROUTE, "is blackhole"),
        ("api", failing(DROPPED, between_nodes), "via 10.0.1.1 dev eth0", FlowLayer.ROUTE, "has no route to"),
        ("api", failing(DROPPED, between_nodes), None, FlowLayer.TUNNEL, "no pod traffic passes"),
        ("api", failing(DROPPED, web_to_api), None, FlowLayer.FILTER, "the target answers"),
        (SERVICE, failing(REFUSED, lambda s, t, port: port in (443, 8443)), None, FlowLayer.LISTENER, "TCP 8443"),
        (SERVICE, failing(DROPPED, lambda s, t, port: port == 443), None, FlowLayer.SERVICE, "Service shop/api"),
        ("service/shop/gone", None, None, FlowLayer.LISTENER, "has no Service shop/gone"),
        ("203.0.113.7", failing(DROPPED, lambda s, t, port: port == 443), None, FlowLayer.LISTENER, "is down"),
    ],
)
def test_names_the_layer(network, target, answer, route, layer, text):
    network.answer, network.route = answer or network.answer, route or network.route
    verdict = network.verdict(target)
    assert (verdict.outcome, verdict.layer) == (Outcome.VIOLATED, layer)
    assert text in verdict.observed


def test_cannot_tell_route_from_tunnel_without_node_probes(network):
    network.hosts, network.access, network.answer = False, False, failing(DROPPED, between_nodes)
    assert network.verdict("api").layer is FlowLayer.PATH


@pytest.mark.parametrize("target", ["api", SERVICE, "192.168.0.133"])
def test_names_the_policy(network, target):
    network.isolate("api", EAST)
    network.answer = failing(DROPPED, lambda s, t, port: s.name == "web" and t.region == EAST and port in (443, 8443))
    verdict = network.verdict(target)
    assert verdict.layer is FlowLayer.POLICY
    assert "ingress" in verdict.observed
    assert "isolated by knp/shop/isolate" in verdict.observed


@pytest.mark.parametrize(
    ("rtts", "outcome"), [([0.03] * 4, Outcome.MET), ([0.03] * 5, Outcome.VIOLATED), ([0.02], Outcome.MET)]
)
def test_a_delay_counts_only_if_it_repeats(network, rtts, outcome):
    network.rtts = iter(rtts)
    assert network.verdict(f"api@{OTHER}", latency=timedelta(milliseconds=20)).outcome is outcome


@pytest.mark.parametrize(
    ("answer", "outcome", "text"),
    [
        (failing(DROPPED, web_to_api), Outcome.MET, "the target answers"),
        (failing(REFUSED, web_to_api), Outcome.MET, "the target answers"),
        (failing(DROPPED, lambda s, t, p: web_to_api(s, t, p) and t.region != OTHER), Outcome.VIOLATED, "1 of 3"),
        (failing(DROPPED, lambda s, t, p: t.name == "api"), Outcome.INCONCLUSIVE, "not known to be alive"),
        (failing(DROPPED, lambda s, t, p: s.name == "web"), Outcome.INCONCLUSIVE, "reaches nothing else"),
        (failing(REFUSED, lambda s, t, p: t.name == "api"), Outcome.INCONCLUSIVE, "refuses every probe"),
        (failing(DROPPED, between_nodes), Outcome.INCONCLUSIVE, "no pod traffic passes"),
        (failing(ProbeOutcome.INCONCLUSIVE, web_to_api), Outcome.INCONCLUSIVE, ""),
    ],
)
def test_a_closed_flow_needs_its_controls(network, answer, outcome, text):
    network.answer = answer
    verdict = network.verdict("api", expect="closed")
    assert verdict.outcome is outcome
    assert text in verdict.observed


@pytest.mark.parametrize("target", ["api.example", "service/shop/gone"])
def test_a_missing_target_is_not_closed(network, target):
    assert network.verdict(target, expect="closed").outcome is Outcome.INCONCLUSIVE


def test_a_service_is_open_if_only_its_cluster_ip_answers(network):
    network.answer = failing(DROPPED, web_to_api)
    assert network.verdict(SERVICE, expect="closed").outcome is Outcome.VIOLATED


@pytest.mark.parametrize(("expect", "with_witness"), [("open", Outcome.VIOLATED), ("closed", Outcome.MET)])
def test_udp_silence_counts_only_if_another_probe_is_answered(network, expect, with_witness):
    network.answer = failing(DROPPED, lambda source, target, port: port == 443)
    verdict = network.verdict("api", protocol="udp", expect=expect)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "UDP without an answer proves nothing" in verdict.observed
    network.answer = failing(DROPPED, web_to_api)
    assert network.verdict("api", protocol="udp", expect=expect).outcome is with_witness


@pytest.mark.parametrize(("source", "namespace"), [("web", "meshproof"), ("namespace/shop", "shop")])
def test_look_alikes_send_without_workload_access_and_are_deleted(network, source, namespace):
    network.access = False
    verdicts = network.verdicts(source, "api")
    assert all(each.outcome is Outcome.MET and "look-alike pod" in each.observed for each in verdicts)
    assert [pod.namespace for pod in network.created] == [namespace] * 3
    assert set(network.deleted) == set(network.created)
    (granted,) = (role for role in roles(network.fleet, EAST) if role.name == "observe-flows")
    assert {rule.namespace for rule in granted.rules} == {None, "meshproof", namespace}


def test_workload_access_needs_no_pods_in_the_users_namespaces(network):
    network.verdicts("namespace/shop", "api")
    assert all(rule.namespace != "shop" for role in roles(network.fleet, EAST) for rule in role.rules)


def test_a_look_alike_that_policy_treats_differently_proves_nothing(network):
    network.access = False
    network.isolate("web", EAST, "Egress")
    verdict = network.verdict("api")
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "probes.workload_access" in verdict.observed


def test_a_new_pod_that_policy_allows_is_not_known_to_be_blocked(network):
    network.access, network.answer = False, failing(DROPPED, web_to_api)
    assert network.verdict("api", expect="closed").outcome is Outcome.INCONCLUSIVE


def test_an_unread_cluster_leaves_only_its_own_flows_undecided(network):
    network.unread = (OTHER,)
    assert {each.outcome for each in network.verdicts("web", "api")} == {Outcome.INCONCLUSIVE}
    local = network.verdicts("web", "api", same_region=True)
    assert [each.outcome for each in local] == [Outcome.MET, Outcome.INCONCLUSIVE, Outcome.MET]


def test_checks_name_every_flow_and_one_can_be_waived(network):
    network.answer = failing(REFUSED, lambda source, target, port: target.address == IPv4Address("203.0.113.7"))
    facts = network.observe(DeclaredFlow("good", "web", "api", 443), DeclaredFlow("bad", EAST, "203.0.113.7", 443))
    verdict = checks.test_open_flows_connect(*facts)
    assert [finding.subject for finding in verdict.findings] == [f"bad from {EAST}"]
    assert [remark.split(": ")[:2] for remark in verdict.warnings] == [
        *([f"good from {region}", "met"] for region in network.regions),
        [f"bad from {EAST}", "violated"],
    ]
    waiver = Waiver("NET-FLOW-001", "bad from *", "known", "team", date.max)
    assert apply_waivers("NET-FLOW-001", verdict, [waiver], date.min)[0].outcome is Outcome.WAIVED
    assert checks.test_closed_flows_are_blocked(*facts).outcome is Outcome.NOT_APPLICABLE
