"""Find a cluster's DNS servers and their configuration: Service, selector, pods, mounted ConfigMaps. Read-only."""

import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from http import HTTPStatus
from ipaddress import IPv4Address

from meshproof.analysis.parsers.corefile import normalize_dns_name
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import service_selects
from meshproof.kube.errors import ApiError, ProbeError
from meshproof.kube.objects import is_ready
from meshproof.kube.pods import has_terminated
from meshproof.model.cidr import cluster_ipv4, parse_ipv4
from meshproof.model.facts import DnsConfiguration
from meshproof.model.facts.dns import DnsService, DnsServicePort
from meshproof.model.plan import CLUSTER_DOMAIN, DnsPlan
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.runtime.deploy import ipv4_of
from meshproof.probes.runtime.permissions import RbacRule, RbacScope

DEFAULT_SELECTOR = {"k8s-app": "kube-dns"}

SERVICE_NAMES = ("kube-dns", "dns-default")
"""The usual name of the DNS Service, and OpenShift's."""

K3S_OWNER_ANNOTATION = "objectset.rio.cattle.io/owner-gvk"
"""Annotation with which k3s marks the objects of its packaged components."""

RECONCILE_LABEL = ("addonmanager.kubernetes.io/mode", "Reconcile")
"""Label of objects that the add-on manager (AKS, GKE) periodically resets to its own manifest."""

_CONFIG_FLAGS = ("conf", "config-dir", "localip")
"""A flag each of CoreDNS, kube-dns and NodeLocal DNSCache, which distinguishes them from sidecars."""


class MissingConfigMapError(ProbeError):
    """A ConfigMap that a pod requires does not exist.

    Attributes:
        name: the ConfigMap, as NAMESPACE/NAME.
    """

    def __init__(self, name: str) -> None:
        super().__init__(f"the ConfigMap {name} does not exist")
        self.name = name


@dataclass(frozen=True)
class ClusterDns:
    """A cluster's DNS Service and its pods, including terminating ones, but not terminated ones.

    Attributes:
        address: the ClusterIP; None if no Service was found, in which case the conventional names are assumed.
        pods: if the Service selects none, the DNS servers in its namespace.
        port: the container port that UDP port 53 of the Service targets.
    """

    namespace: str
    service: str
    address: IPv4Address | None
    selector: Mapping[str, str]
    pods: tuple[KubeObject, ...]
    port: int = DNS_PORT

    @property
    def is_selected(self) -> bool:
        """Whether the DNS Service selects any of the pods."""
        return any(self.selector.items() <= _labels(pod).items() for pod in self.pods)

    def is_behind(self, service: KubeObject) -> bool:
        """Return whether a Service selects the DNS pods."""
        selector = (service["spec"].get("selector") or {}).items()
        labels = (self.selector, *map(_labels, self.pods))
        local = service["metadata"]["namespace"] == self.namespace
        return bool(local and selector) and any(selector <= pod_labels.items() for pod_labels in labels)

    @property
    def endpoint(self) -> IPv4Address | None:
        """The IP of a Ready DNS pod, to pass to `endpoint_name`, or None.

        It is None with kube-dns, which names endpoints by a hash instead of by their IP.
        """
        return next(
            filter(None, (ipv4_of(pod) for pod in self.pods if is_ready(pod) and not kube_dns_domain(pod))), None
        )

    def endpoint_name(self, address: IPv4Address, domain: str) -> str:
        """Return the name of the DNS Service's endpoint at `address`. The name exists in this cluster only."""
        return f"{str(address).replace('.', '-')}.{self.service}.{self.namespace}.svc.{domain}"


def find_cluster_dns(cluster: Cluster, address: IPv4Address | None = None) -> ClusterDns:
    """Find the Service with this ClusterIP, or else the one marked as cluster DNS. Raises ApiError."""
    services = [service for service in cluster.items("/api/v1/services") if _is_dns_service(service, address)]
    services.sort(
        key=lambda service: (cluster_ipv4(service["spec"]) != address, service["metadata"]["name"] != "kube-dns")
    )
    metadata, spec = (services[0]["metadata"], services[0]["spec"]) if services else ({}, {})
    namespace, selector = metadata.get("namespace", DnsPlan.namespace), spec.get("selector", DEFAULT_SELECTOR)
    pods = tuple(
        pod
        for pod in cluster.items("/api/v1/pods", labelSelector=",".join(map("=".join, selector.items())))
        if pod["metadata"]["namespace"] == namespace
        and selector.items() <= _labels(pod).items()
        and not has_terminated(pod)
    )
    if services and not pods:
        pods = tuple(pod for pod in cluster.items("/api/v1/pods") if _is_server(pod, namespace))
    ports = sorted(_service_ports(spec, pods), key=lambda entry: entry.protocol != "UDP")
    targets = (entry.target for entry in ports if entry.port == DNS_PORT and isinstance(entry.target, int))
    name = metadata.get("name", "kube-dns")
    return ClusterDns(namespace, name, cluster_ipv4(spec), selector, pods, next(targets, DNS_PORT))


def _is_server(pod: KubeObject, namespace: str) -> bool:
    if pod["metadata"]["namespace"] != namespace or has_terminated(pod):
        return False
    runs_coredns = "coredns" in server_container(pod).get("image", "") and bool(server_flag(pod, "conf"))
    return runs_coredns or DEFAULT_SELECTOR.items() <= _labels(pod).items()


def _service_ports(service_spec: KubeObject, pods: Iterable[KubeObject]) -> Iterator[DnsServicePort]:
    """Yield the ports of a Service, which targets those of `pods` by number or by name."""
    containers = (container for pod in pods for container in pod["spec"].get("containers") or ())
    named = {
        (port.get("name"), port.get("protocol", "TCP")): port["containerPort"]
        for container in containers
        for port in container.get("ports") or ()
    }
    for port in service_spec.get("ports") or ():
        protocol, target = port.get("protocol", "TCP"), port.get("targetPort", port["port"])
        yield DnsServicePort(protocol, port["port"], named.get((target, protocol), target), port.get("nodePort"))


def _is_dns_service(service: KubeObject, address: IPv4Address | None) -> bool:
    spec = service["spec"]
    if not spec.get("selector") or not (cluster_ip := cluster_ipv4(spec)):
        return False
    if service["metadata"]["name"] in SERVICE_NAMES and cluster_ip == address:
        return True  # even with a wrong port
    marked = service["metadata"]["name"] in SERVICE_NAMES or "kubernetes.io/cluster-service" in _labels(service)
    return (cluster_ip == address or marked) and _has_dns_port(service)


def _has_dns_port(service: KubeObject) -> bool:
    return any(port["port"] == DNS_PORT for port in service["spec"].get("ports") or ())


def read_dns_service(
    region: str, service: KubeObject, dns: ClusterDns, pods: Sequence[KubeObject]
) -> DnsService | None:
    """Convert a Service that leads to the DNS pods, or seems meant to; return None for any other.

    `pods` are all of the cluster. The result lacks the addresses of load balancers.
    """
    metadata, spec = service["metadata"], service["spec"]
    if metadata["namespace"] != dns.namespace or not spec.get("selector"):
        return None
    local = (pod for pod in pods if pod["metadata"]["namespace"] == dns.namespace and not has_terminated(pod))
    is_idle = not any(service_selects(service, pod) for pod in local)
    if not (dns.is_behind(service) or (is_idle and _has_dns_port(service))):
        return None
    return DnsService(
        region,
        dns.namespace,
        metadata["name"],
        cluster_ipv4(spec),
        tuple(sorted(spec["selector"].items())),
        tuple(_service_ports(spec, dns.pods)),
        unselected=tuple(pod["metadata"]["name"] for pod in dns.pods if is_idle),
    )


def find_node_cache(pods: Iterable[KubeObject]) -> KubeObject | None:
    """Return a pod of NodeLocal DNSCache, if there is one. Its flag `localip` lists its addresses."""
    present = (pod for pod in pods if not (has_terminated(pod) or pod["metadata"].get("deletionTimestamp")))
    return next((pod for pod in present if server_flag(pod, "localip") and server_flag(pod, "conf")), None)


def cache_addresses(pod: KubeObject) -> tuple[IPv4Address, ...]:
    """Return the addresses at which a pod of NodeLocal DNSCache answers; () for any other pod."""
    return tuple(filter(None, map(parse_ipv4, server_flag(pod, "localip").split(","))))


def own_nameservers(pod: KubeObject) -> tuple[IPv4Address, ...]:
    """Return the nameservers that a pod has instead of the cluster's. Under other policies, they come after it."""
    spec = pod["spec"]
    listed = (spec.get("dnsConfig") or {}).get("nameservers") or ()
    return tuple(filter(None, map(parse_ipv4, listed))) if spec.get("dnsPolicy") == "None" else ()


def server_container(pod: KubeObject) -> KubeObject:
    """Return the container that reads the DNS configuration; by default the first."""
    containers: list[KubeObject] = pod["spec"].get("containers") or [{}]
    return next(
        (container for container in containers if any(_flag(container, name) for name in _CONFIG_FLAGS)), containers[0]
    )


def server_flag(pod: KubeObject, name: str) -> str:
    """Return the value of a command-line flag of the DNS server, or ""."""
    return _flag(server_container(pod), name)


def kube_dns_domain(pod: KubeObject) -> str:
    """Return the cluster domain of a kube-dns pod, or "" for any other server."""
    return normalize_dns_name(server_flag(pod, "domain") or CLUSTER_DOMAIN) if server_flag(pod, "config-dir") else ""


def read_configuration(cluster: Cluster, servers: ClusterDns) -> DnsConfiguration:
    """Read the DNS servers' configuration from the ConfigMaps that their pods mount.

    If no pod's flags name a configuration, the ConfigMaps `coredns` and `coredns-custom` are read.

    Raises:
        ProbeError: it is unreadable or not in a ConfigMap, or the servers have different ones.
    """
    pods = {
        str(list(_config_map_mounts(pod))): pod
        for pod in servers.pods
        if any(server_flag(pod, name) for name in _CONFIG_FLAGS) and not pod["metadata"].get("deletionTimestamp")
    }
    if len(pods) > 1:
        names = " and ".join(pod["metadata"]["name"] for pod in pods.values())
        raise ProbeError(f"the DNS pods {names} mount different ConfigMaps, which is not supported")
    if pods:
        (pod,) = pods.values()
        flag = server_flag(pod, "dns.port") or server_flag(pod, "p")
        default_port = int(flag) if flag.isdecimal() else servers.port if flag else DNS_PORT
        return replace(read_mounted_configuration(cluster, pod), port=servers.port, default_port=default_port)
    main = _read_config_map(cluster, servers.namespace, {"name": "coredns"})
    custom = _read_config_map(cluster, servers.namespace, {"name": "coredns-custom", "optional": True})
    config_maps = {"coredns": main, "coredns-custom": custom}
    files = {"coredns/Corefile": ""} | _files(config_maps)
    return DnsConfiguration(
        cluster.region,
        tuple(files.items()),
        _reconciler(main),
        _reconciler(custom),
        port=servers.port,
        resource_versions=_resource_versions(config_maps),
    )


def read_mounted_configuration(cluster: Cluster, pod: KubeObject) -> DnsConfiguration:
    """Read the ConfigMaps that a DNS server or cache mounts. Raises ProbeError unless they hold its configuration."""
    namespace = pod["metadata"]["namespace"]
    config_maps: dict[str, KubeObject] = {}
    paths: dict[str, str] = {}
    for mount, source in _config_map_mounts(pod):
        try:
            config_map = config_maps[source["name"]] = _read_config_map(cluster, namespace, source)
        except ApiError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                raise MissingConfigMapError(f"{namespace}/{source['name']}") from error
            raise
        paths |= _mounted_paths(mount, source, list(config_map.get("data") or ()))
    domain, path = kube_dns_domain(pod), _config_path(pod, paths)
    if path not in paths:
        raise ProbeError(f"{path} of pod {pod['metadata']['name']} is not mounted from a ConfigMap")
    main = paths[path]
    mounted = (file for file in _files(config_maps).items() if file[0] in paths.values())
    files = tuple(sorted(mounted, key=lambda file: file[0] != main))
    reconcilers = {name: _reconciler(config_map) for name, config_map in config_maps.items()}
    reconciler = reconcilers.pop(files[0][0].partition("/")[0]) if files else ""
    mounts = tuple(({path: main} | paths).items())
    return DnsConfiguration(
        cluster.region,
        files,
        reconciler,
        max(reconcilers.values(), default=""),
        mounts,
        domain,
        resource_versions=_resource_versions(config_maps),
    )


def _resource_versions(config_maps: Mapping[str, KubeObject]) -> tuple[tuple[str, str], ...]:
    return tuple((name, item["metadata"].get("resourceVersion", "")) for name, item in config_maps.items() if item)


def _config_path(pod: KubeObject, paths: Mapping[str, str]) -> str:
    template = server_flag(pod, "basecorefile") or "/etc/coredns/Corefile.base"
    if server_flag(pod, "localip") and template in paths:  # NodeLocal DNSCache generates its Corefile from this
        return template
    return posixpath.normpath(server_flag(pod, "config-dir") or server_flag(pod, "conf"))


def _config_map_mounts(pod: KubeObject) -> Iterator[tuple[KubeObject, KubeObject]]:
    """Yield (volume mount, ConfigMap source), except for the ServiceAccount's CA certificate."""
    volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes") or ()}
    for mount in server_container(pod).get("volumeMounts") or ():
        volume = volumes.get(mount["name"], {})
        sources = volume.get("projected", {}).get("sources") or [volume]
        if not any("serviceAccountToken" in source for source in sources):
            yield from ((mount, source["configMap"]) for source in sources if "configMap" in source)


def _mounted_paths(mount: KubeObject, source: KubeObject, keys: Sequence[str]) -> dict[str, str]:
    """Map the paths that a ConfigMap mount creates in the container to "CONFIGMAP/KEY", or to "" for the directory."""
    items = source.get("items") or [{"key": key, "path": key} for key in keys]
    files = {item["path"]: f"{source['name']}/{item['key']}" for item in items if item["key"] in keys}
    root = posixpath.normpath(mount["mountPath"])
    if sub_path := mount.get("subPath"):
        return {root: files[sub_path]} if sub_path in files else {}
    return {root: ""} | {f"{root}/{path}": file for path, file in files.items()}


def _read_config_map(cluster: Cluster, namespace: str, source: KubeObject) -> KubeObject:
    try:
        return cluster.get(f"/api/v1/namespaces/{namespace}/configmaps/{source['name']}")
    except ApiError as error:
        if error.status == HTTPStatus.NOT_FOUND and source.get("optional"):
            return {}
        if error.status == HTTPStatus.FORBIDDEN:
            remedy = f"check that dns.namespace is {namespace} and dns.config_maps lists {source['name']}"
            raise ProbeError(
                f"{error}; {remedy}, and apply the output of `meshproof rbac`", error.gap_reason
            ) from error
        raise


def _files(config_maps: Mapping[str, KubeObject]) -> dict[str, str]:
    return {
        f"{name}/{key}": text
        for name, config_map in config_maps.items()
        for key, text in sorted((config_map.get("data") or {}).items())
    }


def _reconciler(config_map: KubeObject) -> str:
    if (config_map.get("metadata", {}).get("annotations") or {}).get(K3S_OWNER_ANNOTATION, "").startswith("k3s."):
        return "k3s"
    return "the add-on manager" if RECONCILE_LABEL in _labels(config_map).items() else ""


def _labels(item: KubeObject) -> Mapping[str, str]:
    return item.get("metadata", {}).get("labels") or {}


def _flag(container: KubeObject, name: str) -> str:
    """Return the value of a container's Go flag (one or two dashes, with or without "="), or "" if it is not set."""
    words: list[str] = [*(container.get("command") or ()), *(container.get("args") or ())]
    for word, following in zip(words, [*words[1:], ""], strict=False):
        flag, equals, value = word.partition("=")
        if flag in (f"-{name}", f"--{name}"):
            return value if equals else following
    return ""


def corefile_rules(scope: RbacScope) -> list[RbacRule]:
    """Return the permissions to read the configuration of the DNS servers."""
    dns, purpose = scope.fleet.plan.dns, "to read how CoreDNS forwards queries for other clusters"
    return [RbacRule("get", "", "configmaps", dns.namespace, purpose, name, optional=True) for name in dns.config_maps]
