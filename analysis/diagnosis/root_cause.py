"""Root cause analysis: which violation to fix first, and which others follow from it.

One violation follows from another only if both of these hold:

1. A mechanism links the two requirements. `BREAKS` lists what a failure causes in higher layers; a judge that sees
   deeper can move its violation to another layer. `EXPLAINS` lists links that hold whatever the layers are.
2. Their findings concern the same objects: a region, and for findings about paths a pair of regions and a node.

The root cause is the violation that follows from nothing and explains most others. Ties go to one that affects
service, then to the lowest layer.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from analysis.core.layer import Layer

_HEIGHT = {layer: height for height, layer in enumerate(Layer)}

_OF_AREA = {
    "NET-ADDR": Layer.ADDRESSING,
    "NET-UNDR": Layer.UNDERLAY,
    "NET-ROUTE": Layer.SESSION,
    "NET-MTU": Layer.MTU,
    "NET-DNS": Layer.DNS,
    "NET-POD": Layer.POLICY,
    "NET-POL": Layer.POLICY,
    "SEC-TLS": Layer.TLS,
    "DB-FORM": Layer.SQL,
    "MESH-CP": Layer.CONTROL,
}
"""Areas that are not named here are services on top of the network."""

_OF_REQUIREMENT = {
    "NET-MTU-004": Layer.ENCAPSULATION,
    "NET-MTU-005": Layer.ENCAPSULATION,
    "NET-MTU-006": Layer.ENCAPSULATION,
    "NET-MTU-007": Layer.ENCAPSULATION,
    "NET-MTU-009": Layer.ENCAPSULATION,
    "NET-MTU-011": Layer.ENCAPSULATION,
    "NET-ROUTE-001": Layer.CONTROL,
    "NET-ROUTE-002": Layer.CONTROL,
    "NET-ROUTE-003": Layer.CONTROL,
    "NET-ROUTE-004": Layer.CONTROL,
    "NET-ROUTE-007": Layer.CONTROL,
    "NET-ROUTE-008": Layer.FIB,
    "NET-ROUTE-009": Layer.FIB,
    "NET-ROUTE-010": Layer.ENCAPSULATION,  # a route that leads past the tunnel
    "NET-ROUTE-011": Layer.FIB,
    "NET-ROUTE-012": Layer.FIB,
    "NET-ROUTE-013": Layer.RIB,
    "NET-ROUTE-014": Layer.POLICY,  # the packet filter rewrites what it should let through
    "NET-ROUTE-015": Layer.ENCAPSULATION,
    "NET-ROUTE-016": Layer.RIB,
    "NET-ROUTE-017": Layer.RIB,
    "NET-ROUTE-018": Layer.RIB,
    "NET-ROUTE-019": Layer.RIB,
    "NET-ROUTE-020": Layer.RIB,
    "NET-POD-007": Layer.FIB,  # a hop too many
    "NET-POD-008": Layer.SERVICE,
    "NET-POD-010": Layer.FIB,  # the standing pods are reached, so the data path was not told of the new one
    "NET-POD-011": Layer.FIB,
    "NET-POD-012": Layer.ENCAPSULATION,  # measured against the nodes' own network
    "NET-POD-013": Layer.ENCAPSULATION,
    "NET-POD-014": Layer.HYGIENE,
    "MESH-CP-002": Layer.SESSION,
    "MESH-CP-003": Layer.RIB,
    "MESH-CP-010": Layer.SERVICE,
    "MESH-CP-011": Layer.SERVICE,
    "MESH-CP-014": Layer.ENCAPSULATION,
    "MESH-CP-015": Layer.POLICY,  # what nodes see of each other, as pods do in NET-POD
    "MESH-CP-016": Layer.SESSION,
    "MESH-CP-018": Layer.SERVICE,
    "DB-FORM-015": Layer.HYGIENE,  # it matters when a node is lost, and not before
    "DB-FORM-020": Layer.HYGIENE,
    "DB-FORM-023": Layer.HYGIENE,
    "DB-SURV-012": Layer.SQL,  # where the data lies
    "NET-POL-010": Layer.SERVICE,  # what becomes of the database under the policy
    "NET-POL-018": Layer.HYGIENE,  # a test of the analysis itself
    "NET-POL-021": Layer.SERVICE,
    "SEC-TLS-008": Layer.HYGIENE,  # keys that lie where they should not, which nobody is kept from working by
    "SEC-TLS-010": Layer.HYGIENE,
    "SEC-TLS-011": Layer.HYGIENE,
    "SEC-TLS-014": Layer.HYGIENE,
}
"""Requirements whose layer is not that of their area."""

OPEN_DOORS = frozenset(
    {
        *("NET-POL-007", "NET-POL-011", "NET-POL-013", "NET-POL-014", "NET-POL-015"),
        *("NET-UNDR-013", "NET-UNDR-014", "NET-UNDR-015", "NET-MTU-009", "NET-DNS-017", "NET-DNS-018"),
        *("MESH-CP-004", "MESH-CP-005", "MESH-CP-016", "SEC-TLS-001", "SEC-TLS-013", "SEC-TLS-015"),
    }
)
"""What lets too much through."""

NOTHING_TO_SPARE = frozenset({"NET-ROUTE-004", "NET-UNDR-008", "NET-DNS-014", "NET-DNS-015", "NET-DNS-016"})
"""What shows when something is lost or starts anew, and not before."""

NO_HINDRANCE = (
    OPEN_DOORS
    | NOTHING_TO_SPARE
    | {
        "NET-ADDR-011",  # blocks of another size
        "NET-UNDR-012",  # the operator is kept out, and no packet of the mesh
        "NET-MTU-008",  # smaller packets in one cluster
        "NET-DNS-013",  # names come over UDP
    }
)
"""Violations that do not affect service. Many meshes have them for years, so they lose ties for the root cause."""

_LET_IN = frozenset({"NET-POL-005", "NET-POL-006", "NET-POL-008", "NET-POL-009", "NET-POL-012"})
_KEPT_OUT = frozenset({"NET-POL-007", "NET-POL-011", "NET-POL-013", "NET-POL-015"})
_BETWEEN_REGIONS = frozenset({"NET-POL-005", "NET-POL-006", "NET-POL-012"})

_NAMES_OF_PODS = frozenset({"NET-DNS-006", "NET-DNS-007", "NET-DNS-008", "NET-DNS-009", "NET-DNS-019"})
_DOORS_OF_NODES = frozenset({"SEC-TLS-001", "SEC-TLS-002", "SEC-TLS-005", "SEC-TLS-013", "SEC-TLS-015"})
_PART_OF_DATABASE = frozenset(
    {"DB-FORM-003", "DB-FORM-004", *(f"DB-FORM-{number:03}" for number in (10, 11, 12, 13, 14, 18, 19))}
)
"""What a node shows that does not take part: the others miss it, its clients are not served, its data lacks a copy."""

_NODE_APART = _PART_OF_DATABASE | _DOORS_OF_NODES | {"DB-FORM-001"}

EXPLAINS: dict[str, frozenset[str]] = {
    # A route that sends packets bare leads to no node of the mesh, and BGP learns it and passes it on.
    "NET-ROUTE-010": frozenset({"NET-MTU-004", "NET-MTU-005", "NET-ROUTE-009", "NET-ROUTE-016", "NET-ROUTE-018"}),
    # What travels bare is routed by gateways: another next hop, and more of them.
    "NET-MTU-005": frozenset({"NET-ROUTE-009", "NET-POD-007"}),
    # A node's port may be served by a pod on another node, which packets do not reach when tunnels lead elsewhere.
    "NET-ROUTE-009": frozenset({"MESH-CP-012", "NET-UNDR-011"}),
    # Where the cloud lets strangers in, nodes and servers hear them.
    "NET-UNDR-014": frozenset({"NET-MTU-009", "NET-DNS-017"}),
    # Blocks of another size are not those that others have learnt.
    "NET-ADDR-011": frozenset({"NET-ROUTE-008", "NET-ROUTE-019"}),
    # Who may do too much, or is no longer let in: both are seen in the rights of those that connect.
    "MESH-CP-004": frozenset({"MESH-CP-002"}),
    "MESH-CP-005": frozenset({"MESH-CP-002", "NET-ROUTE-006"}),
    "MESH-CP-016": frozenset({"MESH-CP-015", "NET-ROUTE-016"}),
    # Nodes that were set up in different ways show it in every packet.
    "MESH-CP-014": frozenset({"NET-MTU-004"}),
    # What is fragmented or lost for its size is slow.
    **dict.fromkeys(("NET-MTU-001", "NET-MTU-002", "NET-MTU-003"), frozenset({"NET-POD-012", "NET-POD-013"})),
    # The DNS of another cluster is a Service of it.
    "NET-POD-008": frozenset(
        {"NET-DNS-005", "NET-DNS-006", "NET-DNS-007", "NET-DNS-008", "NET-DNS-010", "NET-DNS-013", "NET-DNS-018"}
    ),
    # Pods that leave under their own addresses are seen with them, and hear nothing from name servers outside.
    "NET-POD-009": frozenset({"NET-MTU-005", "NET-DNS-012"}),
    # Pods that cannot be placed, or lack their volume, their namespace or their keys, are not there under any name.
    **dict.fromkeys(("DB-FORM-016", "DB-FORM-017", "DB-FORM-021", "SEC-TLS-009"), _NODE_APART | _NAMES_OF_PODS),
    # An image that does not exist does not start; who is not told whom to join, or is not found, joins nobody.
    "DB-FORM-009": _NODE_APART,
    "DB-FORM-007": _NODE_APART | {"DB-FORM-002"},
    "DB-FORM-008": _NODE_APART,
    # A node whose clock is off stops itself.
    "DB-FORM-022": _NODE_APART,
    "DB-FORM-001": _PART_OF_DATABASE | _DOORS_OF_NODES,
    # Two databases: each misses the nodes of the other one.
    "DB-FORM-002": frozenset({"DB-FORM-001"}) | _PART_OF_DATABASE,
    # Data is spread by what nodes say of themselves.
    "DB-FORM-003": frozenset({"DB-FORM-014"}),
    "DB-FORM-004": frozenset({"DB-FORM-011", "DB-FORM-012", "DB-FORM-018", "DB-FORM-019"}),
    "DB-FORM-010": frozenset({"DB-FORM-011", "DB-FORM-012", "DB-FORM-013", "DB-FORM-014"}),
    "DB-FORM-013": frozenset({"DB-FORM-011", "DB-FORM-012"}),
    "DB-FORM-018": frozenset({"DB-FORM-011", "DB-FORM-012"}),
    "DB-FORM-012": frozenset({"DB-FORM-011"}),
    # A certificate that is not believed, or not for that name, is shown in every handshake.
    **dict.fromkeys(("SEC-TLS-003", "SEC-TLS-012"), frozenset({"SEC-TLS-002", "SEC-TLS-005"})),
    "SEC-TLS-004": frozenset({"SEC-TLS-005"}),
    # What a policy does follows from what it says, to whom, and whom it knows by which label.
    "NET-POL-022": _LET_IN | _KEPT_OUT | {"NET-POL-003", "NET-POL-004", "NET-POL-014"},
    "NET-POL-002": _LET_IN | _KEPT_OUT | {"NET-POL-004", "NET-POL-016"},
    "NET-POL-003": _LET_IN | _KEPT_OUT | {"NET-POL-004", "NET-POL-014"},
    "NET-POL-014": _KEPT_OUT | {"NET-POL-004"},
    "NET-POL-016": _BETWEEN_REGIONS | {"NET-POL-004", "NET-POL-011", "NET-POL-013", "NET-POL-015"},
    "NET-POL-019": _BETWEEN_REGIONS | {"NET-POL-004", "NET-POL-009", "NET-POL-011", "NET-POL-015"},
    "NET-POL-020": _BETWEEN_REGIONS | {"NET-POL-004", "NET-POL-011", "NET-POL-015"},
    "NET-POL-004": _LET_IN | _KEPT_OUT,
    # Where strangers do not reach each other, it is not the database's policy that stops its pods.
    "NET-POL-001": _LET_IN | {"NET-POL-017"},
    **dict.fromkeys(
        ("NET-POD-001", "NET-POD-002", "NET-POD-003"), _BETWEEN_REGIONS | {"NET-POL-001", "NET-POL-015", "NET-POL-017"}
    ),
    "NET-POD-006": frozenset({"NET-POL-008", "NET-POL-009", "NET-POL-012", "NET-POL-015"}),
    # A sender whose address is rewritten is known by no label.
    **dict.fromkeys(("NET-POD-004", "NET-ROUTE-014"), _LET_IN | {"NET-POL-011", "NET-POL-015"}),
    # Who lets in without TLS asks for no certificate either.
    "SEC-TLS-001": frozenset({"SEC-TLS-013", "SEC-TLS-015"}),
}
"""Requirements that explain violations of a lower layer, or of their own, against the order of layers.

A violation that is explained in this way is a symptom: it explains nothing itself.
"""


def _ids(area: str, *numbers: int) -> frozenset[str]:
    return frozenset(f"{area}-{number:03}" for number in numbers)


# Where each kind of failure shows. Most include the one before: no session, so no route, so no traffic, and so on.
_NO_FAILOVER = _ids("DB-SURV", *range(1, 12), 13, 14)
_NO_DATABASE = _NO_FAILOVER | _PART_OF_DATABASE | {"DB-FORM-001", "NET-POL-010", "NET-POL-021"}
_NO_DNS = _NO_DATABASE | _ids("NET-DNS", *range(5, 14), 15, 19)
_NO_POD_TRAFFIC = (
    _NO_DNS
    | _LET_IN
    | _ids("NET-POD", 1, 2, 3, 5, 6, 8, 10, 11)
    | _ids("NET-MTU", 2, 3, 10)
    | _ids("NET-POL", 1, 15, 17)
    | _ids("MESH-CP", 10, 11, 15, 18)
)
_WRONG_PATH = _ids("NET-POD", 4, 7, 12, 13) | _ids("NET-MTU", 4, 5) | {"NET-ROUTE-014"}
_NO_ROUTE = _NO_POD_TRAFFIC | _WRONG_PATH | _ids("NET-ROUTE", *range(8, 12), *range(15, 22)) | {"NET-POL-016"}
_NO_SESSION = _NO_ROUTE | _ids("NET-ROUTE", 5, 6) | _ids("MESH-CP", 1, 2, 3, 12)
_NO_UNDERLAY = _NO_SESSION | _ids("NET-UNDR", *range(6, 12), 18) | {"NET-POD-009"}

_FAILURES = (
    (_ids("NET-ADDR", 1, 2, 5, 8, 12, 13) | _ids("NET-UNDR", 1, 3, 4, 5, 6, 18), _NO_UNDERLAY),
    (_ids("NET-ADDR", 8), _ids("NET-ROUTE", 7) | {"MESH-CP-016"}),
    (_ids("NET-ADDR", 3, 5, 6, 9, 10), _NO_ROUTE | {"NET-ROUTE-013"}),
    (_ids("NET-ADDR", 4, 7), _NO_DNS | _ids("NET-ROUTE", 11, 12, 13, 16) | {"NET-POD-008"}),
    (_ids("NET-UNDR", 2), frozenset({"NET-POD-009", "NET-DNS-012"})),
    (_ids("NET-UNDR", 7, 16, 17), _NO_POD_TRAFFIC | _WRONG_PATH),
    (
        _ids("NET-UNDR", 16),
        frozenset({"NET-ROUTE-010", "NET-ROUTE-013", "NET-MTU-006"}),
    ),  # unencapsulated traffic
    (_ids("NET-UNDR", 19), _NO_DATABASE | {"DB-FORM-017"}),
    (_ids("NET-UNDR", 20), _NO_DATABASE | {"DB-FORM-022", "SEC-TLS-012"}),
    (_ids("NET-UNDR", 9, 10, 11) | _ids("NET-ROUTE", 1, 3, 5, 6, 7), _NO_SESSION),
    (_ids("MESH-CP", 1, 2, 6, 7, 8, 9, 12, 13), _NO_SESSION),
    (_ids("NET-ROUTE", 8, 9, 10, 13, 16, 19, 21) | _ids("MESH-CP", 3, 17), _NO_ROUTE),
    (_ids("MESH-CP", 17), _ids("NET-MTU", 11)),
    (_ids("NET-ROUTE", 11, 12), _NO_DNS | {"NET-POD-008"}),
    (
        _ids("NET-ROUTE", 17) | _ids("NET-POD", 10, 11),
        _ids("NET-POD", 10, 11) | _ids("MESH-CP", 11, 18) | {"NET-DNS-011", "DB-SURV-004"},
    ),
    (_ids("NET-ROUTE", 18) | _ids("NET-POD", 7), _WRONG_PATH),
    (_ids("NET-ROUTE", 20), _NO_DATABASE | _BETWEEN_REGIONS | {"NET-POL-016"}),
    (_ids("NET-ROUTE", 15) | _ids("NET-MTU", 4, 5, 6, 7, 11) | {"MESH-CP-014"}, _NO_POD_TRAFFIC),
    (_ids("NET-POD", 1, 2, 3, 5, 6), _NO_POD_TRAFFIC),
    (_ids("NET-POD", 12, 13), _ids("NET-MTU", 3, 10)),
    (_ids("NET-MTU", 1, 2, 3), _NO_DATABASE),
    (_ids("NET-POL", 2, 3, 4, 5, 8, 16, 19, 20, 22) | {"NET-POD-004", "NET-ROUTE-014"}, _NO_DATABASE),
    (_ids("NET-POL", 6) | {"SEC-TLS-002"}, _ids("DB-FORM", 19) | {"NET-POL-010"}),  # the HTTP port carries no SQL
    (_ids("NET-POL", 12), _ids("DB-FORM", 11, 12, 18) | {"DB-SURV-014"}),
    (_ids("NET-POL", 9) | _ids("NET-DNS", *range(1, 10), 12, 19), _NO_DNS | {"NET-POD-008"}),
    (_ids("NET-DNS", 11), _ids("DB-SURV", 4, 6, 7)),
    (_ids("SEC-TLS", 3, 4, 5, 7, 9, 12), _NO_DATABASE),
    (_ids("DB-FORM", 1, 2, 4, *range(7, 14), 16, 17, 18, 19, 21, 22), _NO_DATABASE),
    (_ids("DB-FORM", 3, 14) | {"DB-SURV-012"}, _NO_FAILOVER),
)
BREAKS: dict[str, frozenset[str]] = {
    cause: frozenset().union(*(effects for others, effects in _FAILURES if cause in others))
    for causes, _ in _FAILURES
    for cause in causes
}
"""The requirements that a violation can break, if they are in a higher layer. What is not listed breaks nothing."""

_NEEDS_DATABASE = _ids("DB-FORM", *range(1, 15), 18, 19, 22) | _ids("SEC-TLS", 1, 2, 5, *range(12, 16))
"""What needs a connection to the database. The rest of these areas is read through the Kubernetes API."""

_BLINDS = {
    "NET-UNDR-006": ("NET-", "MESH-CP", "SEC-TLS", "DB-"),
    "MESH-CP-002": ("MESH-CP",),
    "NET-POD-001": ("NET-POD", "NET-MTU", "NET-POL", "NET-DNS", "NET-ROUTE-017", "NET-ROUTE-021"),
    "NET-DNS-005": ("NET-DNS",),
    "DB-FORM-001": ("DB-SURV", "NET-MTU-010", *_NEEDS_DATABASE),
    "SEC-TLS-009": ("SEC-TLS",),
}
"""A violation of one of these, or whatever breaks it, keeps those with these prefixes from being decided."""

_OPEN_ENDED = re.compile(r"\ball \w+ but\b|\b\d+ more\b(?!\))|\ball \d+ \w+\b(?! of)")
"""Phrases of `analysis.core.formatting` that cover objects without naming them: "all nodes but X", "and 3 more", "all
9 pods"."""

_PER_PATH = _ids("NET-POD", *range(1, 8), 12, 13) | _ids("NET-MTU", 1, 2, 3, 4) | _ids("NET-ROUTE", 8, 9, 10)
"""Requirements about direct paths, which involve no third region and no third node but a route reflector."""


@dataclass(frozen=True)
class Violation:
    """A requirement that was found violated (or could not be decided), as far as the diagnosis needs it.

    Attributes:
        requirement: its id.
        layer: where its judge sees the trouble; None when the requirement alone says it.
        regions: those that the findings speak of; empty when they speak of all, or of none by name.
        pairs: the unordered pairs of regions, if every finding is about the path between two.
        nodes: their names, if every finding is about particular nodes and nothing wider.
    """

    requirement: str
    layer: Layer | None = None
    regions: frozenset[str] = frozenset()
    pairs: frozenset[frozenset[str]] = frozenset()
    nodes: frozenset[str] = frozenset()

    @property
    def height(self) -> int:
        """The position of its layer among the layers, lowest first."""
        return _HEIGHT[self.layer or layer_of(self.requirement)]


@dataclass(frozen=True)
class RootCause:
    """What to mend first.

    Attributes:
        explains: the other violations that it accounts for, directly or by what it breaks, in the order given.
    """

    layer: Layer
    requirement: str
    explains: tuple[str, ...] = field(default=())


def layer_of(requirement: str) -> Layer:
    """The layer that a requirement speaks about, by its id."""
    return _OF_REQUIREMENT.get(requirement) or _OF_AREA.get(requirement.rpartition("-")[0], Layer.SERVICE)


def root_cause(violated: Sequence[Violation]) -> RootCause | None:
    """The violation that nothing else explains and that explains most others; None when nothing is violated.

    Args:
        violated: in the order of the catalogue, which decides between those that are alike.
    """
    if not violated:
        return None
    # Explaining has no circles but by `EXPLAINS`; should there be one, everything in it is a candidate.
    unexplained = [one for one in violated if not _causes(one, violated)] or violated
    reach = {one.requirement: _reach(one, violated) for one in unexplained}
    first = min(
        unexplained, key=lambda one: (-len(reach[one.requirement]), one.requirement in NO_HINDRANCE, one.height)
    )
    explained = reach[first.requirement]
    return RootCause(
        tuple(Layer)[first.height],
        first.requirement,
        tuple(one.requirement for one in violated if one.requirement in explained),
    )


def follows_from(one: Violation, violated: Sequence[Violation]) -> tuple[str, ...]:
    """The violations that may be why this requirement is violated, or cannot be decided; lowest layer first."""
    return tuple(other.requirement for other in sorted(_causes(one, violated), key=lambda other: other.height))


def locate(
    requirement: str, layer: Layer | None, subjects: Sequence[str], regions: Collection[str], nodes: Collection[str]
) -> Violation:
    """A violation with the objects that its findings name.

    Args:
        requirement: its id.
        layer: where its judge sees the fault, if it says so.
        subjects: `Finding.subject` of each finding.
        regions: the names of all regions.
        nodes: the names of the nodes that no other node's routes depend on.
    """
    if any(map(_OPEN_ENDED.search, subjects)):
        return Violation(requirement, layer)
    pairs = [_pair_named(subject, regions) for subject in subjects]
    named = [_nodes_named(subject, regions, nodes) for subject in subjects]
    return Violation(
        requirement,
        layer,
        regions_named(subjects, regions),
        frozenset(pairs if all(pairs) else ()),
        frozenset().union(*named) if all(named) else frozenset(),
    )


def _pair_named(subject: str, regions: Collection[str]) -> frozenset[str]:
    """The two regions of a subject "A -> B"; empty for any other."""
    ends = [regions_named([end], regions) for end in subject.split(" -> ")]
    return ends[0] | ends[1] if [len(end) for end in ends] == [1, 1] and ends[0] != ends[1] else frozenset()


def _nodes_named(subject: str, regions: Collection[str], nodes: Collection[str]) -> frozenset[str]:
    """The nodes that a subject names, as NAME or REGION/NAME; empty if it names anything else of a region."""
    words = {word: word.rpartition("/")[2] for word in re.findall(r"[\w./-]+", subject)}
    rest = " ".join(word for word, name in words.items() if name not in nodes)
    return frozenset(() if regions_named([rest], regions) else (name for name in words.values() if name in nodes))


def regions_named(subjects: Iterable[str], regions: Collection[str]) -> frozenset[str]:
    """The regions that the subjects of findings speak of; none when one of them names no region.

    Args:
        subjects: as `Finding.subject` has them ("us-east-1/node-2 -> 192.168.70.0/26").
        regions: the names of all regions.
    """
    named: set[str] = set()
    for subject in subjects:
        found = {name for name in regions if re.search(rf"(?<![A-Za-z0-9]){re.escape(name)}(?![A-Za-z0-9])", subject)}
        if not found:
            return frozenset()
        named |= found
    return frozenset(named)


def _causes(one: Violation, violated: Sequence[Violation]) -> list[Violation]:
    """The violations that may be why this one is there too."""
    if one not in violated:
        return [other for other in violated if _blinds(other, one) and not _symptom(other, violated)]
    return [
        other
        for other in violated
        if _explains(other, one) and (_by_table(other, one) or not _symptom(other, violated))
    ]


def _symptom(one: Violation, violated: Sequence[Violation]) -> bool:
    return any(_by_table(other, one) and _explains(other, one) for other in violated)


def _by_table(cause: Violation, effect: Violation) -> bool:
    return effect.requirement in EXPLAINS.get(cause.requirement, ())


def _explains(cause: Violation, effect: Violation) -> bool:
    """Whether one violation may be why the other one is there too."""
    if not _same_objects(cause, effect) or _by_table(effect, cause):
        return False
    return _by_table(cause, effect) or (
        cause.height < effect.height and effect.requirement in BREAKS.get(cause.requirement, ())
    )


def _blinds(cause: Violation, undecided: Violation) -> bool:
    """Whether a violation may be why another requirement is inconclusive."""
    broken = BREAKS.get(cause.requirement, frozenset()) | EXPLAINS.get(cause.requirement, frozenset())
    missing = (broken | {cause.requirement}) & _BLINDS.keys()
    prefixes = (*broken, *(prefix for key in missing for prefix in _BLINDS[key]))
    return (
        cause.requirement != undecided.requirement
        and undecided.requirement.startswith(prefixes)
        and _same_objects(cause, undecided)
    )


def _same_objects(cause: Violation, effect: Violation) -> bool:
    """Whether the findings of both can concern the same objects. What names none may concern any."""
    named: list[tuple[frozenset[object], frozenset[object]]] = [(cause.regions, effect.regions)]
    if effect.requirement in _PER_PATH:
        named += [(cause.pairs, effect.pairs), (cause.nodes, effect.nodes)]
    return not any(ours and theirs and ours.isdisjoint(theirs) for ours, theirs in named)


def _reach(cause: Violation, violated: Sequence[Violation]) -> set[str]:
    """The other violations that it explains, and those that these explain in turn."""
    reached: dict[str, Violation] = {}
    ahead = [cause]
    while ahead:
        here = ahead.pop()
        for other in violated:
            if other is not cause and other.requirement not in reached and here in _causes(other, violated):
                reached[other.requirement] = other
                ahead.append(other)
    return set(reached)
