"""Differential tests of the Calico evaluator against a naive reference that supports only the generated fields."""

from ipaddress import IPv4Address, ip_network
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from meshproof.analysis.policy.calico.dead_rules import find_dead_calico_rules
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.model import (
    Direction,
    Endpoint,
    EndpointKind,
    Engine,
    EngineOptions,
    Flow,
    NetworkSet,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Tier,
)

NAMESPACES = {("a", "x"): {"team": "red"}, ("a", "y"): {"team": "blue"}, ("b", "x"): {"team": "red"}}


def _pod(name: str, address: str, cluster: str, namespace: str, **labels: str) -> Endpoint:
    port = 80 if namespace == "x" else 81
    return Endpoint(
        name,
        EndpointKind.POD,
        IPv4Address(address),
        cluster,
        namespace,
        f"{cluster}-{name}",
        "robot" if "p" in labels else "",
        labels,
        (("web", Protocol.TCP, port),),
    )


ENDPOINTS = (
    _pod("one", "10.0.0.1", "a", "x", p="1"),
    _pod("two", "10.0.0.2", "a", "x", p="2", q="1"),
    _pod("three", "10.0.1.3", "a", "y", q="1"),
    _pod("four", "10.0.1.4", "a", "y"),
    _pod("far", "10.1.0.1", "b", "x", p="1", q="2"),
    Endpoint("out", EndpointKind.EXTERNAL, IPv4Address("192.0.2.1")),
)
SETS = (NetworkSet("a", "offices", ("192.0.2.0/24", "10.1.0.0/16"), {"p": "1"}),)
TIERS = tuple(tier for cluster in "ab" for tier in (Tier(cluster, "early", 10), Tier(cluster, "soft", 20, "Pass")))

# Hand-written predicates keep the reference independent of the parser.
SELECTORS: dict[str, Any] = {
    "all()": lambda labels: True,
    'p == "1"': lambda labels: labels.get("p") == "1",
    'p != "1"': lambda labels: labels.get("p") != "1",
    "!has(p)": lambda labels: "p" not in labels,
    'q in {"1", "2"} && has(p)': lambda labels: labels.get("q") in ("1", "2") and "p" in labels,
    'p == "1" && p == "2"': lambda labels: False,
}
NAMESPACE_SELECTORS: dict[str, Any] = {
    'team == "red"': lambda labels: labels.get("pcns.team") == "red",
    "all()": lambda labels: "projectcalico.org/namespace" in labels,
    "global()": lambda labels: "projectcalico.org/namespace" not in labels,
}


def labels_of(resource: Endpoint | NetworkSet) -> dict[str, str]:
    labels = dict(resource.labels)
    if isinstance(resource, Endpoint):
        labels["projectcalico.org/namespace"] = resource.namespace
        labels["pcns.team"] = NAMESPACES[resource.cluster, resource.namespace]["team"]
        if resource.service_account:
            labels["projectcalico.org/serviceaccount"] = resource.service_account
    return labels


def resources_at(address: IPv4Address, cluster: str, federated: bool) -> list[Endpoint | NetworkSet]:
    pods = [
        endpoint
        for endpoint in ENDPOINTS
        if endpoint.kind is EndpointKind.POD
        and endpoint.address == address
        and (federated or endpoint.cluster == cluster)
    ]
    return [
        *pods,
        *(
            network_set
            for network_set in SETS
            if cluster == "a" and any(address in ip_network(net) for net in network_set.nets)
        ),
    ]


def entity_matches(
    entity: dict, address: IPv4Address, port: int, protocol: str, policy: Policy, federated: bool
) -> bool:
    resources = resources_at(address, policy.cluster, federated)
    has_selectors = {"selector", "notSelector", "serviceAccounts"} & entity.keys()
    only_negated = set(entity) & {"selector", "namespaceSelector", "serviceAccounts"} == set() and not policy.namespace

    def is_selected(resource: Endpoint | NetworkSet) -> bool:
        labels = labels_of(resource)
        if "selector" in entity and not SELECTORS[entity["selector"]](labels):
            return False
        names = entity.get("serviceAccounts", {}).get("names")
        if names and labels.get("projectcalico.org/serviceaccount") not in names:
            return False
        if "namespaceSelector" in entity:
            if not NAMESPACE_SELECTORS[entity["namespaceSelector"]](labels):
                return False
        elif has_selectors and policy.namespace and labels.get("projectcalico.org/namespace") != policy.namespace:
            return False
        return not ("notSelector" in entity and SELECTORS[entity["notSelector"]](labels))

    if "notSelector" in entity and only_negated:
        if any(SELECTORS[entity["notSelector"]](labels_of(resource)) for resource in resources):
            return False
    elif has_selectors or "namespaceSelector" in entity:
        resources = [resource for resource in resources if is_selected(resource)]
        if not resources:
            return False
    if "nets" in entity and not any(address in ip_network(net) for net in entity["nets"]):
        return False
    if any(address in ip_network(net) for net in entity.get("notNets", [])):
        return False
    if "ports" not in entity:
        return True
    return any(port_matches(entry, port, protocol, resources) for entry in entity["ports"])


def port_matches(entry: int | str, port: int, protocol: str, resources: list) -> bool:
    if entry == "web":
        pods = [resource for resource in resources if isinstance(resource, Endpoint)]
        return any(("web", Protocol(protocol), port) in pod.ports for pod in pods)
    low, _, high = str(entry).partition(":")
    return protocol != "ICMP" and int(low) <= port <= int(high or low)


def rule_matches(rule: dict, flow: Flow, policy: Policy, federated: bool) -> bool:
    protocol = flow.protocol.value
    if rule.get("protocol", protocol) != protocol or rule.get("notProtocol") == protocol:
        return False
    source, target = rule.get("source", {}), rule.get("destination", {})
    return entity_matches(
        source, flow.source.address, flow.source_port, protocol, policy, federated
    ) and entity_matches(target, flow.target.address, flow.port, protocol, policy, federated)


def reference_decision(world: PolicySnapshot, flow: Flow, direction: str) -> tuple[bool, str]:
    pod = flow.source if direction == "egress" else flow.target
    if pod.kind is not EndpointKind.POD:
        return True, "not-policed"
    orders = {"early": 10, "soft": 20, "default": 1_000_000}
    for tier in sorted(orders, key=orders.__getitem__):
        applicable = []
        for policy in world.policies:
            spec = policy.specs[0]
            types = [direction.lower() for direction in spec["types"]]
            if (
                policy.cluster == pod.cluster
                and spec.get("tier", "default") == tier
                and direction in types
                and policy.namespace in ("", pod.namespace)
                and SELECTORS[spec["selector"]](labels_of(pod))
            ):
                applicable.append(policy)
        if not applicable:
            continue
        applicable.sort(key=lambda policy: (policy.specs[0].get("order", float("inf")), policy.name))
        match = None
        for policy in applicable:
            for number, rule in enumerate(policy.specs[0].get(direction, [])):
                if (
                    match is None
                    and rule["action"] != "Log"
                    and rule_matches(rule, flow, policy, world.options.federation)
                ):
                    match = rule["action"], f"{policy.path}/{direction}/{number}"
        if match is None and tier != "soft":
            return False, f"tier/{tier}/end"
        if match is not None and match[0] != "Pass":
            return match[0] == "Allow", match[1]
    return True, f"profile/kns.{pod.namespace}"


entities = st.fixed_dictionaries(
    {},
    optional={
        "selector": st.sampled_from(list(SELECTORS)),
        "notSelector": st.sampled_from(list(SELECTORS)),
        "namespaceSelector": st.sampled_from(list(NAMESPACE_SELECTORS)),
        "serviceAccounts": st.just({"names": ["robot"]}),
        "nets": st.sampled_from([["10.0.0.0/24"], ["10.0.0.0/8", "192.0.2.0/25"]]),
        "notNets": st.just(["10.0.1.0/30"]),
    },
)
with_ports = st.one_of(
    entities,
    st.tuples(entities, st.lists(st.sampled_from([80, "79:81", "web"]), min_size=1, max_size=2)).map(
        lambda both: both[0] | {"ports": both[1]}
    ),
)
rules = st.builds(
    lambda fields, target: fields | ({"destination": target} if "protocol" in fields else {}),
    st.fixed_dictionaries(
        {"action": st.sampled_from(["Allow", "Deny", "Pass", "Log"])},
        optional={
            "protocol": st.sampled_from(["TCP", "UDP"]),
            "notProtocol": st.sampled_from(["TCP", "ICMP"]),
            "source": entities,
        },
    ),
    with_ports,
)
specs = st.fixed_dictionaries(
    {
        "selector": st.sampled_from(list(SELECTORS)),
        "types": st.sampled_from([["Ingress"], ["Egress"], ["Ingress", "Egress"]]),
    },
    optional={
        "tier": st.sampled_from(["early", "soft"]),
        "order": st.sampled_from([-1, 0, 5.5]),
        "ingress": st.lists(rules, min_size=1, max_size=4),
        "egress": st.lists(rules, min_size=1, max_size=4),
    },
)
scopes = st.sampled_from(
    [
        ("a", PolicyKind.GLOBAL_NETWORK_POLICY, ""),
        ("a", PolicyKind.NETWORK_POLICY, "x"),
        ("a", PolicyKind.NETWORK_POLICY, "y"),
        ("b", PolicyKind.GLOBAL_NETWORK_POLICY, ""),
    ]
)


@st.composite
def worlds(draw: st.DrawFn) -> PolicySnapshot:
    policies = tuple(
        Policy(cluster, kind, f"p{number}", (draw(specs),), namespace)
        for number, (cluster, kind, namespace) in enumerate(draw(st.lists(scopes, min_size=1, max_size=4)))
    )
    options = EngineOptions(federation=draw(st.booleans()))
    accounts = {("a", "x", "robot"): {}, ("b", "x", "robot"): {}}
    return PolicySnapshot(Engine.CALICO, ENDPOINTS, policies, NAMESPACES, accounts, SETS, TIERS, options=options)


FLOWS = [
    Flow(source, target, protocol, port)
    for source in ENDPOINTS
    for target in ENDPOINTS
    if source is not target
    for protocol, port in ((Protocol.TCP, 80), (Protocol.TCP, 81), (Protocol.UDP, 80), (Protocol.ICMP, 0))
]


@settings(max_examples=40, deadline=None)
@given(worlds())
def test_engine_agrees_with_reference(world):
    engine = CalicoEngine(world)
    for flow in FLOWS:
        for direction in Direction:
            decision = engine.decide_direction(flow, direction)
            assert (decision.allowed, decision.decider) == reference_decision(world, flow, direction.value)


@settings(max_examples=40, deadline=None)
@given(worlds())
def test_dead_rules_decide_no_flow(world):
    dead = {(rule.cluster, rule.rule) for rule in find_dead_calico_rules(world)}
    for flow in FLOWS:
        for direction, cluster in (("egress", flow.source.cluster), ("ingress", flow.target.cluster)):
            decider = reference_decision(world, flow, direction)[1]
            assert (cluster, decider) not in dead
            assert (cluster, decider.rpartition(f"/{direction}/")[0]) not in dead
