"""Read the DNS Service, its configuration and the domain under which other clusters resolve a cluster's names."""

import re
from collections.abc import Iterator, Sequence

from meshproof.analysis.dns.coredns import trace_query, zone_forwards
from meshproof.analysis.dns.forwarding import kube_dns_corefile, load_configuration
from meshproof.analysis.parsers.corefile import Corefile, normalize_dns_name
from meshproof.cli.draft.database import start_flag
from meshproof.cli.draft.document import assumed, estimated, observed
from meshproof.cli.draft.survey import Survey
from meshproof.kube.database import controller_of, service_selects
from meshproof.kube.errors import ApiError, ProbeError
from meshproof.logs import ignore_errors
from meshproof.model.plan import CLOUD_DNS, CLUSTER_DOMAIN, CLUSTERSET_DOMAIN, DnsPlan
from meshproof.probes.observers.dns.discovery import (
    ClusterDns,
    cache_addresses,
    find_cluster_dns,
    find_node_cache,
    kube_dns_domain,
    read_configuration,
)


def read_dns(survey: Survey) -> None:
    """Store a cluster's DNS settings, DNS addresses and Corefile in the survey. Raises ProbeError."""
    servers = find_cluster_dns(survey.cluster)
    if servers.address is None:
        raise ProbeError(
            "no Service is marked as cluster DNS; if the nameserver in a pod's /etc/resolv.conf is not the tenth "
            "address of the service CIDR, set dns_address to it, or node_local_dns if it is outside that CIDR"
        )
    source = f"Service {servers.namespace}/{servers.service}"
    survey.region["dns_address"] = observed(str(servers.address), source)
    survey.dns["namespace"] = observed(servers.namespace, source)
    for kind, name in map(controller_of, servers.pods):
        if kind == "ReplicaSet":
            survey.dns["deployment"] = observed(name.rpartition("-")[0], "the owner of the DNS pods")
    cache = find_node_cache(survey.pods)
    # A cache that also listens on the ClusterIP is transparent to pods.
    if cache and (addresses := cache_addresses(cache)) and servers.address not in addresses:
        survey.region["node_local_dns"] = observed(str(addresses[0]), "NodeLocal DNSCache's -localip")
    volumes = (volume for pod in (*servers.pods, cache) if pod for volume in pod["spec"].get("volumes") or ())
    mounted = {volume["configMap"]["name"] for volume in volumes if "configMap" in volume}
    if mounted - set(DnsPlan.config_maps):
        survey.dns["config_maps"] = observed(sorted(mounted), "the volumes of the DNS pods")
    domain = _custom_gke_domain(survey, servers)
    survey.corefile = (
        kube_dns_corefile(domain)
        if domain and not servers.pods
        else load_configuration(read_configuration(survey.cluster, servers))
    )
    if not domain:
        return
    has_stub_domains = any(rule.zone != "." for rule in zone_forwards(survey.corefile))
    if not has_stub_domains:
        basis = "Cloud DNS, because kube-dns has a custom domain and no stub domains"
        survey.region.setdefault("node_local_dns", estimated(str(CLOUD_DNS), basis))


def _custom_gke_domain(survey: Survey, servers: ClusterDns) -> str:
    """Return the domain of kube-dns on Google Cloud, or "" for the default. Cloud DNS with VPC scope sets one."""
    if not any(node["spec"].get("providerID", "").startswith("gce:") for node in survey.nodes):
        return ""
    pods = list(servers.pods)
    if not pods:  # an idle kube-dns may be scaled to zero
        with ignore_errors("reading the Deployment kube-dns", ApiError):
            deployment = survey.cluster.get(f"/apis/apps/v1/namespaces/{servers.namespace}/deployments/kube-dns")
            pods.append(deployment["spec"]["template"])
    return next((domain for domain in map(kube_dns_domain, pods) if domain != CLUSTER_DOMAIN), "")


def relate_dns(surveys: Sequence[Survey]) -> None:
    """Draft each cluster's domain, and whether ClusterIPs are routed, from the DNS forwarding rules of all clusters."""
    forwards = [forward for survey in surveys for forward in zone_forwards(survey.corefile)]
    forwarded = {f".{forward.zone}".rpartition(".svc.")[2].lstrip(".") for forward in forwards} - {CLUSTER_DOMAIN}
    targets = {str(address) for forward in forwards for address, _port in forward.forward.targets}
    addresses = [survey.region["dns_address"].value for survey in surveys if "dns_address" in survey.region]
    routed = len(set(addresses)) == len(addresses) and not targets.isdisjoint(addresses)
    for survey in surveys:
        domain = _served_domain(survey.corefile, [*sorted(forwarded), *_joined_domains(survey)])
        survey.region["cluster_domain"] = (
            observed(domain, "the DNS configuration") if domain else assumed(CLUSTER_DOMAIN, "the default")
        )
        if routed and "bgp" not in survey.cni:
            survey.cni["services_routed"] = observed(True, "DNS servers forward to remote ClusterIPs")
        if len(surveys) > 1 and _lacks_forwarding(survey):
            survey.notes.append("its DNS forwards no zone to another cluster; a database across clusters needs that")
        survey.notes += _ipv6_only_services(survey)


def _ipv6_only_services(survey: Survey) -> Iterator[str]:
    for service in survey.services:
        is_of_database = any(service_selects(service, pod) for pod in survey.members)
        if is_of_database and service["spec"].get("ipFamilies") == ["IPv6"]:
            yield (
                f"the Service {service['metadata']['name']} has only IPv6 records; runs compare A records, "
                "so NET-DNS-006 will be inconclusive for its names"
            )


def _joined_domains(survey: Survey) -> list[str]:
    """Return the cluster domains, other than cluster.local, in the --join addresses of a cluster's database.

    The join list has them even before any cluster forwards them.
    """
    domains = re.findall(r"\.svc\.([a-z0-9.-]+)", start_flag(survey, "--join"))
    return sorted(set(map(normalize_dns_name, domains)) - {CLUSTER_DOMAIN})


def _lacks_forwarding(survey: Survey) -> bool:
    """Return whether a cluster is known to forward no zone, and uses neither a ClusterSet nor Cloud DNS."""
    corefile = survey.corefile
    if not corefile.blocks or corefile.unread or survey.region.keys() & {"clusterset_id", "node_local_dns"}:
        return False
    return all(rule.zone == "." for rule in zone_forwards(corefile))


def _served_domain(corefile: Corefile, preferred: Sequence[str]) -> str | None:
    """Return the cluster domain that CoreDNS's kubernetes plugin answers for, possibly after a rewrite; or None.

    The `preferred` domains are tried first, and then the plugin's own zones.
    """
    own = (
        zone for block in corefile.blocks for line in block.all("kubernetes") for zone in line.arguments or block.zones
    )
    for domain in (*preferred, *map(normalize_dns_name, own)):
        if domain not in ("", ".", CLUSTERSET_DOMAIN) and not domain.endswith(".arpa"):
            authority = trace_query(corefile, f"kubernetes.default.svc.{domain}").authority
            if authority and authority.name == "kubernetes":
                return domain
    return None
