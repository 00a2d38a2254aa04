"""Policy and the DNS objects are judged against the resolver that pods really query.

The recordings are of Calico 3.33, except `dns-selector`, which is of the lab's stand-in.
"""

from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from meshproof.model.facts import QueryPurpose
from meshproof.model.verdict import Outcome, Status
from meshproof.probes.observers.dns.discovery import cache_addresses, own_nameservers
from tests.cases.isolation.test_denied_connections import CALICO, CILIUM, DNS, Mesh, recorded
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_designs import init
from tests.cases.manifests.test_manifest_cases import BASE
from tests.cases.replays import replay_in_process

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


def with_cache(mesh, *addresses, host_network=True):
    server = next(pod for pod in mesh.policies.endpoints if is_server(pod) and pod.region == mesh.region)
    node = next(pod for pod in mesh.policies.endpoints if pod.host_network and pod.region == mesh.region)
    cache = replace(
        server,
        name="cache",
        labels=(("k8s-app", "node-local-dns"),),
        node=node.node,
        address=node.address if host_network else IPv4Address(int(server.address) ^ 32),
        host_network=host_network,
        cache_addresses=addresses,
    )
    return mesh.change(endpoints=(*mesh.policies.endpoints, cache))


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


@pytest.mark.parametrize(
    ("nameserver", "declared", "failed"),
    [("172.22.0.10", None, False), (str(CACHE), None, True), (str(CACHE), CACHE, False), ("172.22.0.10", CACHE, True)],
)
def test_the_file_must_name_the_nameserver_of_resolv_conf(nameserver, declared, failed):
    mesh = querying(Mesh(CALICO), declared)
    with_facts(mesh, "dns", nameservers=((mesh.region, "node-1", nameserver),))

    assert fails(mesh, "NET-DNS-012") is failed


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
