"""What the default tier judges from a second source of facts: configuration, API objects and unprivileged pods."""

from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ApiError
from meshproof.kube.view import ENDPOINT_SLICES, SERVICE_NAME_LABEL
from meshproof.model import facts
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import PortRole, ProbeEndpoint, ProbeOutcome, Underlay, UnderlayPortProbe
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.tier import Tier
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.calico import components as calico
from meshproof.probes.observers.cilium import components as cilium
from meshproof.probes.observers.cilium.services import observe_offered_services
from meshproof.probes.observers.dns.resolution import read_dns_spec
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.storage.facts import facts_file, read_facts
from meshproof.storage.serialization import from_json
from meshproof.suites.control_plane import test_health as health
from meshproof.suites.control_plane import test_remote_clusters as remote_clusters
from meshproof.suites.dns import test_resolution as resolution
from meshproof.suites.mtu import test_encapsulation as encapsulation
from meshproof.suites.mtu import test_path_mtu as path_mtu
from meshproof.suites.underlay import test_nodes as nodes
from tests.paths import ROOT
from tests.topologies import aws_calico, azure_cilium, vary
from tests.unit.analysis.cilium_world import perfect_cilium
from tests.unit.analysis.dns.dns_world import perfect_dns

TUNNELS = ("aws-calico", "azure-cilium", "real-calico", "real-calico-3.33", "real-calico-3.33-nftables", "real-cilium")


def default_fleet(plan):
    return Fleet(plan, "attach", (), frozenset({Capability.NODE_PROBES}), tier=Tier.PROBES)


@cache
def recording(name):
    """Return the inputs of the check of the hop count."""
    folder = ROOT / "tests/recordings" / name
    plan = from_json(Fleet, (folder / "fleet.json").read_text()).plan
    kinds = {
        "inventory": facts.Inventory,
        "addressing": facts.Addressing,
        "reachability": facts.ReachabilityMatrix,
        "mtu": facts.Mtu,
    }
    families = {family: read_facts(facts_file(folder / "facts", family), kind) for family, kind in kinds.items()}
    return {"plan": plan, "fleet": default_fleet(plan), **families}


def check_tunnel(name="real-calico-3.33", **changes):
    return encapsulation.test_tunnel_hides_the_routers(**recording(name) | changes)


def with_ttl(change):
    """Return the matrix with `change(replying endpoint, pinging endpoint, TTL)` as the TTL of each echo reply."""
    matrix = recording("real-calico-3.33")["reachability"]
    ends = matrix.endpoints
    probes = (
        replace(probe, ttl=probe.ttl and change(ends[probe.target], ends[probe.source], probe.ttl))
        for probe in matrix.probes
    )
    return replace(matrix, probes=tuple(probes))


@pytest.mark.parametrize("name", TUNNELS)
def test_recorded_tunnels_hide_the_routers(name):
    verdict = check_tunnel(name)
    assert verdict.outcome is Outcome.MET
    assert "from configuration, path MTU and hop count; not captured" in verdict.observed


def test_real_calico_without_a_tunnel_shows_the_routers():
    name = "real-calico-3.33-unencapsulated"
    verdict = check_tunnel(name, plan=vary(recording(name)["plan"], encapsulation=Encapsulation.IPIP))
    assert {finding.observed for finding in verdict.findings} == {"4 hops, by the TTL of echo replies"}


def test_a_bypass_is_reported_from_the_node_that_replies():
    sender = recording("real-calico-3.33")["inventory"].nodes[0]

    def bypass(replying, pinging, ttl):
        return ttl - 1 if replying.node == sender.name and pinging.region != sender.region else ttl

    (finding,) = check_tunnel(reachability=with_ttl(bypass)).findings
    assert finding.subject.startswith(f"{sender.name} -> ")


def test_hops_that_paths_within_a_cluster_have_too_are_no_routers():
    assert check_tunnel(reachability=with_ttl(lambda _a, _b, ttl: ttl - 1)).outcome is Outcome.MET


def test_each_source_of_the_tunnel_is_needed():
    inputs = recording("real-calico-3.33")
    plan = inputs["plan"]
    for changes, reason in (
        ({"reachability": with_ttl(lambda *_: None)}, "hop count is unknown"),
        ({"mtu": facts.Mtu()}, "path MTU between pods is unknown"),
        ({"plan": replace(plan, underlay=replace(plan.underlay, path_mtu=1400))}, "no room for the tunnel's header"),
        ({"addressing": facts.Addressing((), ())}, "is configured for the planned tunnel"),
    ):
        verdict = check_tunnel(**changes)
        assert (verdict.outcome, verdict.opt_in) == (Outcome.NOT_TESTED, True)
        assert reason in verdict.observed
    unread = replace(inputs["mtu"], gaps=(facts.Gap("east", "path MTU", "timeout"),))
    assert check_tunnel(mtu=unread).outcome is Outcome.INCONCLUSIVE


def test_a_capture_replaces_the_hop_count():
    fleet = replace(recording("real-cilium")["fleet"], capabilities=frozenset(Capability), tier=Tier.NODE_ACCESS)
    assert check_tunnel("real-cilium", fleet=fleet).outcome is Outcome.NOT_APPLICABLE


def test_calico_is_configured_by_its_enabled_pools():
    pools = recording("real-calico-3.33")["addressing"].pools
    remote = replace(pools[0], disabled=True, encapsulation="vxlan")
    local = replace(pools[0], disabled=False, encapsulation="ipip")
    assert calico.configured_datapath("east", "a", [remote, local]).encapsulation == "ipip"


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({}, ("tunnel", "vxlan", 8472)),
        ({"tunnel-protocol": "geneve", "tunnel-port": "0"}, ("tunnel", "geneve", 6081)),
        ({"tunnel-port": "4789"}, ("tunnel", "vxlan", 4789)),
        ({"routing-mode": "native"}, ("native", "none", None)),
    ],
)
def test_cilium_is_configured_by_its_config_map(config, expected):
    datapath = cilium.configured_datapath(AgentPod("east", "a", {}), config)
    assert (datapath.routing, datapath.encapsulation, datapath.port) == expected


@pytest.mark.parametrize("ready", [True, False])
def test_a_cilium_agent_is_as_healthy_as_its_pod(ready):
    status = {"conditions": [{"type": "Ready", "status": str(ready)}]}
    pod = {"metadata": {}, "spec": {"containers": [{"image": "registry.example/cilium:v1.19.4"}]}, "status": status}
    agent = cilium.read_agent_pod(AgentPod("east", "a", pod))
    assert (agent.healthy, agent.version) == (ready, "1.19.4")


def test_a_verdict_from_the_configuration_says_so():
    world = perfect_cilium()
    inputs = {"plan": world.plan, "inventory": world.inventory}
    inputs["components"] = replace(world.components, configured_only=True)
    for verdict in (
        health.test_datapaths_match(**inputs),
        health.test_no_other_cni_plugin(**inputs),
        path_mtu.test_encapsulation_is_consistent(**inputs, addressing=world.addressing),
    ):
        assert verdict.outcome is Outcome.MET
        assert verdict.remarks[-1].startswith("only the configuration was examined")


def test_without_agents_every_cluster_must_serve_the_global_service():
    world = perfect_cilium()
    first, *others = (replace(trial, known=()) for trial in world.federation.balance)

    def check(trial):
        federation = facts.Federation(balance=(trial, *others), without_agents=True)
        return remote_clusters.test_connections_reach_all_clusters(world.plan, federation)

    local_only = replace(first, served_by=((first.region, 60),))
    assert check(first).outcome is Outcome.MET
    assert check(local_only).outcome is Outcome.VIOLATED
    assert check(replace(local_only, direct=(first.region,))).outcome is Outcome.MET, "the pods are unreachable too"


def offered_services(clusters_by_region):
    plan = azure_cilium("unit").plan

    def observe_regions(read, gaps, *_what):
        results = {}
        for region, objects in zip(plan.regions, clusters_by_region, strict=True):
            try:
                results[region.name] = read(Mock(items=Mock(side_effect=objects)))
            except ApiError as error:
                gaps.append(facts.Gap.of(region.name, "global services", error))
        return results

    services, gaps = observe_offered_services(Mock(fleet=default_fleet(plan), observe_regions=observe_regions))
    federation = facts.Federation(services=tuple(services), gaps=tuple(gaps), without_agents=True)
    return remote_clusters.test_global_services_span_clusters(plan, federation).outcome


def cluster_with_service(*, is_global=True, shared=True, ready=True, readable=True):
    annotations = {"service.cilium.io/global": str(is_global), "service.cilium.io/shared": str(shared)}
    metadata = {"namespace": "kube-system", "name": "shop", "annotations": annotations}
    endpoints = [{"conditions": {"ready": ready}}]
    own = {"metadata": {"namespace": "kube-system", "labels": {SERVICE_NAME_LABEL: "shop"}}, "endpoints": endpoints}

    def items(path, **_query):
        if path == ENDPOINT_SLICES and not readable:
            raise ApiError("east", f"GET {path}", 500, "unavailable")
        return [own] if path == ENDPOINT_SLICES else [{"metadata": metadata}]

    return items


@pytest.mark.parametrize(
    ("second", "third", "outcome"),
    [
        ({}, {}, Outcome.MET),
        ({}, {"ready": False}, Outcome.MET),
        ({}, {"is_global": False}, Outcome.VIOLATED),
        ({"ready": False}, {"shared": False}, Outcome.VIOLATED),
        ({"ready": False}, {"readable": False}, Outcome.INCONCLUSIVE),
    ],
)
def test_global_services_from_endpoint_slices(second, third, outcome):
    assert offered_services([cluster_with_service(**options) for options in ({}, second, third)]) is outcome


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        (("open", "refused"), Outcome.MET),
        (("open", "dropped"), Outcome.VIOLATED),
        (("dropped", "dropped"), Outcome.NOT_TESTED),
        (("inconclusive", "dropped"), Outcome.NOT_TESTED),
    ],
)
def test_a_pod_that_reaches_no_mesh_control_plane_shows_nothing_about_its_node(outcomes, expected):
    assert mesh_control_plane_verdict(outcomes).outcome is expected


@pytest.mark.parametrize(("pods_reach", "next_check"), [(True, None), (False, "Check the route tables")])
def test_a_port_is_not_blamed_if_the_whole_path_is_down(monkeypatch, pods_reach, next_check):
    path = ("us-east-1", "a"), ("us-west-1", "a")
    monkeypatch.setattr(nodes, "find_dead_paths", lambda _matrix: set() if pods_reach else {path})
    (finding,) = mesh_control_plane_verdict(("open", "dropped")).violations
    assert (finding.advice and finding.advice.text.partition(" and ")[0]) == next_check


def mesh_control_plane_verdict(outcomes):
    plan = aws_calico("unit").plan
    source, *targets = (ProbeEndpoint(region.name, "a", "a", IPv4Address("10.0.0.1"), True) for region in plan.regions)
    probes = tuple(
        UnderlayPortProbe(source, target, PortRole.MESH_CONTROL_PLANE, 6443, ProbeOutcome(outcome))
        for target, outcome in zip(targets, outcomes, strict=True)
    )
    inputs = SimpleNamespace(inventory=facts.Inventory((), (), ()), underlay=Underlay(pod_port_probes=probes))
    inputs.reachability = facts.ReachabilityMatrix((), (), ())
    return nodes.test_pods_reach_the_mesh_control_plane(plan, default_fleet(plan), **vars(inputs))


@pytest.mark.parametrize(
    ("changes", "outcome"),
    [
        ({}, Outcome.MET),
        ({"subdomain": "cockroachdb-public"}, Outcome.VIOLATED),
        ({"hostname": "db"}, Outcome.VIOLATED),
        ({"dnsPolicy": "Default"}, Outcome.VIOLATED),
        ({"hostNetwork": True}, Outcome.VIOLATED),
        ({"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"}, Outcome.MET),
        ({"dnsPolicy": "None", "dnsConfig": {"searches": ["svc.cluster.local"]}}, Outcome.MET),
    ],
)
def test_name_and_search_list_from_the_pod_spec(changes, outcome):
    lab = aws_calico("unit")
    dns, spec = perfect_dns(lab), {"subdomain": "cockroachdb"} | changes
    members = (
        replace(member, spec=read_dns_spec({"metadata": {"name": member.pod}, "spec": spec})) for member in dns.members
    )
    verdict = resolution.test_short_names_resolve_inside_database_pods(lab.plan, replace(dns, members=tuple(members)))
    assert verdict.outcome is outcome
