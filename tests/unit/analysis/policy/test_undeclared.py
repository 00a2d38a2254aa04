"""Tests that the search finds exactly the undeclared flows, for every policy engine."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, SERVICE_ACCOUNT, same_node
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Engine, Protocol
from meshproof.analysis.policy.read import ApiObject, snapshot_from
from meshproof.analysis.policy.selectors.satisfiable import selector_keys, solve
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.allowed import build_chains
from meshproof.analysis.policy.undeclared.search import choose_probe_flow, find_undeclared_flows, labels_to_probe
from meshproof.analysis.policy.undeclared.witness import PeerClasses
from meshproof.model.plan import ExternalFlow
from tests.unit.analysis.policy import test_additive_properties as union
from tests.unit.analysis.policy.calico import test_against_reference as calico
from tests.unit.analysis.policy.conformance.policy_world import EAST, PLAN, address
from tests.unit.analysis.policy.vectors import flow_vectors

INGRESS, EGRESS = Direction
CALICO, KUBERNETES, CILIUM = Engine
DB = {"app": "cockroachdb"}
NAMED = (("grpc", Protocol.TCP, 26257), ("debug", Protocol.TCP, 6060))
PODS = tuple(
    Endpoint(f"db-{n}", EndpointKind.POD, address(EAST, n), EAST, "db", f"n{n}", "db", DB, NAMED) for n in (1, 2)
)
SIDE = {INGRESS: "from", EGRESS: "to"}


def calico_rule(direction, peer, port):
    kind, value = peer
    side = {
        "any": {},
        "app": {"selector": f"app == '{value}'"},
        "not-app": {"notSelector": f"app == '{value}'"},
        "namespace": {"namespaceSelector": f"projectcalico.org/name == '{value}'"},
        "team": {"namespaceSelector": f"team starts with '{value}'"},
        "account": {"serviceAccounts": {"names": [value]}},
        "cidr": {"nets": [value]},
        "fqdn": {"domains": [value]},
    }[kind]
    rule = {"action": "Allow", "destination": {}} | {"source" if direction is INGRESS else "destination": side}
    if port:
        rule["protocol"], first, last = port
        rule["destination"]["ports"] = [f"{first}:{last}" if last else first]
    return rule


def without_app(value):
    return {"matchExpressions": [{"key": "app", "operator": "NotIn", "values": [value]}]}


def kubernetes_rule(direction, peer, port):
    kind, value = peer
    peers = {
        "any": [],
        "app": [{"podSelector": {"matchLabels": {"app": value}}}],
        "not-app": [{"podSelector": without_app(value)}],
        "namespace": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": value}}}],
        "team": [{"namespaceSelector": {"matchLabels": {"team": value}}}],
        "cidr": [{"ipBlock": {"cidr": value}}],
    }[kind]
    return {
        SIDE[direction]: peers,
        "ports": [dict(zip(("protocol", "port", "endPort"), port, strict=True))] if port else [],
    }


def cilium_rule(direction, peer, port):
    kind, value = peer
    keys = {
        "app": "app",
        "namespace": NAMESPACE,
        "team": f"{NAMESPACE_LABELS}team",
        "account": SERVICE_ACCOUNT,
        "cluster": CLUSTER,
    }
    field, entry = {
        **{name: ("Endpoints", {"matchLabels": {key: value}}) for name, key in keys.items()},
        "any": ("Entities", "all"),
        "not-app": ("Endpoints", without_app(value)),
        "cidr": ("CIDR", value),
        "entity": ("Entities", value),
        "fqdn": ("FQDNs", {"matchName": value}),
    }[kind]
    ports = {"toPorts": [{"ports": [{"protocol": port[0], "port": str(port[1]), "endPort": port[2]}]}]} if port else {}
    return {SIDE[direction] + field: [entry], **ports}


DIALECTS = {
    "calico": (calico_rule, "projectcalico.org/v3", "GlobalNetworkPolicy", {"selector": "app == 'cockroachdb'"}),
    "kubernetes": (kubernetes_rule, "networking.k8s.io/v1", "NetworkPolicy", {"podSelector": {"matchLabels": DB}}),
    "cilium": (cilium_rule, "cilium.io/v2", "CiliumNetworkPolicy", {"endpointSelector": {"matchLabels": DB}}),
}
COMBINATIONS = [(CALICO, "calico"), (CILIUM, "cilium"), *((engine, "kubernetes") for engine in Engine)]


def document(version, kind, name, **spec):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "db"}, "spec": spec}


def policy(dialect, name="extra", **spec):
    _, version, kind, subject = DIALECTS[dialect]
    return document(version, kind, name, **subject | spec)


def correct(dialect):
    rule, ports = DIALECTS[dialect][0], [("TCP", "grpc", None), ("TCP", 8080, None)]
    return policy(
        dialect,
        "base",
        **{
            direction.value: [rule(direction, ("app", "cockroachdb"), port) for port in ports]
            for direction in Direction
        },
    )


def world_with(engine, *documents, pods=PODS):
    namespaces = {(EAST, "db"): {}, (EAST, "probes"): {}, (EAST, "dev"): {"stage": "dev"}}
    return snapshot_from(
        engine, [ApiObject(EAST, document) for document in documents], endpoints=pods, namespaces=namespaces
    )


def undeclared_with(engine, *documents):
    return find_undeclared_flows(PLAN, world_with(engine, correct(engine.value), *documents), PODS)


@st.composite
def undeclared_rules(draw, dialect, direction):
    """A rule with an undeclared peer, or with a declared peer and an undeclared port."""
    words = st.text("abcxyz", min_size=1, max_size=4)
    peers = dict.fromkeys(("any", "app", "not-app", "namespace", "team"), words)
    peers["cidr"] = st.one_of(
        st.builds("{}/{}".format, st.ip_addresses(network="203.0.113.0/24"), st.integers(0, 32)),
        st.builds("{}/{}".format, st.ip_addresses(network="2001:db8::/32"), st.integers(0, 128)),
    )
    if dialect != "kubernetes":
        peers |= {"account": words} | ({"fqdn": words.map("{}.example".format)} if direction is EGRESS else {})
    if dialect == "cilium":
        entities = "world world-ipv6 cluster cluster-mesh remote-node kube-apiserver health init ingress unmanaged"
        peers |= {"entity": st.sampled_from(entities.split()), "cluster": words}
    protocols = st.sampled_from(["TCP", "UDP", "SCTP"])
    numbers = st.integers(1, 65535).filter(lambda port: port not in (26257, 8080, 4789))
    undeclared_ports = (
        st.none()
        | st.tuples(protocols, numbers, st.none())
        | st.sampled_from([("TCP", 26257, 26258), ("TCP", 8079, 8080), ("UDP", 26257, None)])
    )
    kind = draw(st.sampled_from([*peers, "declared"]))
    if kind == "declared":
        peer, port = ("app", "cockroachdb"), draw(undeclared_ports | st.just(("TCP", "debug", None)))
    else:
        peer, port = (kind, draw(peers[kind])), draw(undeclared_ports | st.just(("TCP", 26257, None)))
    return DIALECTS[dialect][0](direction, peer, port)


@pytest.mark.parametrize(("engine", "dialect"), COMBINATIONS)
def test_correct_policy_allows_no_undeclared_flow(engine, dialect):
    result = find_undeclared_flows(PLAN, world_with(engine, correct(dialect)), PODS)
    assert (result.excess, result.unknown) == ((), ())


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "dialect"), COMBINATIONS)
@settings(max_examples=40, deadline=None)
@given(data=st.data(), direction=st.sampled_from(Direction), index=st.integers(0, 2), separate=st.booleans())
def test_reports_random_extra_allow_rule(engine, dialect, data, direction, index, separate):
    rule, documents = data.draw(undeclared_rules(dialect, direction)), [correct(dialect)]
    if separate:
        documents.append(policy(dialect, **{direction.value: [rule]}))
    else:
        documents[0]["spec"][direction.value].insert(index, rule)
    result = find_undeclared_flows(PLAN, world_with(engine, *documents), PODS)
    (reported,) = {flows.rule for flows in result.excess}
    assert reported.endswith(f"extra/{direction.value}/0" if separate else f"base/{direction.value}/{index}")
    assert not result.unknown


def assert_same_decision(evaluator, flow):
    """The flow is in the symbolic set of each pod exactly if the evaluator allows it there."""
    for direction, pod, peer in ((INGRESS, flow.target, flow.source), (EGRESS, flow.source, flow.target)):
        if (
            pod.kind is not EndpointKind.POD
            or peer is pod
            or (peer.kind is not EndpointKind.POD and same_node(pod, peer))
        ):
            continue
        allowed = flows.any_of(*flows.allowed_by_rule(build_chains(evaluator, pod, direction)).values())
        numbers = {
            flows.PROTOCOL: flow.protocol.number,
            flows.PORT: flow.port,
            flows.SOURCE_PORT: flow.source_port,
            flows.ICMP: flow.icmp_type * 256 + flow.icmp_code,
        }
        (peer_class,) = PeerClasses(PLAN, evaluator.snapshot).existing([peer], selector_keys(allowed))
        packet = [flows.among(key, [value]) for key, value in numbers.items()]
        least, most = (
            solve(peer_class, *packet, flows.none_of(flows.UNRESOLVED), order, allowed) is not None
            for order in (flows.none_of(flows.TIE), flows.TIE)
        )
        decision, context = evaluator.decide_direction(flow, direction), (direction, flow, evaluator.snapshot.policies)
        assert least <= decision.allowed <= most, context
        assert least == most or decision.unresolved, context


@pytest.mark.parametrize("engine", Engine)
def test_agrees_with_evaluator_on_vectors(engine):
    for vector in flow_vectors(engine):
        # Forwarding policy of host endpoints is not counted as protection.
        policies = tuple(policy for policy in vector.world.policies if not policy.specs[0].get("applyOnForward"))
        assert_same_decision(Evaluator(replace(vector.world, policies=policies)), vector.flow)


RANDOM_WORLDS = {
    CALICO: calico.worlds(),
    KUBERNETES: st.builds(union.world_with, st.just(KUBERNETES), union.short_lists(union.kubernetes_policies, 4)),
    CILIUM: st.builds(
        union.world_with, st.just(CILIUM), union.short_lists(union.cilium_policies, 4), union.cilium_options
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("engine", Engine)
@settings(max_examples=20, deadline=None)
@given(data=st.data(), first=st.integers(0, 4))
def test_agrees_with_evaluator_on_random_policies(engine, data, first):
    evaluator = Evaluator(data.draw(RANDOM_WORLDS[engine]))
    for flow in (calico if engine is CALICO else union).FLOWS[first::5]:
        assert_same_decision(evaluator, flow)


@pytest.mark.parametrize("engine", Engine)
@pytest.mark.parametrize("change", [{"labels": {}}, {"kind": EndpointKind.HOST_POD}])
def test_reports_unselected_database_pod(engine, change):
    pods = PODS[0], replace(PODS[1], **change)
    result = find_undeclared_flows(PLAN, world_with(engine, correct(engine.value), pods=pods), pods)
    assert {(flows.pod.name, flows.direction, flows.rule) for flows in result.excess} == {
        ("db-2", direction, flows.DEFAULT_ALLOW) for direction in Direction
    }


def from_dev(action, ports="1:100", selector="projectcalico.org/name == 'dev'"):
    return {
        "action": action,
        "protocol": "TCP",
        "source": {"namespaceSelector": selector},
        "destination": {"ports": [ports]},
    }


@pytest.mark.parametrize(
    ("first", "tier", "extents"),
    [
        ({"order": 1, "ingress": [from_dev("Deny")]}, "Deny", []),
        ({"order": 1, "ingress": [from_dev("Deny", selector="stage == 'dev'")]}, "Deny", []),
        ({"order": 1, "ingress": [from_dev("Deny", "2:99")]}, "Deny", ["TCP 1 and 100"]),
        ({"order": 3, "ingress": [from_dev("Deny")]}, "Deny", ["TCP 1-100"]),
        ({"order": 1, "ingress": [from_dev("Log")]}, "Deny", ["TCP 1-100"]),
        ({"order": 1, "ingress": [from_dev("Pass", "1:200")]}, "Deny", ["TCP 1-200"]),
        ({"tier": "early", "ingress": [from_dev("Pass", "50:200")]}, "Deny", ["TCP 50-100"]),
        ({"tier": "early", "ingress": [from_dev("Deny", "50:200")]}, "Pass", ["TCP 1-49"]),
    ],
)
def test_tiers_order_pass_and_deny_are_subtracted_exactly(first, tier, extents):
    early = document("projectcalico.org/v3", "Tier", "early", order=1, defaultAction=tier)
    result = undeclared_with(
        CALICO, early, policy("calico", "first", **first), policy("calico", order=2, ingress=[from_dev("Allow")])
    )
    assert [flows.witness.extent for flows in result.excess] == extents


@pytest.mark.parametrize(
    ("engine", "spec", "witness"),
    [
        (CALICO, {"egress": [{"action": "Allow", "protocol": 47}]}, "GRE"),
        (CALICO, {"ingress": [{"action": "Allow", "protocol": "UDP", "source": {"ports": [53]}}]}, "source port 53"),
        (
            CALICO,
            {"egress": [{"action": "Deny", "destination": {"nets": ["0.0.0.0/0"]}}, {"action": "Allow"}]},
            "2001:db8::1",
        ),
        (CILIUM, {"egress": [{"toPorts": [{"ports": [{"port": "53", "protocol": "UDP"}]}]}]}, "UDP 53"),
        (CILIUM, {"egress": [{"toPorts": [{"ports": [{"protocol": "VRRP"}]}]}]}, "VRRP"),
        (CILIUM, {"egress": [{"icmps": [{"fields": [{"family": "IPv6", "type": "EchoRequest"}]}]}]}, "ICMPV6"),
        *(
            (CILIUM, {"egress": [{peers: [], "toPorts": [{"ports": [{"port": "443"}]}]}]}, "TCP 443")
            for peers in ("toFQDNs", "toServices", "toGroups")
        ),
        (CILIUM, {"nodeSelector": None, "egress": [{"toEntities": ["host"]}]}, "own node"),
        (CILIUM, {"egress": [{"toFQDNs": [{"matchPattern": "*.example"}]}]}, "host *.example"),
        (CILIUM, {"ingress": [{"fromNodes": [{}]}]}, "node selected by fromNodes"),
        (CILIUM, {"egress": [{"toEntities": ["world"]}], "egressDeny": [{"toCIDR": ["0.0.0.0/0"]}]}, "2001:db8::1"),
    ],
)
def test_witness_describes_allowed_flow(engine, spec, witness):
    first = undeclared_with(engine, policy(engine.value, **spec)).excess[0]
    assert witness in f"{first.peer} {first.witness.packet}"


def admin(kind, namespaces):
    rules = [{"action": "Accept", "to": [{"nodes": {}}]}]
    return document(
        "policy.networking.k8s.io/v1alpha2",
        kind,
        "admin",
        tier="Admin",
        priority=1,
        subject={"namespaces": namespaces},
        egress=rules,
    )


@pytest.mark.parametrize(
    ("engine", "extra", "reason"),
    [
        (CALICO, admin("TenantNetworkPolicy", {}), "TenantNetworkPolicy admin"),
        (CILIUM, admin("ClusterNetworkPolicy", {}), "ClusterNetworkPolicy admin"),
        (CALICO, policy("calico", ingress=[{"action": "Deny", "schedule": "nights"}]), "schedule"),
        (CALICO, policy("calico", selector="app == 'web'", alsoSelect="all()"), "alsoSelect"),
        (CALICO, policy("calico", ingress=[{"action": "Mirror"}]), "Mirror"),
        (
            CALICO,
            policy(
                "calico", egress=[{"action": "Allow", "destination": {"services": {"name": "a", "namespace": "db"}}}]
            ),
            "resolved",
        ),
        (KUBERNETES, policy("kubernetes", ingress=[{"from": [{"accountSelector": {}}]}]), "accountSelector"),
        (CILIUM, policy("cilium", ingress=[{"fromRequires": [{}]}]), "fromRequires"),
        (CILIUM, policy("cilium", ingress=[{"fromEntities": ["galaxy"]}]), "galaxy"),
        (CILIUM, policy("cilium", egress=[{"toCIDRSet": [{"cidrGroupRef": "absent"}]}]), "resolved"),
        (CILIUM, policy("cilium", ingressDeny=[{"fromEntities": ["world"], "fromCIDR": ["::/0"]}]), "combine"),
        (CALICO, policy("calico", ingress=[{"action": "Deny", "http": {"methods": ["GET"]}}]), "may not be enforced"),
    ],
)
def test_unmodelled_feature_is_unknown(engine, extra, reason):
    result = undeclared_with(engine, extra)
    assert reason in result.unknown[0].reason
    assert not result.excess


@pytest.mark.parametrize(("engine", "dialect"), COMBINATIONS[1:])
def test_only_cilium_ignores_controller_labels(engine, dialect):
    labels = {"statefulset.kubernetes.io/pod-name": "db-1"}
    pods, base = (replace(PODS[0], labels=DB | labels),), correct(dialect)
    base["spec"] |= {key: {"matchLabels": labels} for key in DIALECTS[dialect][3]}
    result = find_undeclared_flows(PLAN, world_with(engine, base, pods=pods), pods)
    assert {flows.rule for flows in result.excess} == ({flows.DEFAULT_ALLOW} if engine is CILIUM else set())


def test_ignores_unmodelled_policy_for_other_pods():
    other = policy("calico", selector="app == 'web'", ingress=[{"action": "Deny", "schedule": "nights"}])
    assert not undeclared_with(CALICO, other).unknown
    assert not undeclared_with(CILIUM, admin("ClusterNetworkPolicy", {"matchLabels": {"stage": "dev"}})).unknown


@pytest.mark.parametrize(
    ("peer", "port", "probed", "labels"),
    [
        (("namespace", "probes"), 41234, ("plain", 41234), None),
        (("app", "metrics"), 9090, None, (EAST, {"app": "metrics"})),
        (("namespace", "default"), 80, None, None),
        (("cidr", "198.51.100.0/24"), PLAN.egress.port, ("egress", PLAN.egress.port), None),
        (("cidr", "198.51.100.0/24"), 22, None, None),
    ],
)
def test_witness_probe_is_limited_to_probe_namespace_and_egress_port(peer, port, probed, labels):
    extra = policy("calico", egress=[calico_rule(EGRESS, peer, ("TCP", port, None))])
    (excess,) = undeclared_with(CALICO, extra).excess
    test_pod = replace(PODS[0], name="stand-in", namespace="probes", address=address(EAST, 8))
    plain = replace(test_pod, name="plain", labels={}, address=address(EAST, 9))
    points = test_pod, plain, Endpoint("egress", EndpointKind.EXTERNAL, PLAN.egress.address)
    world = world_with(CALICO, correct("calico"), extra, pods=PODS + points)
    flow = choose_probe_flow(PLAN, world, excess, test_pod, points)
    assert (flow and (flow.target.name, flow.port)) == probed
    assert labels_to_probe(PLAN, world, excess, "probes") == labels


@pytest.mark.parametrize(
    ("kind", "node", "is_excess"),
    [(EndpointKind.HOST_POD, "n1", False), (EndpointKind.HOST_POD, "n2", True), (EndpointKind.POD, "n1", True)],
)
def test_only_the_own_node_of_a_pod_needs_no_declaration(kind, node, is_excess):
    peer = Endpoint("peer", kind, PLAN.region(EAST).node_cidr[9], EAST, "dev", node)
    extra = policy("calico", ingress=[calico_rule(INGRESS, ("cidr", f"{peer.address}/32"), ("TCP", 22, None))])
    world = world_with(CALICO, correct("calico"), extra, pods=(PODS[0], peer))
    assert bool(find_undeclared_flows(PLAN, world, PODS[:1]).excess) is is_excess


@pytest.mark.parametrize(
    ("name", "number"),  # from IANA's ICMPv6 parameters
    [
        ("ParameterProblem", 4),
        ("MulticastListenerDone", 132),
        ("RedirectMessage", 137),
        ("RouterRenumbering", 138),
        ("InverseNeighborDiscoverySolicitation", 141),
        ("HomeAgentAddressDiscoveryReply", 145),
        ("MobilePrefixAdvertisement", 147),
        ("DuplicateAddressRequestCodeSuffix", 157),
        ("ExtendedEchoReply", 161),
    ],
)
def test_an_icmpv6_type_is_denied_by_its_name(name, number):
    allow, deny = ([{"icmps": [{"fields": [{"family": "IPv6", "type": icmp_type}]}]}] for icmp_type in (number, name))
    assert undeclared_with(CILIUM, policy("cilium", egress=allow)).excess
    assert not undeclared_with(CILIUM, policy("cilium", egress=allow, egressDeny=deny)).excess


@pytest.mark.parametrize("declared", Direction)
@pytest.mark.parametrize("allowed", Direction)
def test_an_external_flow_is_declared_in_one_direction(declared, allowed, monkeypatch):
    flow = ExternalFlow((IPv4Network("203.0.113.0/24"),), (443,), ingress=declared is INGRESS)
    monkeypatch.setattr(type(PLAN.policy), "external", property(lambda _: (flow,)))
    extra = policy("calico", **{allowed.value: [calico_rule(allowed, ("cidr", "203.0.113.0/24"), ("TCP", 443, None))]})
    assert bool(undeclared_with(CALICO, extra).excess) == (allowed is not declared)
