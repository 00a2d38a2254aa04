"""Sets of requirement ids that faults of several areas list in `Fault.follows`.

An id that a profile does not check has no effect there.
"""

from __future__ import annotations


def ids(area: str, *numbers: int) -> frozenset[str]:
    """Return requirement ids of one area: `ids("NET-POD", 1, 12)` are NET-POD-001 and NET-POD-012."""
    return frozenset(f"{area}-{number:03}" for number in numbers)


CROSS_REGION_FLOWS = frozenset({"NET-POL-005", "NET-POL-006"})
"""Allowed flows between database pods of different regions."""

DENIALS = frozenset({"NET-POL-007", "NET-POL-011", "NET-POL-013", "NET-POL-015", "NET-POL-017"})
"""Denied flows: violated without enforcement, inconclusive if their positive control fails."""

REMOTE_DNS = frozenset(
    {
        "NET-DNS-005",
        "NET-DNS-006",
        "NET-DNS-007",
        "NET-DNS-008",
        "NET-DNS-010",
        "NET-DNS-011",
        "NET-DNS-013",
        "NET-DNS-014",
        "NET-DNS-016",
        "NET-DNS-018",
        "NET-DNS-019",
    }
)
"""Affected when DNS queries to a remote region, or their responses, are lost."""

CROSS_REGION_POLICY = CROSS_REGION_FLOWS | DENIALS | {"NET-POL-001", "NET-POL-012"}
"""Policy requirements that need pod connectivity between regions."""

POD_SNAT = CROSS_REGION_POLICY | {"NET-POD-004", "NET-POL-008"}
"""Affected by SNAT between pods, because policy identifies a pod by its source IP."""

MESH_PATHS = (
    REMOTE_DNS
    | CROSS_REGION_POLICY
    | {
        "NET-POD-001",
        "NET-POD-002",
        "NET-POD-003",
        "NET-POD-004",
        "NET-POD-005",
        "NET-POD-007",
        "NET-MTU-001",
        "NET-MTU-002",
        "NET-MTU-003",
        "NET-MTU-004",
    }
)
"""Affected when any pod-to-pod path between two regions fails."""

OVERLAY_DOWN = MESH_PATHS | {
    "NET-ROUTE-006",
    "NET-ROUTE-014",
    "NET-ROUTE-017",
    "NET-ROUTE-020",
    "NET-POD-008",
    "NET-POD-010",
    "NET-POD-011",
    "NET-POD-012",
    "NET-POD-013",
    "MESH-CP-010",
    "MESH-CP-011",
    "MESH-CP-015",
}
"""Affected when tunnel packets between two regions are dropped."""

NEEDS_UNDERLAY = frozenset(
    {
        *("NET-MTU-005", "NET-MTU-008", "NET-MTU-009", "NET-MTU-010", "NET-UNDR-014"),
        *("NET-POL-008", "NET-POL-009", "NET-POL-010", "NET-POL-021", "MESH-CP-018"),
    }
)
"""Not run while the underlay between two regions is down; see `meshproof.fixtures.requirements`."""

UNDERLAY_DOWN = (
    OVERLAY_DOWN
    | NEEDS_UNDERLAY
    | {
        "NET-UNDR-006",
        "NET-UNDR-007",
        "NET-UNDR-008",
        "NET-UNDR-009",
        "NET-UNDR-010",
        "NET-UNDR-011",
        "MESH-CP-002",
        "MESH-CP-003",
        "MESH-CP-004",
        "MESH-CP-006",
        "MESH-CP-012",
        "NET-POL-016",
    }
)
"""Affected when all packets between two regions are dropped, including endpoint updates for policy."""

FORMATION_QUERIES = ids("DB-FORM", 1, 2, 3, 8, 9, 10, 11, 12, 13, 14, 18, 19, 22)
"""Formation requirements that query every database node."""

TLS_PROBES = ids("SEC-TLS", 1, 2, 5, 6, 13, 14, 15)
"""TLS requirements that connect to every database pod."""

SQL_WRITES = frozenset({"DB-SURV-012", "NET-MTU-010"})
"""Requirements that need a writable SQL session. Outages are omitted: only DB-SURV faults run them."""

DATABASE_POD_DOWN = (
    FORMATION_QUERIES
    | TLS_PROBES
    | SQL_WRITES
    | {"DB-FORM-004", "DB-FORM-015", "DB-FORM-020", "SEC-TLS-008", "SEC-TLS-010", "SEC-TLS-011", "SEC-TLS-012"}
)
"""Affected when a database pod is down."""

BGP_DOWN = MESH_PATHS | {
    "NET-POD-006",
    "NET-POD-008",
    "NET-POD-010",
    "NET-POD-011",
    "NET-POD-012",
    "NET-POD-013",
    "NET-POL-008",
    "NET-POL-009",
    "NET-ROUTE-008",
    "NET-ROUTE-011",
    "NET-ROUTE-017",
    "NET-ROUTE-018",
    "NET-ROUTE-021",
    "MESH-CP-010",
    "MESH-CP-011",
    "MESH-CP-015",
    "MESH-CP-018",
    "NET-DNS-012",
    "NET-DNS-015",
    "NET-MTU-005",
}
"""Affected when a node or region loses its BGP sessions."""

FEDERATION_DOWN = (
    CROSS_REGION_FLOWS
    | DENIALS
    | {
        "MESH-CP-002",
        "MESH-CP-003",
        "MESH-CP-004",
        "MESH-CP-005",
        "MESH-CP-010",
        "MESH-CP-011",
        "NET-POL-012",
        "NET-POL-016",
    }
)
"""Affected when Calico cannot access a remote cluster, and so does not learn its new pods."""

KVSTORE_UNREACHABLE = CROSS_REGION_POLICY | frozenset(
    {
        "NET-POL-016",
        "NET-ROUTE-006",
        "NET-ROUTE-007",
        "NET-ROUTE-020",
        "MESH-CP-002",
        "MESH-CP-003",
        "MESH-CP-004",
        "MESH-CP-005",
        "MESH-CP-006",
        "MESH-CP-007",
        "MESH-CP-008",
        "MESH-CP-009",
        "MESH-CP-012",
        "MESH-CP-018",
    }
)
"""Affected when a Cilium kvstore is unreachable: mesh state is incomplete and policy misses new remote pods."""

REMOTE_STATE_LOST = (
    KVSTORE_UNREACHABLE
    | MESH_PATHS
    | {
        "NET-ROUTE-007",
        "NET-ROUTE-008",
        "NET-ROUTE-014",
        "NET-ROUTE-015",
        "NET-ROUTE-017",
        "NET-ROUTE-019",
        "NET-ROUTE-021",
        "NET-MTU-005",
        "NET-POD-008",
        "NET-POD-010",
        "NET-POD-011",
        "NET-POD-012",
        "NET-POD-013",
        "MESH-CP-008",
        "MESH-CP-010",
        "MESH-CP-011",
        "MESH-CP-015",
    }
)
"""Affected when a Cilium agent starts without access to the remote kvstores."""

PATH_QUALITY = ids("NET-POD", 15, 16, 17, 18, 19, 20, 22)
"""Measured over TCP between the pods of every node: inconclusive without connectivity, violated if it is poor."""

DNS_SAMPLES = ids("NET-DNS", 5, 10, 12)
"""Sampled from every node, and at every DNS pod."""

SAME_PATHS = (
    ({"NET-POD-001", "NET-POD-002", "NET-POD-003", "NET-POD-006"}, DNS_SAMPLES),
    ({"NET-POD-002", "NET-POD-005", "NET-POD-006", "NET-POD-013"}, PATH_QUALITY),
    ({"NET-POD-012"}, {"NET-POD-017", "NET-POD-018", "NET-POD-019", "NET-POD-022"}),
    ({"NET-MTU-001", "NET-MTU-002", "NET-MTU-003", "NET-MTU-010"}, {"NET-POD-019", "NET-POD-022"}),
    ({"NET-POL-006", "NET-POL-005", "SEC-TLS-001", "DB-FORM-001"}, {"NET-POD-022"}),
    ({"NET-ROUTE-008", "NET-ROUTE-009", "DB-FORM-004"}, {"NET-POD-023"}),
)
"""(ids, further ids): a fault that can fail one of the former can fail the latter, which probe the same paths."""
