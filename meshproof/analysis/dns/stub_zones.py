"""Render the CoreDNS server blocks that forward a remote zone, and the Service to which they forward."""

import re
from collections.abc import Iterable
from typing import Any

LABELS = {"k8s-app": "kube-dns"}
NODE_PORT = 30053
"""The NodePort of the DNS Service for other clusters. It is fixed, because their Corefiles name it."""

CACHE_SECONDS = 10
CUSTOM_CONFIG_MAP = "coredns-custom"

_CUSTOM_IMPORT = re.compile(r"^\s*import \S*custom/\*\.server", re.MULTILINE)


def server_block(zone: str, upstreams: Iterable[str], port: int = 53) -> str:
    """Render a CoreDNS server block that listens on `port` and forwards a zone to ADDRESS[:PORT] upstreams."""
    return f"{zone}:{port} {{\n    errors\n    cache {CACHE_SECONDS}\n    forward . {' '.join(upstreams)}\n}}\n"


def imports_custom_blocks(corefile: str) -> bool:
    """Return whether a Corefile imports blocks from coredns-custom, as on k3s and AKS, which overwrite the Corefile."""
    return bool(_CUSTOM_IMPORT.search(corefile))


def node_port_service(namespace: str, target_port: int = 53) -> dict[str, Any]:
    """Return the Service through which other clusters reach the DNS pods, if ClusterIPs are not routed."""
    port = {"port": 53, "nodePort": NODE_PORT} | ({} if target_port == 53 else {"targetPort": target_port})
    ports = [{"name": protocol.lower(), "protocol": protocol, **port} for protocol in ("UDP", "TCP")]
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "kube-dns-mesh", "namespace": namespace},
        "spec": {"type": "NodePort", "selector": dict(LABELS), "ports": ports},
    }
