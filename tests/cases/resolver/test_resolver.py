"""Policy and the DNS objects are judged against the resolver that pods really query.

The recordings are of Calico 3.33, except `dns-selector`, which is of the lab's stand-in.
"""

from dataclasses import replace
from ipaddress import IPv4Address
from itertools import product
from pathlib import Path

import pytest

from meshproof.analysis.policy.conformance.scope import restrict_policies
from meshproof.model.cni import Cni
from meshproof.model.facts import FlowTrial, PeerKind, ProbeOutcome, QueryPurpose
from meshproof.model.plan import CniSettings
from meshproof.model.tier import Tier
from meshproof.model.verdict import Outcome, Status
from meshproof.probes.observers.dns.discovery import cache_addresses, own_nameservers
from tests.cases.isolation.test_denied_connections import CALICO, CILIUM, DNS, Mesh, recorded
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_designs import init
from tests.cases.manifests.test_manifest_cases import BASE
from tests.cases.replays import replay_in_process

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
UNDECLARED = "NET-POL-013"
CACHE = IPv4Address("169.254.25.10")


def failing_causes(report):
    causes = filter(None, (report["root_cause"], *report["other_causes"]))
    return [cause for cause in causes if cause["requirement"] in report["gate"]["blocking"]]


def dns_answer(report):
    return next(answer["answer"] for answer in report["answers"] if answer["question"] == "dns")


@pytest.mark.parametrize("recording", ["dns-8053-denied", "dns-8053-restarted"])
def test_a_rule_for_port_53_denies_queries_to_another_target_port(tmp_path, recording):
    report = replay_in_process(HERE / recording, tmp_path)

    (cause,) = (cause for cause in failing_causes(report) if cause["requirement"] == DNS)
    assert "UDP 8053" in cause["observed"]
    assert dns_answer(report) == "no"


def test_a_rule_for_the_target_port_is_declared(tmp_path):
    assert dns_answer(replay_in_process(HERE / "dns-8053-allowed", tmp_path, exit_code=0)) == "yes"


@pytest.mark.parametrize(
    ("recording", "observed"),
    [
        ("dns-target-port", "the Service targets 5353, but CoreDNS listens on 53"),
        ("dns-selector", "the DNS Service selects no pod"),
    ],
)
def test_a_wrong_service_is_the_only_cause(tmp_path, recording, observed):
    (cause,) = failing_causes(replay_in_process(HERE / recording, tmp_path))

    assert (cause["requirement"], cause["fix"]) == ("NET-DNS-004", None)
    assert observed in cause["observed"]


def fails(mesh, requirement):
    return any(violation.status is Status.FAILS for violation in mesh.verdict(requirement).violations)


def with_dns_rule(mesh, peer, port=53):
    """Replace the rules for DNS. `peer` is the rest of Calico's `destination` or of Cilium's rule; None keeps it."""

    def edit(spec):
        for rule in spec["egress"]:
            if rule.get("destination", {}).get("ports") == [53]:
                rule["destination"] = (peer or rule["destination"]) | {"ports": [port]}
            elif "toPorts" in rule and rule["toPorts"][0]["ports"][0]["port"] == "53":
                rule["toPorts"] = [{"ports": [{"port": str(port), "protocol": "ANY"}]}]
                rule |= {"toEndpoints": None, **peer} if peer else {}

    return mesh.edit(edit)


def with_pods(mesh, selects, **fields):
    pods = mesh.policies.endpoints
    return mesh.change(endpoints=tuple(replace(pod, **fields) if selects(pod) else pod for pod in pods))


def is_server(pod):
    return pod.name.startswith("coredns-")


def with_target(mesh, target):
    ports = (("UDP", 53, target), ("TCP", 53, target))
    services = (
        replace(service, ports=ports) if (service.region, service.name) == (mesh.region, "kube-dns") else service
        for service in mesh.policies.services
    )
    named = (("high", "UDP", 8053), ("high", "TCP", 8053))
    return with_pods(mesh.change(services=tuple(services)), is_server, ports=named)


def is_member(pod):
    return bool(pod.database_controller)


def with_cache(mesh, *addresses, host_network=True, on_database_nodes=True, label="node-local-dns"):
    local = [pod for pod in mesh.policies.endpoints if pod.region == mesh.region]
    server = next(filter(is_server, local))
    nodes = {pod.node: pod.address for pod in local if pod.host_network}
    caches = (
        replace(
            server,
            name=f"cache-{index}",
            labels=(("k8s-app", label),),
            node=node,
            address=address if host_network else IPv4Address(int(server.address) ^ (32 + index)),
            host_network=host_network,
            cache_addresses=addresses,
        )
        for index, (node, address) in enumerate(nodes.items())
        if on_database_nodes or node not in {pod.node for pod in filter(is_member, local)}
    )
    return mesh.change(endpoints=(*mesh.policies.endpoints, *caches))


def querying(mesh, address):
    *others, last = mesh.fleet.plan.regions
    return mesh.declare(regions=(*others, replace(last, node_local_dns=address)))


@pytest.mark.parametrize("recording", [CALICO, CILIUM])
@pytest.mark.parametrize("target", ["8053", "high"])
def test_only_the_target_port_counts(recording, target):
    mesh = with_target(Mesh(recording), target)
    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (True, False)

    with_dns_rule(mesh, None, 8053)
    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (False, False)


@pytest.mark.parametrize("recording", [CALICO, CILIUM])
def test_a_port_that_the_service_does_not_target_is_undeclared(recording):
    mesh = with_dns_rule(Mesh(recording), None, 8053)

    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (True, True)


@pytest.mark.parametrize(
    ("recording", "peer"),
    [(CALICO, {"nets": [f"{CACHE}/32"]}), (CILIUM, {"toEntities": ["host"]}), (CILIUM, {"toCIDR": [f"{CACHE}/32"]})],
)
def test_a_rule_for_the_servers_does_not_admit_queries_to_a_cache(recording, peer):
    mesh = querying(with_cache(Mesh(recording), CACHE), CACHE)
    assert fails(mesh, DNS)

    with_dns_rule(mesh, peer)
    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (False, False)


def test_a_rule_for_a_cache_does_not_admit_queries_that_bypass_it():
    mesh = with_cache(Mesh(CALICO), CACHE)
    assert not fails(mesh, DNS)

    assert fails(with_dns_rule(mesh, {"nets": [f"{CACHE}/32"]}), DNS)


def test_a_cache_that_binds_the_cluster_ip_is_the_resolver():
    mesh = Mesh(CALICO)
    address = mesh.fleet.plan.region(mesh.region).dns_address
    assert fails(with_cache(mesh, CACHE, address), DNS)

    assert not fails(with_dns_rule(mesh, {"nets": [f"{address}/32"]}), DNS)


def test_a_cache_in_the_pod_network_is_the_resolver():
    mesh = with_cache(Mesh(CILIUM), CACHE, host_network=False)
    assert fails(mesh, DNS)

    labels = {"io.kubernetes.pod.namespace": "kube-system", "k8s-app": "node-local-dns"}
    assert not fails(with_dns_rule(mesh, {"toEndpoints": [{"matchLabels": labels}]}), DNS)


def test_a_pod_with_its_own_nameserver_must_reach_that_one():
    mesh, address = Mesh(CALICO), IPv4Address("10.99.0.2")
    with_pods(mesh, lambda pod: pod.database_controller and pod.region == mesh.region, nameservers=(address,))
    assert fails(mesh, DNS)

    with_dns_rule(mesh, {"nets": [f"{address}/32"]})
    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (False, False)


def test_the_addresses_are_read_from_a_pods_spec():
    spec = {"containers": [{"args": ["-localip", f"{CACHE},fd00::a"]}], "dnsConfig": {"nameservers": [str(CACHE)]}}

    assert cache_addresses({"spec": spec}) == (CACHE,)
    assert own_nameservers({"spec": spec}) == ()
    assert own_nameservers({"spec": spec | {"dnsPolicy": "None"}}) == (CACHE,)


def with_facts(mesh, family, **fields):
    mesh.facts[family] = replace(recorded(CALICO, family), **fields)
    return mesh


def test_policy_must_admit_a_resolver_without_a_service_at_its_address():
    mesh = Mesh(CALICO)
    mesh.change(
        services=tuple(
            each for each in mesh.policies.services if (each.region, each.name) != (mesh.region, "kube-dns")
        ),
        endpoints=tuple(pod for pod in mesh.policies.endpoints if not (is_server(pod) and pod.region == mesh.region)),
    )
    assert fails(mesh, DNS)

    with_dns_rule(mesh, {"nets": [f"{mesh.fleet.plan.region(mesh.region).dns_address}/32"]})
    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (False, False)


def test_a_resolver_without_a_service_gets_no_fix():
    inventory = recorded(CALICO, "inventory")
    services = tuple(service for service in inventory.services if 53 not in service.ports)
    pods = tuple(pod for pod in inventory.pods if not is_server(pod))
    mesh = with_facts(with_facts(Mesh(CALICO), "inventory", services=services, pods=pods), "dns")

    verdict = mesh.verdict("NET-ADDR-007")

    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert {(finding.status, finding.advice) for finding in verdict.findings} == {(Status.ADVISORY_GAP, None)}


def cluster_ip(mesh):
    return mesh.fleet.plan.region(mesh.region).dns_address


def observing(mesh, nameserver):
    nodes = {pod.node for pod in mesh.policies.endpoints if pod.region == mesh.region}
    return with_facts(mesh, "dns", nameservers=tuple((mesh.region, node, str(nameserver)) for node in nodes))


def with_probes(mesh, outcome=ProbeOutcome.OPEN):
    """Add DNS probes from the real database pods, which the recordings lack. Other regions' probes pass."""
    facts = mesh.facts["enforcement"]
    ends = list(enumerate(facts.participants))
    trials = (
        FlowTrial(a, b, protocol, 53, outcome if pod.region == mesh.region else ProbeOutcome.OPEN)
        for (a, pod), (b, dns), protocol in product(ends, ends, ("UDP", "TCP"))
        if (pod.kind, pod.role, dns.kind, dns.region) == (PeerKind.MEMBER, "database", PeerKind.DNS, pod.region)
    )
    mesh.facts["enforcement"] = replace(facts, trials=(*facts.trials, *trials))
    return mesh


def is_in_doubt(mesh):
    return any("policy may see" in finding.observed for finding in mesh.verdict(DNS).findings)


@pytest.mark.parametrize("declared", [None, CACHE])
def test_node_pools_with_different_nameservers_are_an_advisory(declared):
    mesh = querying(Mesh(CALICO), declared)
    nameservers = (mesh.region, "node-1", str(cluster_ip(mesh))), (mesh.region, "node-2", str(CACHE))

    (finding,) = with_facts(mesh, "dns", nameservers=nameservers).verdict("NET-DNS-012").findings

    assert finding.status is Status.ADVISORY


def test_policy_is_judged_by_the_observed_nameserver():
    mesh = observing(with_cache(Mesh(CALICO), CACHE), CACHE)
    assert fails(mesh, DNS)

    with_dns_rule(mesh, {"nets": [f"{CACHE}/32"]})
    assert (fails(mesh, DNS), fails(mesh, UNDECLARED)) == (False, False)
    assert not fails(with_probes(mesh, ProbeOutcome.DROPPED), DNS)  # they went to the file's nameserver


def test_a_probe_of_another_nameserver_overrules_no_denial():
    assert fails(observing(with_cache(with_probes(Mesh(CALICO)), CACHE), CACHE), DNS)


def test_a_cache_with_both_addresses_needs_no_key_in_the_file():
    mesh = with_probes(Mesh(CALICO))
    observing(with_cache(mesh, CACHE, cluster_ip(mesh)), CACHE)

    with_dns_rule(mesh, {"nets": [f"{CACHE}/32", f"{cluster_ip(mesh)}/32"]})

    assert (mesh.verdict(DNS).outcome, fails(mesh, "NET-DNS-012")) == (Outcome.MET, False)


@pytest.mark.parametrize("recording", [CALICO, CILIUM])
def test_the_usual_policy_is_met_without_facts_on_dns(recording):
    assert with_probes(Mesh(recording)).verdict(DNS).outcome is Outcome.MET


def test_a_cache_on_another_node_does_not_count():
    mesh = Mesh(CALICO)
    with_cache(mesh, CACHE, cluster_ip(mesh), on_database_nodes=False)
    assert not fails(mesh, DNS)

    assert fails(with_dns_rule(mesh, {"nets": [f"{cluster_ip(mesh)}/32"]}), DNS)


def test_a_cache_is_known_by_its_flag():
    mesh = Mesh(CALICO)
    with_cache(mesh, CACHE, cluster_ip(mesh), label="node-cache")
    mesh.facts["policies"] = restrict_policies(mesh.policies, mesh.fleet)

    assert fails(mesh, DNS)


def test_calico_redirects_nothing_to_a_cache_in_the_pod_network():
    assert with_cache(with_probes(Mesh(CALICO)), CACHE, host_network=False).verdict(DNS).outcome is Outcome.MET


@pytest.mark.parametrize("peer", [None, {"toEntities": ["host"]}])
def test_a_rule_for_some_possible_resolvers_needs_a_probe(peer):
    mesh = with_dns_rule(Mesh(CILIUM), peer)
    with_cache(mesh, CACHE, cluster_ip(mesh))
    assert (mesh.verdict(DNS).outcome, is_in_doubt(mesh)) == (Outcome.INCONCLUSIVE, True)

    assert with_probes(mesh).verdict(DNS).outcome is Outcome.MET


@pytest.mark.parametrize(("peer", "doubt"), [({"toEntities": ["host"]}, False), ({"toCIDR": [f"{CACHE}/32"]}, True)])
def test_cilium_needs_a_rule_for_the_host_to_reach_its_cache(peer, doubt):
    mesh = with_dns_rule(querying(with_cache(Mesh(CILIUM), CACHE), CACHE), peer)
    assert (fails(mesh, DNS), is_in_doubt(mesh)) == (False, doubt)


def test_a_probe_from_a_node_without_the_cache_settles_nothing():
    mesh = with_probes(Mesh(CILIUM))
    with_cache(mesh, CACHE, cluster_ip(mesh))
    member = next(pod for pod in mesh.policies.endpoints if is_member(pod) and pod.region == mesh.region)
    unprobed = replace(member, name=f"{member.name}9", node="other", address=member.address + 20)
    with_pods(mesh, lambda pod: pod.cache_addresses, node="other")
    mesh.change(endpoints=(*mesh.policies.endpoints, unprobed))

    assert (mesh.verdict(DNS).outcome, is_in_doubt(mesh)) == (Outcome.INCONCLUSIVE, True)


def test_a_rule_for_all_possible_resolvers_leaves_no_doubt():
    mesh = with_dns_rule(Mesh(CILIUM), {"toEntities": ["all"]})

    assert not is_in_doubt(with_cache(mesh, CACHE, cluster_ip(mesh)))


def test_without_kube_proxy_the_service_comes_before_a_cache():
    mesh = Mesh(CILIUM)
    with_cache(mesh, CACHE, cluster_ip(mesh))
    mesh.change(settings=(*mesh.policies.settings, (mesh.region, "kube-proxy-replacement", "true")))
    assert (fails(mesh, DNS), is_in_doubt(mesh)) == (False, False)

    assert fails(with_dns_rule(mesh, {"toEntities": ["host"]}), DNS)


@pytest.mark.parametrize("address", ["169.254.169.254", "10.255.0.2"])
def test_a_resolver_of_the_cloud_is_not_the_node(address):
    mesh = querying(Mesh(CILIUM), IPv4Address(address))

    assert fails(with_dns_rule(mesh, {"toEntities": ["host"]}), DNS)


@pytest.mark.parametrize("for_pods", [True, False])
def test_another_cni_may_not_match_the_cluster_ip(for_pods):
    mesh = Mesh(CALICO).declare(cni_settings=CniSettings(kind=Cni.NATIVE))
    mesh.change(objects=(), endpoints=tuple(pod for pod in mesh.policies.endpoints if not pod.host_network))
    pods = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}
    peer = pods if for_pods else {"ipBlock": {"cidr": f"{cluster_ip(mesh)}/32"}}
    spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [peer]}]}
    mesh.add("networking.k8s.io/v1", "NetworkPolicy", mesh.fleet.plan.database.namespace(mesh.region), spec)

    assert (fails(mesh, DNS), is_in_doubt(mesh)) == (False, not for_pods)


@pytest.mark.parametrize(("target", "kind"), [("5353", "Service"), ("8053", "GlobalNetworkPolicy")])
def test_without_a_corefile_the_containers_ports_decide_the_cause(target, kind):
    (violation,) = with_target(Mesh(CALICO, Tier.READ_ONLY), target).verdict(DNS).violations

    assert violation.setting.kind == kind


@pytest.mark.parametrize(("ports", "kind"), [((53, 9153), "ConfigMap"), ((), "ConfigMap"), ((54, 9153), "Service")])
def test_the_containers_ports_decide_between_corefile_and_service(ports, kind):
    dns = recorded(CALICO, "dns")
    *others, last = dns.configurations
    moved = replace(last, files=tuple((name, text.replace(":53 {", ":54 {")) for name, text in last.files))
    servers = tuple(replace(server, ports=ports) for server in dns.servers)
    mesh = with_facts(Mesh(CALICO), "dns", configurations=(*others, moved), servers=servers)

    assert {violation.setting.kind for violation in mesh.verdict("NET-DNS-004").violations} == {kind}


@pytest.mark.parametrize(("ipv6_only", "outcome"), [(True, Outcome.INCONCLUSIVE), (False, Outcome.VIOLATED)])
def test_a_service_with_only_ipv6_records_is_no_failure(ipv6_only, outcome):
    dns = recorded(CALICO, "dns")
    responses = (each if each.purpose is QueryPurpose.LOCAL else replace(each, addresses=()) for each in dns.responses)
    services = (replace(service, ipv6_only=ipv6_only) for service in dns.services)
    mesh = with_facts(Mesh(CALICO), "dns", responses=tuple(responses), services=tuple(services))

    assert mesh.verdict("NET-DNS-006").outcome is outcome


@pytest.mark.parametrize(("families", "count"), [(["IPv6"], 3), (["IPv6", "IPv4"], 0)])
def test_init_names_a_service_with_only_ipv6_records(families, count):
    _, printed = init(merged(BASE, {"objects": {"Service <ns>/cockroachdb": {"spec": {"ipFamilies": families}}}}))

    assert " ".join(printed.split()).count("cockroachdb has only IPv6 records") == count
