"""Missing Cilium facts make verdicts inconclusive, never met or violated."""

from dataclasses import fields, replace

import pytest

from meshproof.model.facts import AccessKind, CredentialKind, Gap, ProbeOutcome
from meshproof.model.verdict import Outcome
from tests.unit.analysis.cilium_world import cluster, perfect_cilium
from tests.unit.analysis.judges import ids_with_outcome, verdicts
from tests.unit.analysis.test_gaps import without_facts
from tests.unit.analysis.world import remove_item, where

PERFECT = perfect_cilium()
NODE = "crdb-eastus-node2"
AGENT_GAP = Gap.of_node("eastus", NODE, "agent", "exec: container not running")


def inconclusive(world):
    results = verdicts(world)
    assert ids_with_outcome(Outcome.VIOLATED, results) == set()
    return ids_with_outcome(Outcome.INCONCLUSIVE, results)


def test_no_facts():
    results = verdicts(without_facts(PERFECT))
    assert {requirement for requirement, verdict in results.items() if verdict.outcome is not Outcome.INCONCLUSIVE} == {
        "MESH-CP-018"
    }
    assert results["MESH-CP-018"].outcome is Outcome.NOT_TESTED, "most meshes have no global Services"


def test_unresponsive_agent():
    world = PERFECT.add("federation", "gaps", AGENT_GAP)
    for family in ("remotes", "nodes", "identities", "health", "connects"):
        world = world.edit("federation", family, remove_item, where(node=NODE))
    assert inconclusive(world) >= {
        "NET-ROUTE-006",
        "NET-ROUTE-015",
        "NET-ROUTE-019",
        "NET-ROUTE-020",
        "MESH-CP-012",
        "MESH-CP-015",
    }
    assert "exec: container not running" in verdicts(world)["NET-ROUTE-019"].observed


def test_missing_agent_status():
    world = PERFECT.edit("components", "components", remove_item, where(node=NODE)).edit(
        "components", "datapaths", remove_item, where(node=NODE)
    )
    assert inconclusive(world) == {"NET-ROUTE-005", "MESH-CP-014", "MESH-CP-017"}


@pytest.mark.parametrize(
    ("credential", "access", "expected"),
    [
        (CredentialKind.REMOTE, AccessKind.READ, {"MESH-CP-004", "MESH-CP-005"}),
        (CredentialKind.REMOTE, AccessKind.WRITE, {"MESH-CP-004"}),
        (CredentialKind.NONE, AccessKind.CONNECT, {"MESH-CP-005"}),
        (CredentialKind.UNTRUSTED, AccessKind.CONNECT, {"MESH-CP-005"}),
        (CredentialKind.PLAINTEXT, AccessKind.CONNECT, {"MESH-CP-005"}),
    ],
)
def test_failed_access_attempt(credential, access, expected):
    world = PERFECT.edit(
        "federation",
        "trials",
        lambda t: replace(t, allowed=None, detail="connection timed out"),
        where(region="westus", credential=credential, access=access),
    )
    assert inconclusive(world) == expected


def test_rejection_needs_positive_control():
    world = PERFECT.edit(
        "federation",
        "trials",
        lambda t: replace(t, allowed=False),
        where(region="westus", credential=CredentialKind.REMOTE, access=AccessKind.READ),
    )
    results = verdicts(world)
    assert results["MESH-CP-004"].outcome is Outcome.VIOLATED
    assert results["MESH-CP-005"].outcome is Outcome.INCONCLUSIVE
    assert "the control failed" in results["MESH-CP-005"].observed


@pytest.mark.parametrize(
    ("family", "collection", "requirement"),
    [
        ("federation", "settings", "MESH-CP-008"),
        ("federation", "settings", "NET-ROUTE-007"),
        ("federation", "certificates", "MESH-CP-006"),
        ("federation", "contents", "MESH-CP-003"),
        ("federation", "connects", "MESH-CP-012"),
        ("components", "components", "MESH-CP-001"),
        ("components", "datapaths", "NET-ROUTE-014"),
    ],
)
def test_missing_facts_are_not_met(family, collection, requirement):
    facts = getattr(PERFECT, family)
    world = replace(PERFECT, **{family: replace(facts, **{collection: ()})})
    assert verdicts(world)[requirement].outcome is not Outcome.MET
    world = world.add(family, "gaps", Gap("eastus", collection, "forbidden"))
    assert "forbidden" in "\n".join(finding.observed for finding in verdicts(world)[requirement].findings)


def test_response_from_unknown_cluster():
    world = PERFECT.edit(
        "paths", "services", lambda p: replace(p, answered_by=""), lambda p: p.source.region == "eastus"
    )
    assert inconclusive(world) == {"NET-POD-008"}


def test_inconclusive_tcp_probe():
    world = PERFECT.edit(
        "federation",
        "connects",
        lambda k: replace(k, outcome=ProbeOutcome.INCONCLUSIVE, detail="agent died"),
        where(node=NODE, remote=cluster("westus")),
    )
    assert inconclusive(world) == {"MESH-CP-012"}


def test_server_without_conditions():
    world = PERFECT.edit("inventory", "nodes", lambda n: replace(n, conditions=()), where(region="eastus"))
    assert inconclusive(world) == {"MESH-CP-019"}


def test_snat_without_source_address():
    world = PERFECT.edit(
        "reachability",
        "probes",
        lambda p: replace(p, seen_source=None),
        lambda p: PERFECT.reachability.endpoints[p.source].node == NODE,
    )
    assert "NET-ROUTE-014" in inconclusive(world)


def test_no_judge_crashes_on_missing_fact():
    for family in ("components", "federation"):
        facts = getattr(PERFECT, family)
        for part in fields(facts):
            for item in (getattr(facts, part.name) or ())[:2]:
                verdicts(PERFECT.edit(family, part.name, remove_item, lambda candidate, item=item: candidate is item))


def test_cluster_without_remotes_is_violated():
    world = PERFECT
    for family in ("remotes", "settings", "nodes"):
        world = world.edit("federation", family, remove_item, where(region="eastus"))
    results = verdicts(world)
    assert results["MESH-CP-002"].outcome is Outcome.VIOLATED
    assert results["MESH-CP-008"].outcome is Outcome.VIOLATED
    unread = world.add("federation", "gaps", AGENT_GAP)
    assert verdicts(unread)["MESH-CP-002"].outcome is Outcome.INCONCLUSIVE


def test_unparsed_agent_connections():
    world = PERFECT.edit("federation", "remotes", remove_item, where(node=NODE))
    assert verdicts(world)["NET-ROUTE-006"].outcome is Outcome.VIOLATED
    world = world.add("federation", "gaps", Gap.of_node("eastus", NODE, "connections", "not understood", ("remotes",)))
    assert inconclusive(world) >= {"NET-ROUTE-006"}


@pytest.mark.parametrize("criteria", [{}, {"remote": cluster("westus")}], ids=["all-remotes", "one-remote"])
def test_unreported_connection_is_not_unconfigured(criteria):
    """The configuration exists, but neither agents nor Typha's log report the connection."""
    world = PERFECT.edit("federation", "remotes", remove_item, where(region="eastus", **criteria))
    assert verdicts(world)["MESH-CP-002"].outcome is Outcome.VIOLATED
    world = world.add("federation", "gaps", Gap("eastus", "connections", "no answer", ("remotes",)))
    assert verdicts(world)["MESH-CP-002"].outcome is Outcome.INCONCLUSIVE


def test_gap_affects_only_its_parts():
    gap = Gap("eastus", "TLS probes of remote kvstores", "timed out", ("trials", "certificates"))
    assert inconclusive(PERFECT.add("federation", "gaps", gap)) == {
        "MESH-CP-004",
        "MESH-CP-005",
        "MESH-CP-006",
    }


def test_tunnel_map_without_kernel_routes():
    world = PERFECT.edit(
        "forwarding", "routes", remove_item, lambda route: route.node == NODE and not route.tunnel_endpoints
    )
    assert verdicts(world)["NET-ROUTE-011"].outcome is Outcome.INCONCLUSIVE


def test_unknown_credentials_are_not_missing():
    world = PERFECT.edit(
        "federation", "settings", lambda setting: replace(setting, credentials=None), where(region="eastus")
    )
    assert verdicts(world)["MESH-CP-008"].outcome is Outcome.INCONCLUSIVE


def test_unobserved_kvstoremesh_replica():
    world = PERFECT.edit("federation", "remotes", lambda link: replace(link, cached=True), where(region="eastus"))
    for link in filter(where(node=NODE), PERFECT.federation.remotes):
        world = world.add("federation", "remotes", replace(link, node=None))
    assert verdicts(world)["NET-ROUTE-006"].outcome is Outcome.MET
    gap = Gap("eastus", "KVStoreMesh", "timed out", ("remotes",))
    assert verdicts(world.add("federation", "gaps", gap))["NET-ROUTE-006"].outcome is Outcome.INCONCLUSIVE
