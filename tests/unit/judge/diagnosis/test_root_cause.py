"""Root cause selection and causal links between violations."""

from graphlib import TopologicalSorter

import pytest

from meshproof.judge.diagnosis.overlap import Topology
from meshproof.judge.diagnosis.root_cause import (
    LocatedFinding,
    RootCause,
    Violation,
    divide_findings,
    find_causes,
    find_root_causes,
    locate_violation,
)
from meshproof.model.catalogue import load_catalogue
from meshproof.model.layer import Layer
from meshproof.model.subjects import ClusterRef, NodeRef, locate
from meshproof.model.verdict import Finding, conclude


def violation(requirement: str, layer: Layer | None = None, **objects) -> Violation:
    return Violation(load_catalogue().get(requirement), layer, **objects)


def violated(*requirements: str) -> list[Violation]:
    return [violation(requirement) for requirement in requirements]


def find_root_cause(violations) -> RootCause | None:
    return next(iter(find_root_causes(violations)), None)


def diagnose(*requirements: str) -> tuple[Layer | None, str] | None:
    cause = find_root_cause(violated(*requirements))
    return (cause.layer, cause.requirement) if cause else None


def test_lowest_layer_is_root_cause():
    assert diagnose("NET-ROUTE-005", "NET-ROUTE-008", "NET-POD-002", "DB-FORM-020") == (Layer.SESSION, "NET-ROUTE-005")
    assert diagnose("NET-POD-002", "NET-ROUTE-008") == (Layer.FIB, "NET-ROUTE-008")
    assert diagnose() is None


def test_one_finding_with_a_layer_is_evidence_for_an_end_to_end_requirement():
    findings = Finding(ClusterRef("a"), "", "", layer=Layer.UNDERLAY), Finding(ClusterRef("b"), "", "")
    located = [LocatedFinding(finding, locate(finding.subject)) for finding in findings]

    (joined,) = divide_findings({load_catalogue().get("NET-POD-002"): located}, Topology())

    assert joined.shown_layer is Layer.UNDERLAY


def test_root_cause_lists_effects():
    assert find_root_cause(violated("NET-ROUTE-005", "NET-ROUTE-008", "NET-POD-002", "DB-FORM-020")) == RootCause(
        Layer.SESSION, "NET-ROUTE-005", ("NET-ROUTE-008", "NET-POD-002")
    )


def test_causes_are_in_lower_layers():
    found = violated("NET-ROUTE-005", "NET-ROUTE-006", "NET-ROUTE-008", "NET-POD-002")
    assert find_causes(violation("NET-POD-002"), found) == ("NET-ROUTE-005", "NET-ROUTE-006", "NET-ROUTE-008")
    assert find_causes(violation("NET-ROUTE-008"), found) == ("NET-ROUTE-005", "NET-ROUTE-006")
    assert find_causes(violation("NET-ROUTE-006"), found) == ()


def test_hygiene_is_independent_of_other_layers():
    assert find_causes(violation("DB-FORM-020"), violated("NET-ADDR-005", "DB-FORM-020")) == ()
    assert diagnose("DB-FORM-020", "NET-POD-002") == (None, "NET-POD-002")


def test_control_layer_explains_session_loss():
    kvstore_down = ["NET-ROUTE-006", "NET-ROUTE-008", "NET-ROUTE-019", "NET-POD-002", "MESH-CP-002"]
    assert diagnose(*kvstore_down) == (None, "NET-ROUTE-006")  # missing updates alone show no layer
    disconnected = [violation("NET-ROUTE-006", Layer.SESSION), *violated(*kvstore_down[1:])]
    assert find_root_cause(disconnected).layer is Layer.SESSION
    assert diagnose(*kvstore_down, "MESH-CP-006") == (Layer.CONTROL, "MESH-CP-006")
    assert diagnose("NET-ROUTE-006", "NET-ROUTE-007", "MESH-CP-012") == (Layer.CONTROL, "NET-ROUTE-007")


def test_loss_between_existing_pods_explains_that_a_new_pod_is_not_reached():
    (cause,) = find_root_causes(violated("NET-POD-002", "NET-POD-010", "NET-POD-011"))
    assert (cause.requirement, cause.explains) == ("NET-POD-002", ("NET-POD-010", "NET-POD-011"))


def test_missing_agent_state_explains_missing_routes():
    found = violated("NET-ROUTE-008", "NET-ROUTE-019", "NET-POD-002", "MESH-CP-015")
    assert diagnose(*(violation.requirement.id for violation in found)) == (Layer.RIB, "NET-ROUTE-019")
    assert find_causes(violation("MESH-CP-015"), found) == ("NET-ROUTE-019", "NET-ROUTE-008")


def test_judge_can_override_layer():
    withheld = [violation("NET-ROUTE-008", Layer.RIB), violation("NET-POD-002")]
    assert find_root_cause(withheld) == RootCause(Layer.RIB, "NET-ROUTE-008", ("NET-POD-002",))


def test_cause_and_effect_share_region():
    east, west = ClusterRef("east"), ClusterRef("west")
    violations = [
        located("NET-ADDR-013", east),
        located("NET-ROUTE-005", west),
        located("NET-POD-002", west, east),
        located("NET-POD-006", west),
        located("NET-POD-008", west),
    ]
    cause = find_root_cause(violations)
    assert cause is not None
    assert (cause.requirement, len(cause.explains)) == ("NET-ROUTE-005", 3), "it explains more than the number of nodes"
    assert find_causes(violations[3], violations) == ("NET-ROUTE-005",)
    assert find_causes(violations[1], violations) == (), "an independent cause"


def located(requirement: str, *subjects: str, leaves=()) -> Violation:
    return locate_violation(
        load_catalogue().get(requirement), None, [locate(subject) for subject in subjects], Topology(frozenset(leaves))
    )


def test_subject_without_region_matches_any():
    for effect in (located("NET-POD-002", NodeRef("eastus", "node-1"), "10.0.0.0/24"), located("NET-POD-002")):
        assert find_causes(effect, [located("NET-ROUTE-005", ClusterRef("westus")), effect]) == ("NET-ROUTE-005",)


@pytest.mark.parametrize(
    "subject", [ClusterRef("us-east-2"), NodeRef("us-east-2", "node-1"), NodeRef("us-east-2", "us-east")]
)
def test_region_is_not_found_in_another_name(subject):
    effect = located("NET-POD-002", subject)
    assert effect.regions == {"us-east-2"}
    for region, causes in (("us-east", ()), ("us-east-2", ("NET-ROUTE-005",))):
        assert find_causes(effect, [located("NET-ROUTE-005", ClusterRef(region)), effect]) == causes


def test_verdict_layer_is_lowest_finding_layer():
    rib, fib = (Finding("a", "b", "c", layer=layer) for layer in (Layer.RIB, Layer.FIB))
    assert conclude(expected="", examined=1, violations=[fib, rib], gaps=()).layer is Layer.RIB
    assert conclude(expected="", examined=1, violations=[fib, Finding("a", "b", "c")], gaps=()).layer is None
    assert conclude(expected="", examined=1, gaps=()).layer is None


# --- the database -------------------------------------------------------------------------------------------------

REGION_DOWN = ("DB-FORM-001", "DB-FORM-004", "DB-FORM-010", "DB-FORM-011", "DB-FORM-018")
"""The violations caused by the loss of a region's database pods."""


@pytest.mark.parametrize(
    ("cause", "layer"),
    [
        ("NET-ADDR-005", Layer.ADDRESSING),
        ("NET-UNDR-004", Layer.UNDERLAY),
        ("NET-ROUTE-008", Layer.FIB),
        ("NET-MTU-002", Layer.MTU),
        ("NET-POL-003", Layer.POLICY),
        ("NET-DNS-005", Layer.DNS),
        ("SEC-TLS-012", Layer.TLS),
        ("SEC-TLS-009", Layer.TLS),
        ("DB-FORM-007", Layer.SQL),
        ("DB-FORM-009", Layer.SQL),
        ("DB-FORM-017", Layer.SQL),
        ("DB-FORM-022", Layer.SQL),
    ],
)
def test_finds_cause_of_database_outage(cause, layer):
    surviving = ("DB-SURV-001", "DB-SURV-004", "DB-SURV-010")
    found = find_root_cause(violated(*REGION_DOWN, cause, *surviving))
    assert found == RootCause(layer, cause, (*REGION_DOWN, *surviving))


def test_dead_node_precedes_its_symptoms():
    assert find_root_cause(violated("DB-FORM-014", *REGION_DOWN)) == RootCause(
        Layer.SQL, "DB-FORM-001", ("DB-FORM-014", *REGION_DOWN[1:])
    )


def test_pending_pods_explain_dns_and_tls_failures():
    found = find_root_cause(violated("NET-DNS-006", "SEC-TLS-002", "DB-FORM-001", "DB-FORM-004", "DB-FORM-017"))
    assert found is not None
    assert (found.requirement, len(found.explains)) == ("DB-FORM-017", 4)


def test_dns_failure_is_cause_if_pods_run():
    assert diagnose("NET-DNS-006", "DB-FORM-001", "DB-FORM-010") == (Layer.DNS, "NET-DNS-006")


def test_wrong_locality_explains_replica_placement():
    assert diagnose("DB-FORM-014", "DB-FORM-003", "DB-SURV-001", "DB-SURV-005") == (Layer.SQL, "DB-FORM-003")


def test_survival_goal_explains_failed_failover():
    assert diagnose("DB-SURV-001", "DB-SURV-012") == (Layer.SQL, "DB-SURV-012")


@pytest.mark.parametrize("unrelated", ["SEC-TLS-008", "DB-FORM-020", "DB-FORM-015"])
def test_violation_without_service_impact_explains_nothing(unrelated):
    cause = find_root_cause(violated(unrelated, *REGION_DOWN))
    assert cause is not None
    assert cause.requirement == "DB-FORM-001"
    assert find_causes(violation("DB-FORM-001"), violated(unrelated, *REGION_DOWN)) == ()


def test_expired_certificate_explains_handshake_failures():
    assert diagnose("SEC-TLS-002", "SEC-TLS-012", *REGION_DOWN) == (Layer.TLS, "SEC-TLS-012")


def test_direct_effects_are_acyclic():
    TopologicalSorter(
        {requirement.id: requirement.direct_effects for requirement in load_catalogue().requirements}
    ).prepare()


@pytest.mark.parametrize(
    ("effects", "cause"),
    [
        (("DB-FORM-001", "DB-FORM-010", "DB-SURV-001", "NET-POL-005", "DB-FORM-004", "DB-FORM-011"), "NET-POL-005"),
        (("NET-DNS-006", "DB-FORM-010", "NET-POL-009", "DB-FORM-011"), "NET-POL-009"),
        (("SEC-TLS-004", "NET-POL-005", "DB-FORM-010"), "NET-POL-005"),
        (("NET-POL-005", "NET-POL-016", "DB-FORM-001"), "NET-POL-016"),
        (("NET-POL-003", "NET-POL-004", "NET-POL-005", "NET-POL-009", "DB-FORM-001"), "NET-POL-003"),
        (("NET-POL-007", "NET-POL-011", "NET-POL-013", "NET-POL-014"), "NET-POL-014"),
        (("NET-POL-007", "NET-POL-013", "NET-POL-022"), "NET-POL-022"),
        (("NET-POL-005", "NET-POL-019"), "NET-POL-019"),
        (("NET-POL-001", "NET-POL-005"), "NET-POL-001"),
    ],
)
def test_policy_error_precedes_its_symptoms(effects, cause):
    layer = None if load_catalogue().get(cause).end_to_end else Layer.POLICY
    assert diagnose(*sorted(effects)) == (layer, cause)


def test_source_nat_has_its_own_layer():
    assert diagnose("NET-POD-004", "NET-POL-005", "NET-POL-011") == (Layer.NAT, "NET-POD-004")


def test_unhealthy_database_is_not_attributed_to_policy():
    assert diagnose("DB-FORM-001", "DB-FORM-004", "DB-FORM-011") == (Layer.SQL, "DB-FORM-001")


def test_missing_route_precedes_policy_symptoms():
    assert diagnose("NET-POD-002", "NET-POL-001", "NET-POL-005", "NET-ROUTE-008") == (Layer.FIB, "NET-ROUTE-008")


def test_permissive_policy_does_not_explain_outage():
    found = violated("NET-POL-007", "NET-POL-011", "NET-POL-013", "DB-FORM-001")
    assert find_causes(violation("DB-FORM-001"), found) == ()


@pytest.mark.parametrize("latent", ["NET-UNDR-014", "NET-ROUTE-004", "MESH-CP-015", "NET-DNS-014", "NET-DNS-016"])
def test_latent_violation_does_not_explain_outage(latent):
    found = violated(latent, "NET-POD-002", "DB-FORM-001")
    cause = find_root_cause(found)
    assert cause is not None
    assert cause.requirement == "NET-POD-002"
    assert latent not in find_causes(violation("DB-FORM-001"), found)


def test_service_impact_precedes_exposure():
    assert diagnose("NET-DNS-001", "NET-UNDR-014", "NET-ROUTE-004") == (Layer.DNS, "NET-DNS-001")
    assert diagnose("NET-UNDR-014", "NET-ROUTE-004") == (Layer.UNDERLAY, "NET-UNDR-014")
    assert diagnose("NET-MTU-009", "NET-ROUTE-015", "NET-UNDR-014") == (Layer.UNDERLAY, "NET-UNDR-014")


def test_clock_offset_does_not_explain_packet_loss():
    skewed = violated("NET-UNDR-020", "NET-DNS-006", "SEC-TLS-012")
    assert find_causes(violation("NET-DNS-006"), skewed) == ()
    assert "NET-UNDR-020" in find_causes(violation("SEC-TLS-012"), skewed)


def test_packet_loss_does_not_explain_config_error():
    found = violated("NET-POD-002", "NET-DNS-001", "NET-DNS-006")
    assert find_causes(violation("NET-DNS-001"), found) == ()
    assert "NET-POD-002" in find_causes(violation("NET-DNS-006"), found)
    assert diagnose("NET-POD-002", "NET-DNS-001", "NET-DNS-006", "DB-FORM-001") == (None, "NET-POD-002")


def test_underlay_fault_explains_unreadable_config():
    assert find_causes(violation("NET-DNS-001"), violated("NET-UNDR-006")) == ("NET-UNDR-006",)


def test_pod_network_does_not_explain_unreadable_api_objects():
    found = violated("NET-ADDR-006", "NET-ROUTE-013", "SEC-TLS-009")
    assert find_causes(violation("SEC-TLS-006"), found) == ("SEC-TLS-009",)
    assert find_causes(violation("DB-FORM-020"), found) == ()
    assert "NET-ROUTE-013" in find_causes(violation("DB-FORM-022"), found)
