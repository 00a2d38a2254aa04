"""Inputs from public bug reports: each is parsed, merged into the facts of a healthy mesh, and judged.

There is a function for each `kind` of case. It returns a function from a key of `right` to (value, reason).
"""

import json
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshproof.analysis.parsers import cilium, kvstoremesh
from meshproof.kube.errors import ProbeError
from meshproof.model import facts
from meshproof.model.fleet import Fleet
from meshproof.probes.database.cockroachdb import ranges, statements
from meshproof.probes.observers.cilium import addressing, federation, forwarding, health, kvstore, settings
from meshproof.probes.observers.cilium.api import CliOutput
from meshproof.probes.observers.observer import families
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.provision.cloud.aws_facts import parse_networks
from meshproof.storage.facts import facts_file, read_facts
from tests.cases.harness import ROOT, judge, plan_of, read_case
from tests.topologies import vary
from tests.unit.analysis.formation import database_world

AGENT = AgentPod("eastus", "crdb-eastus-node1", {"spec": {}})
"""The agent whose output a case replaces."""
CLUSTER_ID_SHIFT = 16


@cache
def recorded(kind, path):
    return read_facts(path, kind)


class Recording:
    """A healthy recording. Its families of facts are attributes, read on demand; a case assigns to them."""

    def __init__(self, profile):
        self.folder = ROOT / "tests/recordings" / profile
        self.plan = recorded(Fleet, self.folder / "fleet.json").plan

    def __getattr__(self, family):
        kind, path = families()[family].kind, facts_file(self.folder / "facts", family)
        return kind() if family == "references" and not path.exists() else recorded(kind, path)  # it is optional

    def judge(self, requirement):
        absent = ["bgp" if "cilium" in self.folder.name else "cilium"]
        absent += [] if self.plan.vpc_routes_pods else ["native-routing"]
        return judge(requirement, self.plan, self, without=absent)


def command_result(output):
    return (
        CliOutput(0, output, "") if isinstance(output, str) else CliOutput(output["exit"], "", output.get("stderr", ""))
    )


def of_other_nodes(items):
    return tuple(item for item in items if item.node != AGENT.node)


def merged(items, new, cluster_field):
    """Replace the agent's entries for the clusters that a case lists."""
    return tuple({(item.region, item.node, getattr(item, cluster_field)): item for item in (*items, *new)}.values())


def agent(case):
    mesh, output, location = Recording("azure-cilium"), case["answers"], (AGENT.region, AGENT.node)
    observed = mesh.federation
    if "status" in output:
        new = [federation.remote_cluster(*location, entry) for entry in cilium.parse_status(output["status"]).remotes]
        observed = replace(observed, remotes=merged(observed.remotes, new, "remote"))
    if "health" in output:  # only the nodes that the case lists are replaced
        sample = health.read_sample({"clock": command_result("0"), "health": command_result(output["health"])})
        new = {(AGENT.node, entry.name): entry for entry in sample.results(AGENT)}
        observed = replace(
            observed, health=tuple(new.get((entry.node, entry.name), entry) for entry in observed.health)
        )
    if "identities" in output:
        parsed = cilium.parse_identities(output["identities"])
        new = federation.count_identities(mesh.plan, *location, parsed, CLUSTER_ID_SHIFT)
        observed = replace(
            observed, identities=merged(observed.identities, [entry for entry in new if entry.identities], "cluster")
        )
    if "store" in output:  # further keys in the etcd of westus
        parts = {
            "state": command_result("{}"),
            "cache": command_result("{}"),
            "config": command_result(output["store"]),
        }
        new = kvstore.count_contents(mesh.plan, "westus", parts, CLUSTER_ID_SHIFT)
        observed = replace(observed, contents=(*observed.contents, *new))
    if "chain" in output:  # what the etcd of westus presents, leaf first
        chain = ["".join(body.split()) for body in output["chain"].split("-----")[2::4]]
        own = next(entry for entry in observed.settings if entry.region == AGENT.region and "westus" in entry.host)
        setting = settings.KvstoreConfig(own, "", output["trusted"])
        presented = kvstore.verify_kvstore_certificate("westus", setting, {"certificate": chain[0], "chain": chain})
        certificates = {(entry.region, entry.seen_from): entry for entry in (*observed.certificates, presented)}
        observed = replace(observed, certificates=tuple(certificates.values()))
    mesh.federation = observed
    return mesh.judge


def maps(case):
    mesh = Recording("azure-cilium")
    mesh.plan = vary(mesh.plan, encapsulation=type(mesh.plan.encapsulation)(case["encapsulation"]))
    observed = mesh.forwarding
    kernel = [route for route in observed.routes if route.node == AGENT.node and route.protocol != "cilium"]
    try:
        tunnels = forwarding.read_tunnels(
            mesh.plan, {name: command_result(entry) for name, entry in case["answers"].items()}
        )
        routes, gaps = forwarding.effective_routes(mesh.plan, AGENT, kernel, tunnels), ()
    except ProbeError as error:
        routes, gaps = (), (facts.Gap.of_node(AGENT.region, AGENT.node, "tunnel map", error),)
    mesh.forwarding = replace(observed, routes=(*of_other_nodes(observed.routes), *routes), gaps=gaps)
    if mesh.plan.vpc_routes_pods:  # the recorded VNets are those of a tunnelled mesh, without routes for pod CIDRs
        return lambda requirement: judge(requirement, mesh.plan, mesh, without=["bgp", "cloud-network"])
    return mesh.judge


def config(case):
    mesh = Recording("azure-cilium")
    api = {"get": lambda path: {"data": case["cilium-config"]}, "items": lambda path, **query: []}
    observed = [addressing.read_addressing(SimpleNamespace(region=region.name, **api)) for region in mesh.plan.regions]
    pools, gaps = (tuple(item for entry in observed for item in getattr(entry, part)) for part in ("pools", "gaps"))
    mesh.addressing = replace(mesh.addressing, pools=pools, gaps=gaps)
    return mesh.judge


def corefile(case):
    mesh = Recording("azure-cilium")
    first, *rest = mesh.dns.configurations
    first = replace(first, files=(("coredns/Corefile", case["Corefile"]),))
    mesh.dns = replace(mesh.dns, configurations=(first, *rest))
    return mesh.judge


def aws(case):
    """EC2 responses for the first region. Security groups and instances stay as recorded."""
    mesh = Recording("aws-calico")
    region = mesh.plan.regions[0]
    new = parse_networks([region], {region.name: json.loads(case["answers"])})
    for part in ("networks", "route_tables"):
        others = (entry for entry in getattr(mesh.networks, part) if entry.region != region.name)
        mesh.networks = replace(mesh.networks, **{part: (*getattr(new, part), *others)})
    return mesh.judge


def database(case):
    plan = plan_of((ROOT / "examples/environments/aws-calico.yaml").read_text())
    plan = replace(
        plan,
        regions=tuple(replace(region, **case.get("regions", {}).get(region.name, {})) for region in plan.regions),
        database=replace(
            plan.database,
            ports=tuple(case.get("ports", plan.database.ports)),
        ),
    )
    observed, workloads, rows = database_world.cockroachdb(plan), database_world.workloads(plan), case.get("rows", {})

    def query(statement):
        return next((result for fragment, result in rows.items() if fragment in statement), [])

    if "SHOW CLUSTER RANGES" in rows:
        placement = ranges.to_placements(ranges.RangeReader(query).read_all()[0])
        observed = replace(
            observed, placement=placement, goals=statements.read_goals(query), zones=statements.read_zones(query)
        )
    if "gossip_nodes" in rows:  # only the nodes that the case lists are replaced
        nodes = {node.name: node for node in (*observed.nodes, *statements.read_nodes(query, datetime.now(UTC)))}
        observed = replace(observed, nodes=tuple(nodes.values()))
    if "command" in case:
        workloads = database_world.change(workloads, "stateful_sets", partial(replace, command=tuple(case["command"])))
    return partial(judge, plan=plan, facts=SimpleNamespace(database=observed, workloads=workloads))


def environment(case):
    plan_of(case["file"])
    return {"file": ("accepted", "")}.get


def troubleshoot(case):
    return {"clusters": (",".join(entry.remote for entry in kvstoremesh.parse_troubleshoot(case["answer"])), "")}.get


def mesh_settings(case):
    (result,) = settings.read_settings(AGENT, "".join(f"\x1d{name}\n{text}" for name, text in case["files"].items()))
    return {"addresses": (",".join(map(str, result.fact.addresses)), "")}.get


KINDS = {
    kind.__name__: kind
    for kind in (agent, maps, config, corefile, aws, database, environment, troubleshoot, mesh_settings)
}
CASES = [pytest.param(read_case(path), id=path.stem) for path in sorted(Path(__file__).parent.rglob("*.yaml"))]


@pytest.mark.parametrize("case", CASES)
def test_bug_report(case):
    result = KINDS[case["kind"]](case)
    for subject, accepted in case["right"].items():
        value, reason = result(subject)
        assert value in accepted, f"{subject}: {reason}"
