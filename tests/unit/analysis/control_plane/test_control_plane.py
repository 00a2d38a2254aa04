"""MESH-CP: cases that must not be reported as met."""

from dataclasses import replace

from meshproof.model.facts import AccessKind, GlobalService
from meshproof.model.plan import DatabasePlan, mesh_name
from meshproof.model.verdict import Outcome
from meshproof.suites.control_plane.test_datastore import (
    test_remote_access_is_read_only,
)
from meshproof.suites.control_plane.test_health import test_datapaths_match
from meshproof.suites.control_plane.test_remote_clusters import test_global_services_span_clusters
from tests.unit.analysis.cilium_world import perfect_cilium

WORLD = perfect_cilium()
PLAN, FEDERATION = WORLD.plan, WORLD.federation
FIRST = PLAN.regions[0].name


def test_one_writable_endpoint_among_several():
    write = next(trial for trial in FEDERATION.trials if trial.access is AccessKind.WRITE)
    federation = replace(FEDERATION, trials=(replace(write, allowed=True), *FEDERATION.trials))
    assert test_remote_access_is_read_only(PLAN, federation).outcome is Outcome.VIOLATED


def test_unversioned_tag_is_inconclusive():
    world = WORLD.edit(
        "components", "components", lambda item: replace(item, version="latest"), lambda item: item.region == FIRST
    )
    assert test_datapaths_match(PLAN, world.inventory, world.components).outcome is Outcome.INCONCLUSIVE


def test_global_service_in_default_database_namespace():
    service = GlobalService(FIRST, FIRST, "cockroachdb", tuple((mesh_name(region), 3) for region in PLAN.regions))
    verdict = test_global_services_span_clusters(
        replace(PLAN, database=DatabasePlan()), replace(FEDERATION, services=(service,))
    )
    assert verdict.outcome is Outcome.VIOLATED
