"""Calico network sets, and `ipBlock` peers of a NetworkPolicy, that list the pods of another cluster one by one.

A controller adds the probe pods to such a set while they exist; a set that is kept by hand never has them. The sets
are not read at the moment of a probe, so either may have been the case.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from analysis.core.plan import DATABASE, PolicyPlan
from analysis.facts import Participant, Party
from analysis.policy.model import NetworkSet, Policy, PolicyKind, World
from analysis.policy.sets.cidrs import addresses, any_network


def with_probes_listed(world: World, intent: PolicyPlan, participants: Sequence[Participant]) -> World:
    """The world in which every such set also lists the probe pods of the role and region that it stands for."""
    probes = [each for each in participants if each.party is Party.ROLE]

    def extended(found: NetworkSet) -> NetworkSet:
        if any(any_network(net).num_addresses > 1 for net in found.nets):
            return found
        listed = addresses(found.nets)
        pods = [pod for pod in world.endpoints if int(pod.address) in listed]
        added = []
        for probe in probes:
            labels = intent.labels(probe.role, probe.region).items()
            has_peer = any(pod.cluster == probe.region and labels <= pod.labels.items() for pod in pods)
            # A set of clients may be empty. One without any of the database's pods is out of date.
            by_labels = (
                probe.role != DATABASE
                and labels <= found.labels.items()
                and found.labels.get(intent.region_label, probe.region) == probe.region
            )
            if probe.region != found.cluster and (has_peer or by_labels):
                added.append(f"{probe.address}/32")
        return replace(found, nets=(*found.nets, *added))

    policies = tuple(_with_ip_blocks(policy, world, intent, probes) for policy in world.policies)
    return replace(world, network_sets=tuple(map(extended, world.network_sets)), policies=policies)


def _with_ip_blocks(policy: Policy, world: World, intent: PolicyPlan, probes: Sequence[Participant]) -> Policy:
    """A NetworkPolicy whose rules list, next to each remote pod's /32, the probe pods of its role and region."""
    if policy.kind is not PolicyKind.KUBERNETES_NETWORK_POLICY:
        return policy

    def extended(rule: Mapping[str, Any], side: str) -> Mapping[str, Any]:
        cidrs = {peer["ipBlock"]["cidr"] for peer in rule.get(side) or () if peer.get("ipBlock")}
        pods = [
            pod for pod in world.endpoints if cidrs and pod.cluster != policy.cluster and f"{pod.address}/32" in cidrs
        ]
        added = [
            {"ipBlock": {"cidr": f"{probe.address}/32"}}
            for probe in probes
            for labels in (intent.labels(probe.role, probe.region).items(),)
            if any(pod.cluster == probe.region and labels <= pod.labels.items() for pod in pods)
        ]
        return {**rule, side: [*rule[side], *added]} if added else rule

    sides = {"ingress": "from", "egress": "to"}
    specs = (
        {**spec, **{key: [extended(rule, side) for rule in spec[key]] for key, side in sides.items() if spec.get(key)}}
        for spec in policy.specs
    )
    return replace(policy, specs=tuple(specs))
