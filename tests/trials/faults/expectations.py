"""Sets of requirement ids that faults of several areas list in `Fault.follows`.

An id that a profile does not check has no effect there.
"""


def ids(area: str, *numbers: int) -> frozenset[str]:
    """Return requirement ids of one area: `ids("NET-POD", 2, 12)` are NET-POD-002 and NET-POD-012."""
    return frozenset(f"{area}-{number:03}" for number in numbers)


DENIALS = ids("NET-POL", 7, 11, 13, 15, 17)
"""Denied flows: violated without enforcement, inconclusive if their positive control fails."""

REMOTE_DNS = ids("NET-DNS", 5, 6, 7, 10, 11, 13, 14, 16)
"""Affected when DNS queries to a remote region, or their responses, are lost."""

CROSS_REGION_POLICY = DENIALS | ids("NET-POL", 1, 5, 12)
"""Policy requirements that need pod connectivity between regions."""

POD_SNAT = CROSS_REGION_POLICY | {"NET-POD-004"}
"""Affected by SNAT between pods, because policy identifies a pod by its source IP."""

MESH_PATHS = REMOTE_DNS | CROSS_REGION_POLICY | ids("NET-POD", 2, 4) | ids("NET-MTU", 1, 2, 3, 4)
"""Affected when any pod-to-pod path between two regions fails."""

_MESH_DOWN = MESH_PATHS | ids("NET-POD", 8, 10, 11, 12, 13) | ids("MESH-CP", 10, 11, 15) | {"NET-ROUTE-017"}
"""Affected when no pod traffic passes between two regions."""

OVERLAY_DOWN = _MESH_DOWN | ids("NET-ROUTE", 6, 14, 20)
"""Affected when tunnel packets between two regions are dropped."""

NEEDS_UNDERLAY = ids("NET-MTU", 8, 9, 10) | ids("DB-FORM", 4, 11) | {"NET-UNDR-014", "NET-POL-009", "MESH-CP-018"}
"""Not run while the underlay between two regions is down; see `meshproof.fixtures.requirements`."""

UNDERLAY_DOWN = (
    OVERLAY_DOWN | NEEDS_UNDERLAY | ids("NET-UNDR", 6, 7, 8, 10, 11) | ids("MESH-CP", 2, 3, 4, 6, 12) | {"NET-POL-016"}
)
"""Affected when all packets between two regions are dropped, including endpoint updates for policy."""

FORMATION_QUERIES = ids("DB-FORM", 1, 2, 3, 4, 8, 9, 10, 11, 13, 14, 18, 22)
"""Formation requirements that query every database node."""

TLS_PROBES = ids("SEC-TLS", 1, 2, 4, 6, 13, 14, 15)
"""TLS requirements that connect to every database pod."""

SQL_WRITES = frozenset({"DB-SURV-012", "NET-MTU-010"})
"""Requirements that need a writable SQL session. Outages are omitted: only DB-SURV faults run them."""

DATABASE_POD_DOWN = FORMATION_QUERIES | TLS_PROBES | SQL_WRITES | ids("DB-FORM", 15, 20) | ids("SEC-TLS", 8, 10, 12)
"""Affected when a database pod is down."""

BGP_DOWN = (
    _MESH_DOWN
    | ids("NET-ROUTE", 8, 11, 18, 21)
    | ids("NET-DNS", 12, 15)
    | {"NET-POD-006", "NET-POL-009", "MESH-CP-018"}
)
"""Affected when a node or region loses its BGP sessions."""

FEDERATION_DOWN = DENIALS | ids("NET-POL", 5, 12, 16) | ids("MESH-CP", 2, 3, 4, 5, 10, 11)
"""Affected when Calico cannot access a remote cluster, and so does not learn its new pods."""

KVSTORE_UNREACHABLE = (
    CROSS_REGION_POLICY | ids("NET-ROUTE", 6, 7, 20) | ids("MESH-CP", 2, 3, 4, 5, 6, 8, 12, 18) | {"NET-POL-016"}
)
"""Affected when a Cilium kvstore is unreachable: mesh state is incomplete and policy misses new remote pods."""

REMOTE_STATE_LOST = KVSTORE_UNREACHABLE | _MESH_DOWN | ids("NET-ROUTE", 8, 14, 15, 19, 21)
"""Affected when a Cilium agent starts without access to the remote kvstores."""

PATH_QUALITY = ids("NET-POD", 15, 17, 18, 19, 20, 22)
"""Measured over TCP between the pods of every node: inconclusive without connectivity, violated if it is poor."""

DNS_SAMPLES = ids("NET-DNS", 5, 10, 12)
"""Sampled from every node, and at every DNS pod."""

FLOW_PATHS = ("NET-POD", "NET-POL", "NET-DNS", "DB-FORM")
"""The areas that the lab's declared flows depend on."""

SAME_PATHS = (
    ({"NET-POD-002", "NET-POD-006"}, DNS_SAMPLES),
    ({"NET-POD-006"}, {"NET-POD-008"}),
    ({"NET-POD-002", "NET-POD-006", "NET-POD-013"}, PATH_QUALITY),
    ({"NET-POD-012"}, {"NET-POD-017", "NET-POD-018", "NET-POD-019", "NET-POD-022"}),
    ({"NET-MTU-001", "NET-MTU-002", "NET-MTU-003", "NET-MTU-010"}, {"NET-POD-019", "NET-POD-022"}),
    ({"NET-POL-005", "SEC-TLS-001", "DB-FORM-001"}, {"NET-POD-022"}),
    ({"NET-ROUTE-008", "DB-FORM-004"}, {"NET-POD-023"}),
    ({"DB-FORM-004"}, ids("NET-POL", 5, 7, 12)),
)
"""(ids, further ids): a fault that can fail one of the former can fail the latter, which probe the same paths."""

HARM_SHOWN_BY = {
    "DB-FORM-001": "database-member-hung",
    "DB-FORM-003": "database-locality-missing",
    "MESH-CP-001": "stuck-cni-rollout",
    "NET-ADDR-002": "vpcs-overlap",
    "NET-ADDR-005": "remote-pool-enabled",
    "NET-DNS-001": "private-names-shared",
    "NET-DNS-004": "single-dns-server-fails-on-restart",
    "NET-DNS-006": "remote-zone-missing own-zone-forwarded",
    "NET-DNS-011": "dns-ttl-too-long",
    "NET-MTU-001": "pod-mtu-too-large mtu-lowered-on-a-hop frag-needed-filtered",
    "NET-MTU-006": "tunnel-protocols-differ",
    "NET-MTU-010": "large-rows-throttled",
    "NET-POD-002": """
        remote-pool-missing peering-not-accepted region-partitioned peering-forbids-traffic
        wrong-peering-in-route-table node-pair-cut-on-the-underlay
    """,
    "NET-POD-004": "mesh-masqueraded source-nat",
    "NET-POD-006": "unencapsulated-with-source-dest-check",
    "NET-POD-009": "no-default-route",
    "NET-POD-019": """
        throttled-tunnel uplink-shaped large-tcp-segments-dropped payload-changed-on-one-node
    """,
    "NET-POD-021": "conntrack-timeout-short",
    "NET-POD-022": """
        large-packets-to-sql-port large-packets-from-sql-port medium-packets-to-sql-port large-client-hello-dropped
        database-veth-too-small loss-on-http-port sql-port-blocked-on-one-client-node sql-service-dropped-on-one-node
        sql-service-backend-dead-on-one-node first-syn-to-services-dropped loss-from-one-database-pod
    """,
    "NET-POL-005": "policy-impossible-selector policy-selector-contradicts-itself",
    "NET-ROUTE-003": "reflector-unlabelled",
    "NET-ROUTE-006": "kvstore-not-deployed",
    "NET-ROUTE-008": "block-of-another-cluster",
    "SEC-TLS-012": "tls-certificate-expired tls-certificate-expires-soon tls-expired-certificate-served",
}
"""The names of harmful faults whose own requirement can be an advisory, by the requirement that shows their harm."""

HARMLESS = {
    "redundancy or hardening is missing": """
        database-image-differs database-two-on-a-node database-pdb-too-permissive database-pdb-missing
        database-pdb-selects-no-pods single-dns-server one-upstream-only kvstore-replicas-on-one-node
        tls-certificate-of-all-regions tls-ca-key-in-secret tls-root-key-mounted tls-client-secret-missing
    """,
    "no traffic uses the object or setting": """
        undeclared-peer second-plugin blackhole-in-route-table full-node-mesh-on nat-for-a-remote-pool
        identity-of-a-misspelt-cluster policy-selector-matches-nothing policy-peer-cluster-unknown
        policy-peer-namespace-unknown unplanned-node node-name-used-twice database-labels-on-another-pod
        kvstore-foreign-entries
    """,
    "pods connect and names resolve": """
        typha-crashes-during-run
        component-without-replicas security-group-blocks-ping health-port-blocked udp-only
        pod-mtu-unequal transit-path-preferred peering-over-the-internet jitter-on-one-link clock-ahead
        slow-tunnel delay-on-one-node delay-between-regions delay-on-sql-port window-scale-removed old-typha
        conntrack-table-nearly-full downlink-shaped
    """,
}
"""The faults that may pass the default gate, by reason. Every other fault counts as harmful."""
