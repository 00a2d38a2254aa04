"""Declared flows, from the observer to the verdict, on a simulated network."""

from copy import deepcopy
from dataclasses import replace
from datetime import date, timedelta
from ipaddress import IPv4Address, IPv6Network
from json import dumps
from types import SimpleNamespace

import pytest

from meshproof.analysis.flows import FlowEvaluator, FlowLayer
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, IcmpMessage, LabelledNamespace, Policies, PolicyObject, ProbeOutcome
from meshproof.model.facts.trace import Trace, TracedRoute
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.flows import DeclaredFlow
from meshproof.model.plan import PolicyPlan, PolicyRole, Waiver
from meshproof.model.unreachable import UnreachableCluster
from meshproof.model.verdict import Outcome
from meshproof.probes.agent.batch import Batch
from meshproof.probes.observers import flows as observer
from meshproof.probes.observers.policy.flows import PROTOCOLS, TrialBatch
from meshproof.probes.observers.policy.objects import _read_endpoints
from meshproof.probes.preflight import roles
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.suites.flows import test_flows as checks
from tests.checks import with_waivers
from tests.topologies import aws_calico
from tests.unit.analysis.test_trace import FLOW, attempt

EAST, OTHER = "us-east-1", "us-east-2"
OPEN, REFUSED, DROPPED = ProbeOutcome.OPEN, ProbeOutcome.REFUSED, ProbeOutcome.DROPPED
ROLES = PolicyPlan((PolicyRole("web", "app=web"), PolicyRole("api", "app=api")))
SERVICE = "service/shop/api"


class Network(Clusters):
    """In every region, shop/web runs on node 1, and shop/api on node 2 behind a Service. There is no database.

    Attributes:
        answer: the outcome of a probe, by its source and target participants and its port.
        route: a node's route to a pod.
        edit: changes a cluster, by its region, its pods and the spec of its Service.
    """

    def __init__(self, monkeypatch):
        self.answer, self.route = lambda source, target, port: OPEN, "via 10.0.0.1 dev tunl0"
        self.rtts, self.records, self.policies, self.unread = iter(()), {}, [], ()
        self.regions_count, self.access, self.hosts, self.created, self.deleted = 3, True, True, [], []
        self.edit = lambda region, pods, service: None
        self.icmp, self.handshakes = None, iter(())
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
                tuple(pod for cluster in clusters for pod in _read_endpoints(cluster, plan, cluster.items("/pods"))),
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
        self.edit(region, pods, spec)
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
            return FlowTrial(
                spec.source,
                spec.target,
                PROTOCOLS[spec.kind],
                spec.port,
                outcome,
                icmp=self.icmp,
                rtt=rtt,
            )

        return TrialBatch(tuple(map(trial, specs)))

    def connect(self, batch):
        while batch.pending:
            outcome = {".": "open", "x": "dropped", "r": "refused", "p": "prohibited"}[next(self.handshakes, ".")]
            batch.finish(batch.outcome.index(None), outcome)
        return batch.result()

    def operate(self, _cluster, _pod, operation):
        if operation["op"] == "probe":
            return {"batches": [self.connect(Batch(spec)) for spec in operation["batches"]]}
        if operation["op"] == "route_get":
            return {"routes": [self.route, "via 10.0.1.1 dev eth0"][: len(operation["lookups"])]}
        records = {(name, "AAAA" if ":" in value else "A"): value for name, value in self.records.items()}
        found = ((kind, records.get((name, kind))) for _, _, name, kind, _ in operation["queries"])
        return {
            "answers": [
                {"outcome": "open", "code": "NXDOMAIN", "answers": [["", kind, 5, data]] if data else []}
                for kind, data in found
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
    assert [(verdict.region, verdict.outcome) for verdict in verdicts] == [
        (region, Outcome.MET) for region in network.regions
    ]
    assert len(verdicts) == regions
    assert all("real pod web" in verdict.observed for verdict in verdicts)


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
def test_that_test_pods_send_without_workload_access_and_are_deleted(network, source, namespace):
    network.access = False
    verdicts = network.verdicts(source, "api")
    assert all(verdict.outcome is Outcome.MET and "test pod" in verdict.observed for verdict in verdicts)
    assert [pod.namespace for pod in network.created] == [namespace] * 3
    assert set(network.deleted) == set(network.created)
    (granted,) = (role for role in roles(network.fleet, EAST) if role.name == "observe-flows")
    assert {rule.namespace for rule in granted.rules} == {None, "meshproof", namespace}


def test_workload_access_needs_no_pods_in_the_users_namespaces(network):
    network.verdicts("namespace/shop", "api")
    assert all(rule.namespace != "shop" for role in roles(network.fleet, EAST) for rule in role.rules)


def test_a_test_pod_that_policy_treats_differently_proves_nothing(network):
    network.access = False
    network.isolate("web", EAST, "Egress")
    verdict = network.verdict("api", expect="closed")
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "probes.workload_access" in verdict.observed


def test_a_test_pod_does_not_overrule_the_denial_of_the_real_pod(network):
    network.access = False
    network.isolate("web", EAST, "Egress")
    verdict = network.verdict("api")
    assert verdict.outcome is Outcome.VIOLATED
    assert "knp/shop/isolate" in verdict.observed


def test_a_new_pod_that_policy_allows_is_not_known_to_be_blocked(network):
    network.access, network.answer = False, failing(DROPPED, web_to_api)
    assert network.verdict("api", expect="closed").outcome is Outcome.INCONCLUSIVE


def test_an_unread_cluster_leaves_only_its_own_flows_undecided(network):
    network.unread = (OTHER,)
    assert {verdict.outcome for verdict in network.verdicts("web", "api")} == {Outcome.INCONCLUSIVE}
    local = network.verdicts("web", "api", same_region=True)
    assert [probe.outcome for probe in local] == [Outcome.MET, Outcome.INCONCLUSIVE, Outcome.MET]


def test_checks_name_every_flow_and_one_can_be_waived(network):
    network.answer = failing(REFUSED, lambda source, target, port: target.address == IPv4Address("203.0.113.7"))
    facts = network.observe(DeclaredFlow("good", "web", "api", 443), DeclaredFlow("bad", EAST, "203.0.113.7", 443))
    verdict = checks.test_open_flows_connect(*facts)
    assert [finding.subject for finding in verdict.findings] == [f"bad from {EAST}"]
    assert [remark.split(": ")[:2] for remark in verdict.remarks] == [
        *([f"good from {region}", "met"] for region in network.regions),
        [f"bad from {EAST}", "violated"],
    ]
    waiver = Waiver("NET-FLOW-001", "bad from *", "known", "team", date.max)
    assert with_waivers("NET-FLOW-001", verdict, [waiver]).outcome is Outcome.WAIVED
    assert checks.test_closed_flows_are_blocked(*facts).outcome is Outcome.NOT_APPLICABLE


def add_replicas(pods, original, count, **labels):
    for _ in range(count):
        pods.append(pod := deepcopy(original))
        pod["metadata"]["name"] += f"-{len(pods)}"
        pod["metadata"]["labels"] |= {"apps.kubernetes.io/pod-index": str(len(pods)), **labels}
        pod["status"]["podIP"] = str(IPv4Address(pod["status"]["podIP"]) + 10 + len(pods))


@pytest.mark.parametrize("access", [True, False])
@pytest.mark.parametrize("name", ["api-0.api", "api-0.api.shop.svc", "api-0.api.shop.svc.cluster.local."])
def test_names_resolve_as_in_the_real_pod(network, name, access):
    network.access, network.records = access, {"api-0.api.shop.svc.cluster.local": "192.168.0.133"}
    assert network.verdict(name).outcome is Outcome.MET


def test_the_targets_in_reachable_clusters_are_probed(network):
    network.read_unreachable = lambda: (UnreachableCluster("us-west-1"),)
    verdict = network.verdict("api")
    assert (verdict.outcome, "us-west-1 (unreachable)" in verdict.observed) == (Outcome.MET, True)
    facts = network.observe(verdict.flow)
    assert checks.test_open_flows_connect(*facts).outcome is Outcome.INCONCLUSIVE


def test_a_name_with_only_ipv6_addresses_is_no_dns_failure(network):
    network.records = {"api.example": "2001:db8::1"}
    verdict = network.verdict("api.example")
    assert (verdict.outcome, "IPv6" in verdict.observed) == (Outcome.INCONCLUSIVE, True)


def test_a_dual_stack_verdict_says_that_it_omits_ipv6(network):
    plan, *facts = network.observe(flow := DeclaredFlow("flow", "web", "api", 443))
    plan = replace(
        plan, regions=tuple(replace(region, ipv6_pod_cidr=IPv6Network("fd00::/48")) for region in plan.regions)
    )
    assert all("not probed: IPv6" in verdict.observed for verdict in FlowEvaluator(plan, *facts).verdicts(flow))


@pytest.mark.parametrize("target", [f"api@{EAST}", SERVICE])
def test_every_workload_of_a_target_is_probed_and_the_sample_is_stated(network, target):
    def edit(_region, pods, _service):
        add_replicas(pods, pods[0], 4)
        add_replicas(pods, pods[1], 5)
        add_replicas(pods, pods[1], 1, track="canary")

    network.edit, network.answer = edit, failing(REFUSED, lambda s, t, p: t.name == "api-12")
    verdict = network.verdict(target)
    assert (verdict.outcome, verdict.layer) == (Outcome.VIOLATED, FlowLayer.LISTENER)
    assert f"not probed: 3 of 5 source pods, 3 of 7 target pods in {EAST}" in verdict.observed


@pytest.mark.parametrize("access", [True, False])
def test_a_namespace_is_not_represented_by_its_first_pods(network, access):
    network.access, network.edit = access, lambda _region, pods, _service: add_replicas(pods, pods[0], 1, app="job")
    (verdict,) = network.verdicts(f"namespace/shop@{EAST}", "203.0.113.7")
    assert (verdict.outcome, "3 connections" in verdict.observed) == (Outcome.MET, False)
    network.isolate("job", EAST, "Egress")
    (verdict,) = network.verdicts(f"namespace/shop@{EAST}", "203.0.113.7")
    assert (verdict.outcome, "web-3 is treated differently" in verdict.observed) == (Outcome.INCONCLUSIVE, True)


def test_a_region_without_pods_of_a_role_is_stated(network):
    network.edit = lambda region, pods, _service: region == OTHER and pods.clear()
    east, other, _ = network.verdicts("web", "api")
    assert f"{OTHER} (no target pod is running)" in east.observed
    assert "real source pods (none is running)" in other.observed


def test_the_only_pod_of_a_role_has_no_peer_to_fail(network):
    assert network.verdict("web", same_region=True).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("change", [("spec", {"hostNetwork": True}), ("status", {"podIP": "fd00::5"})], ids=str)
@pytest.mark.parametrize(("index", "target"), [(0, "api"), (1, "api"), (1, SERVICE)])
def test_pods_outside_the_ipv4_pod_network_decide_nothing(network, change, index, target):
    def edit(_region, pods, service):
        pods[index][change[0]] |= change[1]
        service["clusterIP"] = "None"

    network.edit = edit
    assert network.verdict(target).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(
    ("spec", "outcome"),
    [
        ({"clusterIP": "None"}, Outcome.MET),
        ({"clusterIP": "None", "selector": {"app": "gone"}}, Outcome.VIOLATED),
        ({"clusterIP": "None", "selector": None}, Outcome.INCONCLUSIVE),
        ({"clusterIP": "fd00::7"}, Outcome.INCONCLUSIVE),
        ({"selector": None}, Outcome.MET),
        ({"externalName": "api.example"}, Outcome.INCONCLUSIVE),
    ],
    ids=str,
)
def test_kinds_of_service(network, spec, outcome):
    network.edit = lambda _region, _pods, service: service.update(spec)
    assert network.verdict(SERVICE).outcome is outcome


def test_a_sidecar_can_have_the_named_port(network):
    def edit(_region, pods, _service):
        sidecar = pods[1]["spec"]["containers"][0] | {"restartPolicy": "Always"}
        pods[1]["spec"] |= {"containers": [{}], "initContainers": [sidecar]}

    network.edit = edit
    assert "TCP 8443" in network.verdict(SERVICE).observed


def test_a_rejection_of_one_source_is_not_a_missing_listener(network):
    network.answer = failing(REFUSED, web_to_api)
    assert network.verdict("api").layer is FlowLayer.FILTER
    network.isolate("api", EAST)
    assert network.verdict("api").layer is FlowLayer.POLICY


@pytest.mark.parametrize(
    ("icmp", "layer"),
    [((3, 0), FlowLayer.ROUTE), ((11, 0), FlowLayer.ROUTE), ((3, 13), FlowLayer.FILTER), ((3, 1), FlowLayer.LISTENER)],
)
def test_an_icmp_error_names_the_layer(network, icmp, layer):
    network.icmp = IcmpMessage(*icmp)
    network.answer = failing(ProbeOutcome.PROHIBITED, lambda s, t, port: port == 443)
    assert network.verdict("203.0.113.7").layer is layer


def test_unread_policies_are_not_ruled_out(network):
    network.answer = failing(DROPPED, web_to_api)
    plan, flows, policies = network.observe(flow := DeclaredFlow("flow", f"web@{EAST}", "api", 443))
    policies = replace(policies, gaps=(Gap(EAST, "policies", "forbidden"),))
    (verdict,) = FlowEvaluator(plan, flows, policies).verdicts(flow)
    assert verdict.layer.value == "policy rule or packet filter"


@pytest.mark.parametrize("port", [1, 443], ids=["path", "ClusterIP"])
def test_a_closed_flow_is_not_met_if_a_probe_was_not_sent(network, port):
    blocked = failing(DROPPED, lambda s, t, p: s.name == "web" and p in (443, 8443))
    network.answer = blocked
    assert network.verdict(SERVICE, expect="closed").outcome is Outcome.MET
    network.answer = lambda s, t, p: ProbeOutcome.INCONCLUSIVE if p == port else blocked(s, t, p)
    assert network.verdict(SERVICE, expect="closed").outcome is Outcome.INCONCLUSIVE


def test_a_udp_port_without_a_listener_is_no_positive_control(network):
    network.answer = lambda s, t, p: DROPPED if web_to_api(s, t, p) else REFUSED if p == 443 else OPEN
    assert network.verdict("api", protocol="udp", expect="closed").outcome is Outcome.INCONCLUSIVE


def test_the_verdict_has_the_slowest_connection_and_the_budget(network):
    network.rtts = iter([0.001, 0.07, 0.02])
    assert "RTT 70.00 ms, budget 80 ms" in network.verdict("api", latency=timedelta(milliseconds=80)).observed


@pytest.mark.parametrize(
    ("handshakes", "text"),
    [
        ("x", "open, RTT"),
        ("xxx", "open, RTT"),
        (".....x.x.xx", "packet loss: open, but 4 of 11 further SYNs"),
        ("r", "open, RTT"),
        (".r.p.r.x", "packet loss: open, but 4 of 8"),
    ],
)
def test_only_repeated_loss_violates_an_open_flow(network, handshakes, text):
    network.handshakes = iter(handshakes)
    assert network.verdict(f"api@{OTHER}").observed.startswith(text)


@pytest.mark.parametrize(("route", "layer"), [("dev tunl0", "packet filter"), ("blackhole", "route")])
def test_trace_corrects_the_layer(network, route, layer):
    network.answer = failing(DROPPED, web_to_api)
    trace = Trace(FLOW, (attempt("0"),) * 2, (attempt("01234567", OPEN),), (TracedRoute("r", "a", False, route),))
    assert network.verdict("api").with_trace(trace).observed.startswith(f"{layer}: ")


def test_a_finding_has_the_nodes_of_all_failed_connections(network):
    network.answer = failing(DROPPED, web_to_api)
    verdict = network.verdict("api")
    assert verdict.probe in verdict.alike
    other = replace(verdict.probe, source=replace(verdict.probe.source, node="other"))
    subject = checks._subject(replace(verdict, alike=(verdict.probe, other)))
    assert {place.node for place in subject.location.places} == {verdict.probe.source.node, "other"}
