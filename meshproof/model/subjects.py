"""What a finding is about: references to clusters, nodes, pods, objects and paths.

A subject is the text that reports show and waivers match, together with the places that it refers to. Root cause
analysis and the commands that confirm a violation read only the places. Join subjects and text with `+`, which keeps
the places; an f-string keeps only the text:

    ClusterRef("us-east-1") + ": zone example.org"
"""

# ruff: noqa: D102 - the docstring of each class describes its constructor

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network
from typing import Self


@dataclass(frozen=True)
class Place:
    """A region's cluster as a whole, or one of its nodes or pods."""

    region: str
    node: str = ""
    pod: str = ""


@dataclass(frozen=True)
class InOutage:
    """The `name` of the outage that a finding is about, and the kind of consistency `anomaly` found in it, if any."""

    name: str
    anomaly: str = ""


@dataclass(frozen=True)
class Traffic:
    """Traffic that fails on a path.

    Attributes:
        protocol: "TCP", "UDP", "ICMP" or "SCTP".
        port: 0 means any.
        only_port: another port works between the same two pods.
    """

    protocol: str
    port: int = 0
    only_port: bool = False

    def overlaps(self, other: Traffic) -> bool:
        """Return whether both have the same protocol and may have the same port, so one fault can affect both."""
        any_port = not (self.port and other.port) and not (self.only_port or other.only_port)
        return self.protocol == other.protocol and (any_port or self.port == other.port)


@dataclass(frozen=True)
class Destination:
    """The addresses to which a fault is limited, such as the prefix of a route."""

    prefix: IPv4Network


@dataclass(frozen=True)
class Location:
    """The regions, nodes and pods that a finding is about. For a path, `targets` are those at its far end.

    Places are in the order of the subject's text.
    `is_link` means that the places are the two ends of a path without a direction. Empty `traffic` means any
    traffic, and empty `destinations` any destination.
    """

    places: tuple[Place, ...] = ()
    targets: tuple[Place, ...] = ()
    outage: InOutage | None = None
    is_link: bool = field(default=False, compare=False)
    traffic: tuple[Traffic, ...] = ()
    destinations: tuple[Destination, ...] = field(default=(), compare=False)

    @property
    def ends(self) -> tuple[Place, ...]:
        """The places and the targets."""
        return *self.places, *self.targets

    @property
    def has_both_ends(self) -> bool:
        """Whether the location is a path or a link, and neither end is unknown."""
        return self.is_link or bool(self.places and self.targets)


_ANYWHERE = Location()


class Subject(str):
    """The subject of a finding: a text that also knows the places it is about. It compares and is stored as text."""

    location: Location

    def __new__(cls, text: str, *about: object) -> Self:
        """Create a subject with this text, and with the places, traffic, destinations and outage found in `about`."""
        subject = str.__new__(cls, text)
        places: list[Place] = []
        targets: list[Place] = []
        traffic: list[Traffic] = []
        destinations: list[Destination] = []
        outage, is_link = None, False
        for part in about:
            location = Location((part,)) if isinstance(part, Place) else locate(part)
            places += location.places
            targets += location.targets
            traffic += [part] if isinstance(part, Traffic) else location.traffic
            destinations += [part] if isinstance(part, Destination) else location.destinations
            is_link |= location.is_link
            outage = part if isinstance(part, InOutage) else outage or location.outage
        subject.location = Location(
            places=tuple(dict.fromkeys(places)),
            targets=tuple(dict.fromkeys(targets)),
            outage=outage,
            is_link=is_link,
            traffic=tuple(dict.fromkeys(traffic)),
            destinations=tuple(destinations),
        )
        return subject

    def __add__(self, other: str) -> Subject:
        return Subject(f"{self}{other}", self, other)

    def __radd__(self, other: str) -> Subject:
        return Subject(f"{other}{self}", other, self)

    def __reduce__(self) -> tuple[object, ...]:
        return Subject, (str(self),), self.__dict__


class RegionRef(Subject):
    """A region: "us-east-1"."""

    def __new__(cls, region: str) -> Self:
        return super().__new__(cls, region, Place(region))


class ClusterRef(Subject):
    """The cluster of a region: "cluster us-east-1"."""

    def __new__(cls, region: str) -> Self:
        return super().__new__(cls, f"cluster {region}", Place(region))


class NodeRef(Subject):
    """A node: "us-east-1/node-2". The region is left out if the node's name starts with it."""

    def __new__(cls, region: str, name: str) -> Self:
        return super().__new__(cls, name if name.startswith(region) else f"{region}/{name}", Place(region, name))


class PodRef(Subject):
    """A pod: "us-east-1/cockroachdb-0"."""

    def __new__(cls, region: str, name: str) -> Self:
        return super().__new__(cls, f"{region}/{name}", Place(region, pod=name))


class ObjectRef(Subject):
    """Any other object of a region, named with its kind: "us-east-1: route table rtb-1"."""

    def __new__(cls, region: str, name: str) -> Self:
        return super().__new__(cls, f"{region}: {name}", Place(region))


class PathRef(Subject):
    """The path between two subjects: "us-east-1/node-2 -> us-west-1". An end can be plain text, such as an address."""

    def __new__(cls, source: object, target: object) -> Self:
        path = super().__new__(cls, f"{source} -> {target}")
        path.location = Location(locate(source).places, locate(target).places)
        return path


class LinkRef(Subject):
    """Both directions between two nodes or regions: "us-east-1/node-2 <-> us-west-1"."""

    def __new__(cls, one: str, other: str) -> Self:
        link = super().__new__(cls, f"{one} <-> {other}", one, other)
        link.location = replace(link.location, is_link=True)
        return link


def extend_location(subject: str, *about: object) -> Subject:
    """Return a subject with the same text that is also about some traffic, destinations or places."""
    return Subject(subject, subject, *about)


def towards(subject: str, region: str) -> Subject:
    """Return a subject with the same text that is the path from its places to a region."""
    path = Subject(subject, subject)
    path.location = replace(path.location, targets=(Place(region),))
    return path


def locate(subject: object) -> Location:
    """Return the location of a finding's subject. That of plain text is empty, which means any place."""
    return subject.location if isinstance(subject, Subject) else _ANYWHERE


def involves(location: Location, places: Collection[Place]) -> bool:
    """Return whether a finding's location has all its sources, or all its targets, within `places`.

    For a link, either end suffices. A node or pod is also within `places` if its region is listed.
    """

    def is_within(place: Place) -> bool:
        return place in places or Place(place.region) in places

    if location.is_link:
        return any(map(is_within, location.places))
    return any(end and all(map(is_within, end)) for end in (location.places, location.targets))


def common_place(locations: Sequence[Location]) -> Place | None:
    """Return the one node or pod, or else the one region, that all locations involve; None if none is unique."""
    ends = {place for location in locations[:1] for place in location.ends}
    regions = {Place(place.region) for place in ends}
    for candidates in (ends - regions, regions):
        common = [place for place in candidates if all(involves(location, [place]) for location in locations)]
        if len(common) == 1:
            return common[0]
    return None
