"""Sets of requirement ids that faults of several areas list in `Fault.follows`.

An id that a profile does not check has no effect there.
"""

from __future__ import annotations

BETWEEN_REGIONS = frozenset({"NET-POL-005", "NET-POL-006"})
"""What the database's pods of different regions do with each other."""

DENIALS = frozenset({"NET-POL-007", "NET-POL-011", "NET-POL-013", "NET-POL-015", "NET-POL-017"})
"""What says that something is stopped: not so where nothing is enforced, and not proven where the flow that must pass
beside it, its control, does not."""

REMOTE_NAMES = frozenset(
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
"""What cannot be asked for when questions to another region's DNS servers, or their answers, are lost."""

BETWEEN_PODS = BETWEEN_REGIONS | DENIALS | {"NET-POL-001", "NET-POL-012"}
"""What policy lets pods of different regions do, and what cannot be proven of it where the one does not reach the
other."""

SENDERS_HIDDEN = BETWEEN_PODS | {"NET-POD-004", "NET-POL-008"}
"""What turns where pods come in under an address that is not theirs: policy knows them by it."""

MESH_PATHS = (
    REMOTE_NAMES
    | BETWEEN_PODS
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
"""What is lost with any path between the pods of two regions."""

OVERLAY_SEVERED = MESH_PATHS | {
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
"""What is lost when packets of tunnels do not get from one region to another."""

UNTRIED = frozenset(
    {
        *("NET-MTU-005", "NET-MTU-008", "NET-MTU-009", "NET-MTU-010", "NET-UNDR-014"),
        *("NET-POL-008", "NET-POL-009", "NET-POL-010", "NET-POL-021", "MESH-CP-018"),
    }
)
"""What nobody tries while nodes of two regions do not reach each other: see `fixtures.requirements`."""

SEVERED = (
    OVERLAY_SEVERED
    | UNTRIED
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
"""What is lost when no packets at all do: engines of policy no longer hear of the other cluster's pods either."""

FORMED = frozenset(f"DB-FORM-{number:03}" for number in (1, 2, 3, 8, 9, 10, 11, 12, 13, 14, 18, 19, 22))
"""What is asked of nodes, and cannot be told of one that does not answer."""

KNOCKED = frozenset(f"SEC-TLS-{number:03}" for number in (1, 2, 5, 6, 13, 14, 15))
"""What is seen at the entrances of a pod, and not where nobody answers."""

SERVED = frozenset({"DB-SURV-012", "NET-MTU-010"})
"""What is asked of sessions that can write. No outage is made for a fault that shows without one."""

DOWN = (
    FORMED
    | KNOCKED
    | SERVED
    | {"DB-FORM-004", "DB-FORM-015", "DB-FORM-020", "SEC-TLS-008", "SEC-TLS-010", "SEC-TLS-011", "SEC-TLS-012"}
)
"""What turns, or cannot be told, where a pod of the database does not serve."""

CUT_OFF = MESH_PATHS | {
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
"""What a node, or a region, that has lost its sessions takes with it."""

UNCONNECTED = (
    BETWEEN_REGIONS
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
"""What cannot be done, or proven, with an access that is of no use: pods that have come since are not known."""

UNREACHED_STORE = BETWEEN_PODS | frozenset(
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
"""What cannot be done, or proven, where a store is not reached: a federation that is not seen whole proves nothing, and
policy knows no pod that was made meanwhile."""

LOST_ON_RESTART = (
    UNREACHED_STORE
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
"""What an agent lacks that has started without the other clusters' stores."""
