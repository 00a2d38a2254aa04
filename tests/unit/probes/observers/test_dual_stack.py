"""Dual stack from agent to verdict: each pod is a network namespace, behind a router that filters with nftables."""

import subprocess
from dataclasses import replace
from datetime import timedelta
from functools import partial

import pytest

from meshproof.analysis.reachability.matrix import check_source_preserved
from meshproof.judge.diagnosis.policy_disagreements import find_disagreements
from meshproof.model.facts import Inventory, PeerKind, ProbeProtocol, ReachabilityMatrix
from meshproof.model.facts.policy import ScanWidth
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.policy.endpoints import to_flow_endpoint
from meshproof.probes.observers.policy.enforcement import merge_families, probe_ipv6
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.pods import PolicyPod
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.observers.reachability.matrix import observe_reachability
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.storage.serialization import from_json, to_json
from meshproof.suites.policy.test_allowed import (
    test_database_pods_reach_peers_and_dependencies,
    test_declared_clients_reach_sql,
)
from meshproof.suites.policy.test_denied import (
    check_undeclared_ports,
    test_undeclared_egress_is_denied,
    test_undeclared_ingress_is_denied,
)
from meshproof.suites.reachability.test_matrix import check_between_clusters, check_each_family
from tests.unit.analysis.policy.conformance import policy_world as world
from tests.unit.analysis.policy.conformance.test_ipv6 import CIDRS, PLAN, POLICIES, ipv6_of
from tests.unit.probes.conftest import ForkingPod

pytestmark = pytest.mark.slow

UNSHARE = ["unshare", "-Urnmpf", "--kill-child", "--mount-proc"]
# A dependency is probed in its real pods only.
STORES = [
    replace(
        participant,
        kind=PeerKind.MEMBER,
        name="etcd-0",
        namespace=participant.region,
        address=world.address(participant.region, 72),
    )
    for participant in world.PARTICIPANTS
    if participant.role == "store"
]
PODS = {
    ProbePod(
        party.region, party.node, party.namespace, f"p{index}", False, party.address, ipv6_address=ipv6_of(party)
    ): party
    for index, party in enumerate([*world.PARTICIPANTS, *STORES])
    if party.name in ("database-10", "database-11", "etcd-0", "client-20", "no-role")
}
CLIENTS = [pod for pod, participant in PODS.items() if participant.role == "client"]
ROUTER = """
mount -t tmpfs none /run
echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad; echo 0 >/proc/sys/net/ipv6/icmp/ratelimit
ip link set lo up; ip address add 169.254.1.1/32 dev lo; ip address add fd00::1/128 dev lo
pod() {
  ip netns add $1; ip link add $1 up mtu 9000 type veth peer name eth0 mtu 9000 netns $1
  ip address add fe80::1/64 dev $1 nodad; ip route add $2 dev $1; ip route add $3 dev $1
  printf '%s\\n' 'link set lo up' 'link set eth0 up' "address add $2/32 dev eth0" "address add $3/128 dev eth0 nodad" \
    'route add default via 169.254.1.1 dev eth0 onlink' 'route add ::/0 via fe80::1 dev eth0' | ip -n $1 -batch -
}
"""


@pytest.fixture(scope="module")
def router():
    """The command prefix that enters the router. Its PID namespace ends all listeners with it."""
    if subprocess.run([*UNSHARE, "test", "-d", "/proc/sys/net/ipv6"], capture_output=True).returncode:
        pytest.skip("network namespaces with IPv6 are unavailable")
    script = "\n".join([ROUTER, *(f"pod {pod.name} {pod.address} {pod.ipv6_address}" for pod in PODS), "echo up; cat"])
    with subprocess.Popen([*UNSHARE, "sh", "-ec", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"up\n"
        pid_namespace = f"--pid=/proc/{holder.pid}/ns/pid_for_children"
        yield ["nsenter", f"--target={holder.pid}", "-U", "-n", "-m", pid_namespace, "--preserve-credentials"]


@pytest.fixture
def mesh(router, make_mesh, make_cluster):
    def execute(namespace, pod, command, **options):
        return ForkingPod(*router, "ip", "netns", "exec", pod).exec(namespace, pod, command, **options)

    clusters = [make_cluster(region) for region in world.REGIONS]
    for cluster in clusters:
        cluster.exec = execute
    mesh = make_mesh(*clusters)
    mesh.fleet, mesh.port_scan_width = replace(mesh.fleet, plan=PLAN), "none"
    set_rules(router)
    return mesh


def set_rules(router, *rules, hook="filter hook forward"):
    chain = "\n".join([f"type {hook} priority 0", *rules])
    ruleset = f"flush ruleset\ntable ip6 test {{\nchain test {{\n{chain}\n}}\n}}\n"
    subprocess.run([*router, "nft", "-f", "-"], input=ruleset, text=True, check=True)


def reachability(mesh, pods=CLIENTS):
    ready = (deploy._start_listeners(mesh.cluster(pod.region), pod, ttl=timedelta(minutes=5)) for pod in pods)
    matrix = observe_reachability(mesh, ProbeSet("run", world.PROBES, "", tuple(ready)))
    matrix = from_json(ReachabilityMatrix, to_json(matrix))
    judges = {"connectivity": partial(check_between_clusters, PLAN, Inventory((), (), ()))}
    judges["snat"] = lambda family, _: check_source_preserved(Inventory((), (), ()), family)
    return {name: check_each_family(PLAN, matrix, judge) for name, judge in judges.items()}


def test_both_families_are_reachable(mesh):
    for verdict in reachability(mesh).values():
        assert verdict.outcome is Outcome.MET, verdict.observed
        assert "IPv6: " in verdict.observed


def test_detects_ipv6_filter(mesh, router):
    set_rules(router, f"ip6 daddr {CLIENTS[0].ipv6_address} ct state new reject with icmpv6 admin-prohibited")
    verdict = reachability(mesh)["connectivity"]
    assert verdict.outcome is Outcome.VIOLATED
    assert all(finding.subject.endswith(f"{CLIENTS[0].ipv6_address}) (IPv6)") for finding in verdict.findings)
    assert f"{len(CLIENTS[1:]) * len(ProbeProtocol)} x prohibited" in verdict.observed
    assert "administratively prohibited from fd00::1" in verdict.observed


def test_detects_ipv6_snat(mesh, router):
    set_rules(router, "meta l4proto { tcp, udp } snat to fd00::1", hook="nat hook postrouting")
    verdict = reachability(mesh)["snat"]
    assert verdict.outcome is Outcome.VIOLATED
    assert "SNAT to fd00::1" in verdict.observed


def test_pod_without_ipv6_is_inconclusive(mesh):
    verdict = reachability(mesh, [replace(CLIENTS[0], ipv6_address=None), *CLIENTS[1:]])["connectivity"]
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "expected an address in ipv6_pod_cidr" in verdict.observed


def test_fragments_on_a_jumbo_path(router, make_pod):
    source = ForkingPod(*router, "ip", "netns", "exec", CLIENTS[0].name)
    set_rules(router, "udp dport 9 exthdr frag missing drop")
    (row,) = source.probe("udp-fragments", [str(CLIENTS[1].ipv6_address), 9, ""])
    assert row["outcome"] == "refused"


def enforcement(mesh, router, *extra_rules):
    """Return healthy IPv4 facts, and the results of probing a filter that implements the intent over IPv6."""

    def addresses(role, regions=world.REGIONS):
        pods = (pod for pod, party in PODS.items() if party.role == role and pod.region in regions)
        return ", ".join(str(pod.ipv6_address) for pod in pods)

    database, clients = addresses("database"), addresses("client")
    set_rules(
        router,
        "ct state established,related accept",
        *extra_rules,
        f"ip6 saddr {{ {database}, {clients} }} ip6 daddr {{ {database} }} tcp dport {{ 26257, 8080 }} accept",
        *(
            f"ip6 saddr {{ {addresses('database', [name])} }} ip6 daddr {addresses('store', [name])} "
            "tcp dport 2379 accept"
            for name in world.REGIONS
        ),
        *(f"ip6 {end} {{ {database} }} drop" for end in ("saddr", "daddr")),
    )
    endpoints = (
        to_flow_endpoint(PolicyPod(pod, party.kind, party.role, party.listening)) for pod, party in PODS.items()
    )
    matrix = FlowMatrix(PLAN.policy, False, tuple(endpoints))
    return merge_families(
        world.enforcement(), probe_ipv6(mesh, matrix, POLICIES, ScanBudget(ScanWidth(mesh.port_scan_width)))
    )


def policy_for_both_families(region):
    spec = world.policy_spec(region)
    store = spec["egress"][-1]
    spec["egress"].append({**store, "destination": {**store["destination"], "nets": [str(CIDRS[region])]}})
    return world.policy_object(region, spec)


def test_policy_is_enforced_over_ipv6(mesh, router):
    policies = replace(POLICIES, objects=tuple(map(policy_for_both_families, world.REGIONS)))
    mesh.port_scan_width = "sample"
    facts = enforcement(mesh, router)
    denials = (check_undeclared_ports, test_undeclared_ingress_is_denied, test_undeclared_egress_is_denied)
    for judge in (test_database_pods_reach_peers_and_dependencies, test_declared_clients_reach_sql, *denials):
        verdict = judge(PLAN, policies, facts)
        assert verdict.outcome is Outcome.MET, verdict.observed
    assert {sweep.protocol for sweep in facts.sweeps if facts.participants[sweep.target].family == 6} == {"TCP", "UDP"}
    assert not find_disagreements(PLAN, policies, facts)


def test_detects_port_that_is_open_over_ipv6_only(mesh, router):
    verdict = test_undeclared_ingress_is_denied(PLAN, POLICIES, enforcement(mesh, router, "tcp dport 26257 accept"))
    assert verdict.outcome is Outcome.VIOLATED
    assert all(finding.subject.endswith("(IPv6) (denied by the policy objects)") for finding in verdict.findings)
