"""A cause uses what the run has read: the policies, the path, the other probes and the other IP family.

Each case edits the facts of a recording at the default tier, and replays it whole.
"""

import json
import shutil
from dataclasses import replace
from ipaddress import IPv6Network
from pathlib import Path

import pytest

from meshproof.analysis.dns.forwarding import remote_forward
from meshproof.model.cni import Encryption
from meshproof.model.facts import Gap, PolicyObject, ProbeOutcome, ProbeProtocol, SampleKind
from meshproof.model.fleet import Fleet
from meshproof.model.tier import Tier
from meshproof.probes.observers.observer import families
from meshproof.storage.facts import facts_file, read_facts, write_facts
from tests.cases.isolation.test_denied_connections import Mesh
from tests.cases.replays import checked_report, judge_in_process

pytestmark = pytest.mark.slow

CASES = Path(__file__).parents[1]
CALICO, CILIUM = "real_faults/calico-probes-healthy", "real_faults/cilium-probes-healthy"
EAST_1, EAST_2, WEST = "us-east-1", "us-east-2", "us-west-1"
DNS_PODS = {"matchLabels": {"k8s-app": "kube-dns"}}
ONLY_LOCAL_CLIENTS = {"podSelector": DNS_PODS, "ingress": [{"from": [{"namespaceSelector": {}}]}]}
NO_FORWARDING = {"podSelector": DNS_PODS, "policyTypes": ["Egress"], "egress": [{"ports": [{"port": 6443}]}]}


class Incident:
    """A copy of a recording, whose facts a test edits."""

    def __init__(self, folder, recording):
        ignored = shutil.ignore_patterns("manifest.json")
        self.folder = shutil.copytree(CASES / recording, folder / "recording", ignore=ignored)
        self.fleet = read_facts(self.folder / "fleet.json", Fleet)

    def read(self, family):
        return read_facts(facts_file(self.folder / "facts", family), families()[family].kind)

    def change(self, family, **fields):
        write_facts(facts_file(self.folder / "facts", family), replace(self.read(family), **fields))

    def update(self, family, part, selects, **fields):
        items = getattr(self.read(family), part)
        assert any(map(selects, items))
        self.change(family, **{part: tuple(replace(item, **fields) if selects(item) else item for item in items)})

    def declare(self, **keys):
        self.fleet = replace(self.fleet, plan=replace(self.fleet.plan, **keys))

    def add_policy(self, region, namespace, name, spec):
        version, kind = "networking.k8s.io/v1", "NetworkPolicy"
        body = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec}
        added = PolicyObject(region, kind, version, namespace, name, json.dumps(body))
        self.change("policies", objects=(*self.read("policies").objects, added))

    def edit_isolation(self, edit):
        objects = []
        for policy in self.read("policies").objects:
            document = json.loads(policy.document)
            if policy.name == "database-isolation":
                edit(document["spec"])
            objects.append(replace(policy, document=json.dumps(document)))
        self.change("policies", objects=tuple(objects))

    def lose_queries(self, client, owner, protocols=(ProbeProtocol.UDP, ProbeProtocol.TCP)):
        """Drop the queries that the probe pods of one region send to the DNS of another."""

        def is_lost(query, target):
            return (query.source.region, target) == (client, owner) and query.protocol in protocols

        lost = {"outcome": ProbeOutcome.DROPPED, "detail": "no answer within 3 s"}
        self.update("dns", "responses", lambda query: query.direct and is_lost(query, query.region), code="", **lost)
        if self.fleet.plan.services_routed:
            self.update("paths", "services", lambda query: is_lost(query, query.target_region), answered_by="", **lost)

    def fail_forwarding(self, client, owner):
        def is_forwarded(response):
            return not response.direct and (response.source.region, response.region) == (client, owner)

        self.update("dns", "responses", is_forwarded, code="SERVFAIL", addresses=(), targets=())

    def cut(self, node, region):
        """Drop the probes between the pods of a node and those of another region."""
        matrix = self.read("reachability")

        def is_cut(probe):
            ends = matrix.endpoints[probe.source], matrix.endpoints[probe.target]
            return any((near.node, far.region) == (node, region) for near, far in (ends, ends[::-1]))

        self.change("reachability", probes=tuple(lost(probe) if is_cut(probe) else probe for probe in matrix.probes))

    def causes(self):
        write_facts(self.folder / "fleet.json", self.fleet)
        return causes_of(self.folder, self.folder.with_name("reports"))


def lost(probe):
    return replace(probe, outcome=ProbeOutcome.DROPPED, rtt=None, seen_source=None, ttl=None)


def causes_of(recording, reports):
    """Return the causes that fail the gate."""
    report = checked_report(recording, judge_in_process(recording, reports).compliance)
    print(*report["screen"], sep="\n")  # noqa: T201 - pytest shows it after a failure
    blocking = set(report["gate"]["blocking"])
    causes = filter(None, (report["root_cause"], *report["other_causes"]))
    return [cause for cause in causes if blocking & {cause["requirement"], *cause["explains"]}]


def field_of(cause):
    return "{region} {kind} {name} {path}".format_map(cause["setting"]) if cause["setting"] else None


@pytest.fixture
def calico(tmp_path):
    return Incident(tmp_path, CALICO)


def harden_dns(incident):
    incident.add_policy(EAST_1, "kube-system", "harden-dns", ONLY_LOCAL_CLIENTS)
    for client in (EAST_2, WEST):
        incident.lose_queries(client, EAST_1)


@pytest.mark.parametrize("is_cached", [True, False])
def test_a_policy_that_admits_only_local_pods_to_dns_is_named(calico, is_cached):
    harden_dns(calico)
    if not is_cached:
        calico.fail_forwarding(EAST_2, EAST_1)

    (cause,) = calico.causes()

    assert field_of(cause) == "us-east-1 NetworkPolicy harden-dns spec.ingress"
    assert ("NET-DNS-006" in (cause["requirement"], *cause["explains"])) is not is_cached


def test_a_policy_is_named_for_repeated_queries_of_which_only_some_fail(calico):
    calico.add_policy(EAST_1, "kube-system", "harden-dns", ONLY_LOCAL_CLIENTS)

    def is_to_east(sample):
        return (sample.kind, sample.zone) == (SampleKind.UPSTREAM, EAST_1)

    calico.update("dns", "samples", is_to_east, rounds=((4, 8), (8, 16)), error="dropped")

    assert list(map(field_of, calico.causes())) == ["us-east-1 NetworkPolicy harden-dns spec.ingress"]


@pytest.mark.parametrize(("recording", "is_named"), [(CILIUM, True), (CALICO, False)])
def test_a_policy_that_keeps_the_dns_pods_from_forwarding_is_named(tmp_path, recording, is_named):
    """Calico's operator allows all egress of the DNS pods in an earlier tier, so there the policy has no effect."""
    incident = Incident(tmp_path, recording)
    client, *owners = (region.name for region in incident.fleet.plan.regions)
    incident.add_policy(client, "kube-system", "dns-egress", NO_FORWARDING)
    for owner in owners:
        incident.fail_forwarding(client, owner)

    (cause,) = incident.causes()

    assert field_of(cause) == (f"{client} NetworkPolicy dns-egress spec.egress" if is_named else None)


@pytest.mark.parametrize(("peers", "is_named"), [([{"podSelector": {}}], True), (None, False)])
def test_a_policy_behind_a_node_port_is_named_if_it_denies_the_queries(tmp_path, peers, is_named):
    incident = Incident(tmp_path, CILIUM)
    owner, client, _ = (region.name for region in incident.fleet.plan.regions)
    incident.add_policy(owner, "kube-system", "harden-dns", {"podSelector": DNS_PODS, "ingress": [{"from": peers}]})
    incident.lose_queries(client, owner)

    (cause,) = (cause for cause in incident.causes() if "NET-DNS-005" in (cause["requirement"], *cause["explains"]))

    assert field_of(cause) == (f"{owner} NetworkPolicy harden-dns spec.ingress" if is_named else None)


def test_a_policy_is_not_named_for_queries_that_it_does_not_decide(calico):
    harden_dns(calico)
    calico.lose_queries(EAST_1, WEST)

    assert sorted(map(field_of, calico.causes()), key=bool) == [None, "us-east-1 NetworkPolicy harden-dns spec.ingress"]


def test_policies_that_were_not_all_read_deny_nothing(calico):
    harden_dns(calico)
    calico.change("policies", gaps=(Gap(EAST_1, "network policy", "timed out", ("objects",)),))

    assert list(map(field_of, calico.causes())) == [None]


@pytest.mark.parametrize(
    ("node", "region", "is_on_path"),
    [("us-east-2-node-2", WEST, False), ("us-east-2-node-2", EAST_1, False), ("us-east-2-node-1", EAST_1, True)],
)
def test_lost_pod_traffic_explains_only_the_queries_on_its_path(calico, node, region, is_on_path):
    calico.cut(node, region)
    calico.lose_queries(EAST_2, EAST_1)  # from us-east-2-node-1

    causes = calico.causes()

    assert [cause["requirement"] for cause in causes].count("NET-POD-008") == (not is_on_path)
    paths = next(cause for cause in causes if cause["requirement"] == "NET-POD-002")
    assert ("NET-POD-008" in paths["explains"]) is is_on_path
    assert ("NET-DNS-005" in paths["explains"]) is (region == EAST_1)


def test_a_routing_rule_and_a_policy_are_two_causes(calico):
    calico.cut("us-east-2-node-2", WEST)
    harden_dns(calico)

    causes = {field_of(cause): cause for cause in calico.causes()}

    assert causes.keys() == {None, "us-east-1 NetworkPolicy harden-dns spec.ingress"}
    assert not [name for name in causes[None]["explains"] if name.startswith("NET-DNS") or name == "NET-POD-008"]


@pytest.mark.parametrize(("tier", "is_offered"), [(Tier.PROBES, True), (Tier.NODE_ACCESS, False)])
def test_an_unexplained_path_names_the_tier_that_would_test_more(calico, tier, is_offered):
    calico.cut("us-east-2-node-2", WEST)
    calico.fleet = replace(calico.fleet, tier=tier)

    assert ("The tier `node-access` would test" in calico.causes()[0]["remedy"]) is is_offered


def test_an_answer_over_udp_rules_out_a_missing_route(calico):
    calico.lose_queries(EAST_2, EAST_1, [ProbeProtocol.TCP])

    cause = calico.causes()[0]

    assert cause["requirement"] == "NET-POD-008"
    assert "route" not in cause["text"] + cause["remedy"]


def test_the_fault_that_cuts_traffic_comes_first(tmp_path):
    pool, session = causes_of(CASES / "defaults/asn-and-pool", tmp_path)

    assert (pool["requirement"], session["requirement"]) == ("NET-ROUTE-013", "NET-ROUTE-006")
    assert session["explains"] == ["MESH-CP-015"]


@pytest.mark.parametrize(
    ("direction", "ports", "first"),
    [
        ("ingress", [8080, 26257], "NET-POL-005"),
        ("egress", [9090], "NET-POL-005"),
        ("egress", [8080], "NET-POL-005"),
        ("egress", [8080, 26257], "NET-POL-004"),
    ],
    ids=["another direction", "another port", "some of the ports", "it could be the missing rule"],
)
def test_an_idle_rule_explains_only_flows_that_it_could_match(calico, direction, ports, first):
    calico.edit_isolation(lambda spec: spec["egress"].pop(2))
    peers = [{"podSelector": {"matchLabels": {"app": "collector"}}}]
    rule = {"from" if direction == "ingress" else "to": peers, "ports": [{"port": port} for port in ports]}
    spec = {"podSelector": {"matchLabels": {"app": "cockroachdb"}}, "policyTypes": [direction.title()]}
    for region in (EAST_1, EAST_2, WEST):
        calico.add_policy(region, region, "metrics", spec | {direction: [rule]})

    assert calico.causes()[0]["requirement"] == first


@pytest.mark.parametrize(("ports", "effects"), [([8080, 26257], ("NET-POL-005",)), ([9090], ())])
def test_an_idle_rule_of_cilium_is_held_against_the_denied_ports(ports, effects):
    def mistype(spec):
        rule = spec["ingress"][0]
        rule["fromEndpoints"] = [{"matchLabels": {"app": "cockroachbd"}}]
        rule["toPorts"] = [{"ports": [{"port": str(port), "protocol": "TCP"} for port in ports]}]

    (finding,) = Mesh(f"cases/{CILIUM}").edit(mistype).verdict("NET-POL-004").violations

    assert finding.effects == effects


@pytest.mark.parametrize(("lost_family", "working"), [("IPv6", "IPv4"), ("IPv4", "IPv6")])
def test_the_other_ip_family_shows_that_the_pods_have_a_network(calico, lost_family, working):
    regions = calico.fleet.plan.regions
    cidrs = {region.name: IPv6Network(f"fd0{number}::/48") for number, region in enumerate(regions)}
    calico.declare(regions=tuple(replace(region, ipv6_pod_cidr=cidrs[region.name]) for region in regions))
    matrix = calico.read("reachability")
    ends = tuple(replace(end, ipv6_address=cidrs[end.region][n + 2]) for n, end in enumerate(matrix.endpoints))
    probes = {working: matrix.probes, lost_family: tuple(map(lost, matrix.probes))}
    calico.change("reachability", probes=probes["IPv4"], ipv6=replace(matrix, endpoints=ends, probes=probes["IPv6"]))

    cause = calico.causes()[0]

    assert cause["text"].startswith(f"only {lost_family} fails")


@pytest.mark.parametrize("encryption", [Encryption.IPSEC, Encryption.WIREGUARD])
def test_different_ipsec_keys_look_like_a_firewall(tmp_path, encryption):
    incident = Incident(tmp_path, "setup/azure-cilium/setup-tunnel-firewall")
    incident.declare(cni_settings=replace(incident.fleet.plan.cni_settings, encryption=encryption))

    (cause,) = (cause for cause in incident.causes() if cause["requirement"] == "NET-POD-002")

    assert ("IPsec key" in cause["text"] and "IPsec key" in cause["remedy"]) is (encryption is Encryption.IPSEC)


def test_a_forward_to_a_cluster_ip_that_is_not_routed_says_so(tmp_path):
    incident = Incident(tmp_path, CILIUM)
    _, owner, client = incident.fleet.plan.regions
    dns = incident.read("dns")
    rule = remote_forward(incident.fleet.plan, dns, client.name, owner.name)
    upstreams = " ".join(upstream.text for upstream in rule.forward.upstreams)
    (files,) = (config.files for config in dns.configurations if config.region == client.name)
    files = tuple((name, text.replace(upstreams, str(owner.dns_address))) for name, text in files)
    incident.update("dns", "configurations", lambda config: config.region == client.name, files=files)
    incident.fail_forwarding(client.name, owner.name)

    assert f"it is a ClusterIP of {owner.name}" in incident.causes()[0]["observed"]


def test_an_unready_pod_in_a_service_mesh_names_its_proxy(tmp_path):
    incident = Incident(tmp_path, "incidents/aws-calico/down-cockroachdb-not-ready")
    incident.update("workloads", "pods", lambda _: True, proxy="linkerd-proxy")

    assert "linkerd-proxy" in incident.causes()[0]["remedy"]
