"""Render an agent's state in the formats of Cilium 1.19, limited to the fields that meshproof reads."""

import json
import math
from datetime import UTC, datetime
from ipaddress import IPv4Address
from typing import Any

from meshproof.lab.cilium.state import AgentState, NodeHealth, RemoteState
from meshproof.model.values import parse_duration

_POLICY_ENABLED = {(False, False): "none", (True, False): "ingress", (False, True): "egress", (True, True): "both"}


def to_json(value: object) -> str:
    """Serialize with two-space indentation and sorted keys."""
    return json.dumps(value, indent=2, sort_keys=True, ensure_ascii=False) + "\n"


def status(state: AgentState) -> str:
    """Render `status -o json`."""
    settings = state.settings
    agent = {"state": "Ok", "msg": f"{state.version} (v{state.version})"}
    if state.kubernetes_error:
        agent = {"state": "Failure", "msg": f"Kubernetes service is not ready: {state.kubernetes_error}"}
    bits = 15 if settings.get("max-connected-clusters") == "511" else 16
    masquerades = settings.get("enable-ipv4-masquerade", "true") == "true"
    routing = settings.get("routing-mode", "tunnel")
    return to_json(
        {
            "bpf-maps": {
                "maps": [
                    {"name": "Non-TCP connection tracking", "size": _tcp_map_size(state) // 2},
                    {"name": "TCP connection tracking", "size": _tcp_map_size(state)},
                ]
            },
            "cilium": agent,
            "cluster": {"self": state.node if state.cluster == "default" else f"{state.cluster}/{state.node}"},
            "cluster-mesh": {"clusters": [_remote(remote) for remote in state.remotes]},
            "controllers": [
                {
                    "name": controller.name,
                    "status": _omit_empty(
                        consecutive_failure_count=controller.failures, last_failure_msg=controller.last_error
                    ),
                }
                for controller in state.controllers
            ],
            "identity-range": {
                "min-identity": state.cluster_id << bits or 256,
                "max-identity": (state.cluster_id + 1 << bits) - 1,
            },
            "masquerading": _omit_empty(
                enabled=masquerades,
                enabledProtocols=_omit_empty(ipv4=masquerades),
                snat_exclusion_cidr_v4=settings.get("ipv4-native-routing-cidr"),
            ),
            "routing": _omit_empty(
                inter_host_routing_mode=routing.capitalize(),
                tunnel_protocol=settings.get("tunnel-protocol", "vxlan") if routing == "tunnel" else "",
            ),
        }
    )


def _tcp_map_size(state: AgentState) -> int:
    return int(state.settings.get("bpf-ct-global-tcp-max", 1 << 19))


def metrics(state: AgentState) -> str:
    """Render `metrics list -p bpf_map_pressure -o json`. An empty map has no metric."""
    pressure = min(1, state.connections / _tcp_map_size(state))
    gauge = {"labels": {"map_name": "ct4_global"}, "name": "cilium_bpf_map_pressure", "value": pressure}
    return to_json([gauge] if pressure else None)


def timeout(setting: str, state: AgentState) -> str:
    """Render `config get SETTING` for a TCP connection timeout: its value in nanoseconds, by default 8000 s."""
    return f"{parse_duration(state.settings.get(setting, '8000s')).total_seconds() * 1e9:.0f}\n"


def nodes(state: AgentState) -> str:
    """Render `node list -o json`."""
    return to_json(
        [
            {
                "name": f"{node.cluster}/{node.name}",
                "primary-address": {"ipv4": {"alloc-range": str(node.pod_cidr or ""), "ip": str(node.address)}},
            }
            for node in state.nodes
        ]
    )


def ipcache(state: AgentState) -> str:
    """Render `bpf ipcache list` as text, which the observers filter line by line."""
    rows = (
        f"{entry.prefix!s:20}identity={entry.identity} encryptkey=0 tunnelendpoint={entry.tunnel or IPv4Address(0)} "
        f"flags={'hastunnel' if entry.tunnel else '<none>'}\n"
        for entry in state.ipcache
    )
    return "IP PREFIX/ADDRESS   IDENTITY\n" + "".join(rows)


def identities(state: AgentState) -> str:
    """Render `identity list -o json`."""
    return to_json([{"id": identity.id, "labels": identity.labels} for identity in state.identities])


def endpoints(state: AgentState) -> str:
    """Render `endpoint list -o json`."""
    return to_json(
        [
            {
                "status": {
                    "external-identifiers": {"k8s-namespace": endpoint.namespace, "k8s-pod-name": endpoint.pod},
                    "identity": {"id": endpoint.identity, "labels": endpoint.labels},
                    "policy": {"realized": {"policy-enabled": _POLICY_ENABLED[endpoint.enforcement]}},
                }
            }
            for endpoint in state.endpoints
        ]
    )


def services(state: AgentState) -> str:
    """Render `service list -o json`."""
    return to_json(
        [
            {
                "spec": {
                    "backend-addresses": [{"ip": str(backend.address)} for backend in service.backends],
                    "flags": {"name": service.name, "namespace": service.namespace},
                }
            }
            for service in state.services
        ]
    )


def health(report: tuple[NodeHealth, ...]) -> str:
    """Render `cilium-health status -o json` with the current time. A successful probe has no `status` field."""
    now = f"{datetime.now(UTC):%FT%TZ}"
    minutes, seconds = divmod(60 * math.log1p(2 * len(report)), 60)  # Cilium probes two addresses per node

    def probes(node: NodeHealth) -> dict[str, Any]:
        results = {"icmp": node.icmp, "http": node.http}
        return {kind: _omit_empty(status=error, lastProbed=now) for kind, error in results.items()}

    hosts = [
        {"name": node.name, "host": {"primary-address": {"ip": str(node.address), **probes(node)}}} for node in report
    ]
    return to_json({"nodes": hosts, "probeInterval": f"{minutes:.0f}m{seconds:.9f}s", "timestamp": now})


def _remote(remote: RemoteState) -> dict[str, Any]:
    model = _omit_empty(
        name=remote.name,
        ready=remote.ready,
        connected=remote.connected,
        status=remote.status,
        num_nodes=remote.nodes,
        num_endpoints=remote.endpoints,
        num_identities=remote.identities,
        num_failures=remote.failures,
    )
    model["synced"] = dict.fromkeys(("nodes", "endpoints", "identities", "services") if remote.synced else (), True)
    if remote.cluster_id is not None:
        model["config"] = _omit_empty(retrieved=True, cluster_id=remote.cluster_id)
    return model


def _omit_empty(**fields: Any) -> dict[str, Any]:
    """Return the fields that Go's `omitempty` would keep, with hyphens for the underscores in their names."""
    return {name.replace("_", "-"): value for name, value in fields.items() if value}
