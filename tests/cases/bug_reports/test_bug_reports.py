"""Inputs from public bug reports: each is parsed, put among the facts of a healthy mesh, and judged.

There is a function for each `kind` of case. It returns a function from a key of `right` to (value, reason).
"""

import json
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from analysis import facts
from analysis.core.fleet import Fleet
from analysis.parsers import cilium, kvstoremesh
from kube.errors import ProbeError
from probes.database.cockroachdb import statements
from probes.database.cockroachdb.release import parse_release
from probes.observers.cilium import addressing, federation, forwarding, kvstore, settings
from probes.observers.cilium.api import AgentPod, Answer
from provision.cloud.aws_facts import networks_of
from storage.facts import facts_file, read_facts
from tests.cases.harness import ROOT, as_param, judge, plan_of, read_case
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
        return recorded(getattr(facts, family.capitalize()), facts_file(self.folder / "facts", family))

    def judge(self, requirement):
        return judge(requirement, self.plan, self, without=["bgp" if "cilium" in self.folder.name else "tunnel-map"])


def answer(output):
    return Answer(0, output, "") if isinstance(output, str) else Answer(output["exit"], "", output.get("stderr", ""))


def of_other_nodes(items):
    return tuple(item for item in items if item.node != AGENT.node)


def agent(case):
    mesh, output, where = Recording("azure-cilium"), case["answers"], (AGENT.region, AGENT.node)
    seen = mesh.federation
    if "status" in output:
        new = [federation.remote_cluster(*where, one) for one in cilium.parse_status(output["status"]).remotes]
        seen = replace(seen, remotes=(*of_other_nodes(seen.remotes), *new))
    if "health" in output:  # only the nodes that the case lists are replaced
        listed = cilium.parse_health(output["health"])
        new = {(AGENT.node, one.name): federation.node_health(*where, one) for one in listed}
        seen = replace(seen, health=tuple(new.get((one.node, one.name), one) for one in seen.health))
    if "identities" in output:
        listed = cilium.parse_identities(output["identities"])
        new = federation.known_identities(mesh.plan, *where, listed, CLUSTER_ID_SHIFT)
        seen = replace(seen, identities=(*of_other_nodes(seen.identities), *new))
    if "store" in output:  # further keys in the etcd of westus
        parts = {"state": answer("{}"), "cache": answer("{}"), "config": answer(output["store"])}
        new = kvstore.counted_content(mesh.plan, "westus", parts, CLUSTER_ID_SHIFT)
        seen = replace(seen, contents=(*seen.contents, *new))
    if "chain" in output:  # what the etcd of westus presents, leaf first
        chain = ["".join(body.split()) for body in output["chain"].split("-----")[2::4]]
        setting = settings.StoreSetting(seen.settings[0], "", output["trusted"])
        shown = kvstore.shown_certificate("westus", setting, {"certificate": chain[0], "chain": chain})
        seen = replace(seen, certificates=(shown, *(one for one in seen.certificates if one.region != "westus")))
    mesh.federation = seen
    return mesh.judge


def maps(case):
    mesh = Recording("azure-cilium")
    mesh.plan = replace(mesh.plan, encapsulation=type(mesh.plan.encapsulation)(case["encapsulation"]))
    seen = mesh.forwarding
    kernel = [route for route in seen.routes if route.node == AGENT.node and route.protocol != "cilium"]
    try:
        tunnels = forwarding.read_tunnels(mesh.plan, {name: answer(one) for name, one in case["answers"].items()})
        routes, gaps = forwarding.forwarded(mesh.plan, AGENT, kernel, tunnels), ()
    except ProbeError as error:
        routes, gaps = (), (facts.Gap(AGENT.region, f"node {AGENT.node}: tunnel map", str(error)),)
    mesh.forwarding = replace(seen, routes=(*of_other_nodes(seen.routes), *routes), gaps=gaps)
    return mesh.judge


def config(case):
    mesh = Recording("azure-cilium")
    api = {"get": lambda path: {"data": case["cilium-config"]}, "items": lambda path: []}
    seen = [addressing._observe(SimpleNamespace(region=region.name, **api)) for region in mesh.plan.regions]
    pools, gaps = (tuple(item for one in seen for item in getattr(one, part)) for part in ("pools", "gaps"))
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
    new = networks_of([region], {region.name: json.loads(case["answers"])})
    for part in ("networks", "route_tables"):
        kept = (one for one in getattr(mesh.networks, part) if one.region != region.name)
        mesh.networks = replace(mesh.networks, **{part: (*getattr(new, part), *kept)})
    return mesh.judge


def database(case):
    plan = plan_of((ROOT / "environments/aws-calico.yaml").read_text())
    plan = replace(plan, database=replace(plan.database, must_survive=tuple(case.get("must_survive", ()))))
    seen, workloads, rows = database_world.cockroachdb(plan), database_world.workloads(plan), case.get("rows", {})

    def query(statement):
        return next((found for words, found in rows.items() if words in statement), [])

    if "SHOW CLUSTER RANGES" in rows:
        placement = statements.placement(query, parse_release("CockroachDB CCL v26.2.0"))
        seen = replace(seen, placement=placement, goals=statements.goals(query), zones=statements.zones(query))
    if "gossip_nodes" in rows:  # only the nodes that the case lists are replaced
        nodes = {node.name: node for node in (*seen.nodes, *statements.nodes(query, datetime.now(UTC)))}
        seen = replace(seen, nodes=tuple(nodes.values()))
    if "command" in case:
        workloads = database_world.change(workloads, "stateful_sets", partial(replace, command=tuple(case["command"])))
    return partial(judge, plan=plan, facts=SimpleNamespace(database=seen, workloads=workloads))


def environment(case):
    plan_of(case["file"])
    return {"file": ("accepted", "")}.get


def troubleshoot(case):
    return {"clusters": (",".join(one.remote for one in kvstoremesh.parse_report(case["answer"])), "")}.get


def mesh_settings(case):
    (found,) = settings.read_settings(AGENT, "".join(f"\x1d{name}\n{text}" for name, text in case["files"].items()))
    return {"addresses": (",".join(map(str, found.fact.addresses)), "")}.get


KINDS = {
    kind.__name__: kind
    for kind in (agent, maps, config, corefile, aws, database, environment, troubleshoot, mesh_settings)
}
CASES = [as_param(path.stem, read_case(path)) for path in sorted(Path(__file__).parent.rglob("*.yaml"))]


@pytest.mark.parametrize("case", CASES)
def test_bug_report(case):
    result = KINDS[case["kind"]](case)
    for subject, accepted in case["right"].items():
        value, reason = result(subject)
        assert value in accepted, f"{subject}: {reason}"
