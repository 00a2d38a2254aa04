"""The DNS zones and names of the planned clusters, and descriptions of DNS responses."""

import re

from meshproof.analysis.dns.coredns import in_zone
from meshproof.analysis.formation.members import database_of
from meshproof.model.facts import DnsResponse, ProbeOutcome
from meshproof.model.formatting import format_list
from meshproof.model.plan import CLUSTER_DOMAIN, CLUSTERSET_DOMAIN, Plan
from meshproof.model.subjects import ClusterRef, RegionRef, Subject, towards

DEFINITIVE_RCODES = ("NOERROR", "NXDOMAIN")
"""Response codes that show that a query reached a server for the zone."""


def shared_zone(plan: Plan, region: str) -> str:
    """Return the zone in which other regions look up a region's database."""
    database = database_of(plan)
    return f"{database.namespace(region)}.svc.{CLUSTERSET_DOMAIN}" if plan.uses_clusterset else database.zone(region)


def headless_name(plan: Plan, region: str) -> str:
    """Return the DNS name of a region's headless database Service. In a ClusterSet, other regions may share it."""
    return f"{database_of(plan).service_in(region)}.{shared_zone(plan, region)}"


def cluster_domain_of(plan: Plan, zone: str) -> str | None:
    """Return the longest of the planned cluster domains and `cluster.local` that contains the zone, or None."""
    domains = {CLUSTER_DOMAIN, *(region.cluster_domain for region in plan.regions)}
    return max((domain for domain in domains if in_zone(zone, domain)), key=len, default=None)


def domain_owner(plan: Plan, zone: str) -> str | None:
    """Return the region whose cluster domain contains the zone, unless several regions have that domain."""
    owners = [region.name for region in plan.regions if region.cluster_domain == cluster_domain_of(plan, zone)]
    return owners[0] if len(owners) == 1 else None


def zone_namespace(plan: Plan, zone: str) -> str:
    """Return the namespace in NAMESPACE.svc.DOMAIN or NAMESPACE.pod.DOMAIN, or "" for any other zone."""
    domain = cluster_domain_of(plan, zone)
    match = re.search(rf"([^.]+)\.(svc|pod)\.{re.escape(domain)}$", zone) if domain else None
    return match[1] if match else ""


def namespace_of(plan: Plan, region: str) -> str:
    """Return the namespace that a region exposes to the others: the database's, or else the region's name."""
    return plan.database.namespace(region) if plan.database else region


def zone_of(plan: Plan, region: str) -> str:
    """Return the region's DNS zone, NAMESPACE.svc.DOMAIN."""
    return f"{namespace_of(plan, region)}.svc.{plan.region(region).cluster_domain}"


def describe_dns_response(response: DnsResponse) -> str:
    """Format a query result for a finding, such as "NOERROR 10.0.0.1" or "no response (dropped)"."""
    if response.outcome is not ProbeOutcome.OPEN:
        reason = f"{response.outcome.value}: {response.detail}" if response.detail else response.outcome.value
        return f"no response ({reason})"
    if response.detail and not response.addresses:
        return f"{response.code} ({response.detail})"
    addresses = f" {format_list(sorted(set(response.addresses)))}" if response.addresses else ""
    return f"{response.code}{addresses or (' without an address' if response.code == 'NOERROR' else '')}"


def query_ref(text: str, client: str, owner: str) -> Subject:
    """Return a finding's subject for queries from the region `client` for names of the region `owner`, if any."""
    subject = Subject(text, RegionRef(client))
    return subject if owner in ("", client) else towards(subject, owner)


def zone_ref(plan: Plan, region: str, zone: str) -> Subject:
    """Return a finding's subject for a DNS zone in one cluster. It also concerns the regions that own the zone."""
    owners = (RegionRef(owner.name) for owner in plan.regions if zone_of(plan, owner.name) == zone)
    return ClusterRef(region) + Subject(f": zone {zone}", *owners)
