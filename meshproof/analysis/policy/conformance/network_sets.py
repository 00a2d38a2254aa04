"""Model test pods as members of the Calico network sets and `ipBlock` lists that enumerate remote pods.

A controller adds test pods to such a list while they exist; a manually maintained list never has them. The lists are
not read at probe time, so either case is possible.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Any

from meshproof.analysis.policy.model import Endpoint, NetworkSet, Policy, PolicyKind, World
from meshproof.analysis.policy.sets.cidrs import address_number, dual_stack_set, parse_cidr
from meshproof.model.cidr import IpAddress
from meshproof.model.facts import Participant, PeerKind
from meshproof.model.plan import DATABASE, PolicyPlan


def with_probes_listed(world: World, intent: PolicyPlan, participants: Sequence[Participant]) -> World:
    """Return a copy of `world` in which each /32 or /128 list includes the test pods of its role and region."""
    probes = [each for each in participants if each.kind is PeerKind.ROLE]

    def extend(network_set: NetworkSet) -> NetworkSet:
        if any(parse_cidr(net).num_addresses > 1 for net in network_set.nets):
            return network_set
        members = dual_stack_set(network_set.nets)
        pods = [(pod, ip) for pod in world.endpoints for ip in pod.addresses if address_number(ip) in members]
        added = []
        for probe in probes:
            labels = intent.labels(probe.role, probe.region).items()
            has_peer = _lists_peer(pods, probe, intent)
            # A set of clients may be empty. One without any of the database's pods is out of date.
            by_labels = (
                probe.role != DATABASE
                and labels <= network_set.labels.items()
                and network_set.labels.get(intent.region_label, probe.region) == probe.region
            )
            if probe.region != network_set.cluster and (has_peer or by_labels):
                added.append(str(ip_network(probe.ip)))
        return replace(network_set, nets=(*network_set.nets, *added))

    policies = tuple(_with_ip_blocks(policy, world, intent, probes) for policy in world.policies)
    return replace(world, network_sets=tuple(map(extend, world.network_sets)), policies=policies)


def _with_ip_blocks(policy: Policy, world: World, intent: PolicyPlan, probes: Sequence[Participant]) -> Policy:
    """Add the test pods to each NetworkPolicy rule that lists a remote pod of the same role and region by IP."""
    if policy.kind is not PolicyKind.KUBERNETES_NETWORK_POLICY:
        return policy

    def extend(rule: Mapping[str, Any], peer_key: str) -> Mapping[str, Any]:
        cidrs = {parse_cidr(peer["ipBlock"]["cidr"]) for peer in rule.get(peer_key) or () if peer.get("ipBlock")}
        hosts = {cidr[0] for cidr in cidrs if cidr.num_addresses == 1}
        remote = (pod for pod in world.endpoints if hosts and pod.cluster != policy.cluster)
        pods = [(pod, ip) for pod in remote for ip in pod.addresses if ip in hosts]
        added = [{"ipBlock": {"cidr": str(ip_network(each.ip))}} for each in probes if _lists_peer(pods, each, intent)]
        return {**rule, peer_key: [*rule[peer_key], *added]} if added else rule

    peer_keys = {"ingress": "from", "egress": "to"}
    specs = (
        {
            **spec,
            **{
                key: [extend(rule, peer_key) for rule in spec[key]]
                for key, peer_key in peer_keys.items()
                if spec.get(key)
            },
        }
        for spec in policy.specs
    )
    return replace(policy, specs=tuple(specs))


def _lists_peer(listed: Sequence[tuple[Endpoint, IpAddress]], probe: Participant, intent: PolicyPlan) -> bool:
    """Return whether a pod with the role and region of a test pod is listed in the same IP family."""
    labels = intent.labels(probe.role, probe.region).items()
    return any(
        (pod.cluster, ip.version) == (probe.region, probe.family) and labels <= pod.labels.items() for pod, ip in listed
    )
