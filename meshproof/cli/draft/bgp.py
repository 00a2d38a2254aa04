"""Tell the design of a BGP mesh from steps that are still missing, by comparing the clusters with each other."""

from collections.abc import Iterator, Sequence
from itertools import combinations, count

from meshproof.analysis.dns.coredns import zone_forwards
from meshproof.cli.draft.cidrs import SERVICES
from meshproof.cli.draft.document import assumed
from meshproof.cli.draft.survey import Survey
from meshproof.model.cidr import covers, overlaps
from meshproof.model.facts import MeshConfiguration
from meshproof.model.plan import BgpTopology
from meshproof.probes.observers.calico.configuration import DEFAULT_AS
from meshproof.probes.observers.inventory import read_node

_Speaker = tuple[Survey, MeshConfiguration]


def relate_bgp(surveys: Sequence[Survey]) -> None:
    """Adjust the drafted ASNs, BGP topology and `services_routed` where the clusters' BGP set-up looks unfinished.

    The clusters are compared with each other, and a note records the assumed values.
    """
    speakers = [(survey, survey.bgp) for survey in surveys if survey.bgp]
    _complete_as_numbers(speakers)
    _complete_reflectors([survey for survey, _ in speakers])
    _complete_service_routes(speakers)


def _complete_as_numbers(speakers: Sequence[_Speaker]) -> None:
    """Draft a new ASN for each cluster that shares the default ASN, or lacks the one that remote BGPPeers expect.

    An ASN that clusters share is kept if their BGPPeers agree with it.
    """
    unnumbered = []
    for survey, configuration in speakers:
        own, named = survey.region["as_number"].value, list(_named_by_peers(survey, speakers))
        is_unset = configuration.identities[0].has_default_as and own == DEFAULT_AS
        if len(set(named)) == 1 and named[0] != own and (is_unset or len(named) > 1):
            _assume_as_number(survey, named[0], "the BGPPeers of the other clusters")
        elif is_unset and not named:
            unnumbered.append(survey)
    for survey in reversed(unnumbered):  # the first can keep the default
        used = [other.region["as_number"].value for other, _ in speakers]
        if used.count(DEFAULT_AS) > 1:
            used += (
                peering.as_number for _, other in speakers for peering in other.peerings
            )  # such as those of routers
            free = DEFAULT_AS + [other for other, _ in speakers].index(survey)
            _assume_as_number(
                survey, next(number for number in count(free) if number not in used), "a free private ASN"
            )


def _named_by_peers(survey: Survey, speakers: Sequence[_Speaker]) -> Iterator[int]:
    """Yield the ASNs that the BGPPeers of each other cluster expect of the nodes of the cluster `survey`."""
    addresses = {read_node("", node).internal_ip for node in survey.nodes}
    for other, configuration in speakers:
        peerings = (peering for peering in configuration.peerings if peering.peer_ip and peering.peer_ip in addresses)
        if other is not survey:
            yield from {peering.as_number for peering in peerings if peering.as_number}


def _assume_as_number(survey: Survey, number: int, source: str) -> None:
    survey.notes.append(f"it has AS {survey.region['as_number'].value}; the file assumes AS {number}, from {source}")
    survey.region["as_number"] = assumed(number, source)


def _complete_reflectors(surveys: Sequence[Survey]) -> None:
    """Draft the route reflector topology for all clusters if any has reflectors, and note the assumption.

    A full mesh in the others is no evidence of intent: it is only what Calico starts with.
    """
    if not any("route_reflectors" in survey.region for survey in surveys):
        return
    for survey in surveys:
        if "route_reflectors" not in survey.region:
            survey.cni["bgp"] = assumed(BgpTopology.ROUTE_REFLECTORS.value, "other clusters have route reflectors")
            survey.notes.append("it has no route reflector yet; the file assumes that it gets some, as others have")


def _complete_service_routes(speakers: Sequence[_Speaker]) -> None:
    """Set `services_routed` in every cluster's draft if the mesh seems meant to route Service CIDRs.

    It does if at least half of the clusters advertise their Service CIDR, or one cluster uses another's. Nothing is set
    if the clusters' Service addresses overlap.
    """
    surveys = [survey for survey, _ in speakers]
    pairs = [(one.used.get(SERVICES, ()), other.used.get(SERVICES, ())) for one, other in combinations(surveys, 2)]
    if any(overlaps(one, *other) for one, other in pairs):
        return
    silent = [survey for survey in surveys if not survey.cni["services_routed"].value]
    if 2 * len(silent) > len(surveys) and not any(_uses_remote_services(survey, surveys) for survey in surveys):
        return
    for survey in silent:
        survey.cni["services_routed"] = assumed(True, "the mesh is prepared for routed Service CIDRs")
        survey.notes.append("it does not advertise its Service CIDR yet; the file assumes that it will")


def _uses_remote_services(survey: Survey, surveys: Sequence[Survey]) -> bool:
    """Return whether a cluster has an IPPool for a remote Service CIDR, or a DNS upstream in one."""
    remote = [cidr for other in surveys if other is not survey for cidr in other.used.get(SERVICES, ())]
    upstreams = (address for rule in zone_forwards(survey.corefile) for address, _ in rule.forward.targets)
    return any(pool in remote for pool in survey.disabled_pools) or any(
        covers(remote, upstream) for upstream in upstreams
    )
