"""Reduce policy objects to their fields, without the pod addresses that controllers keep up to date."""

import json
from collections.abc import Callable, Iterator
from ipaddress import IPv4Address

from meshproof.analysis.drift.model import Category
from meshproof.analysis.drift.settings import Context, Key, Settings
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import Policies
from meshproof.model.plan import Plan


def policy_settings(facts: Policies, context: Context) -> Settings:
    """Yield "PATH=VALUE" for the labels and spec of each object, and the CNI's policy settings."""
    is_synced = _synced_addresses(facts, context.plan)
    for item in facts.objects:
        name = f"{item.namespace}/{item.name}".removeprefix("/")
        subject = f"{item.kind} {name} ({item.api_version.partition('/')[0]})"
        key = Key(Category.POLICIES, "objects", item.region, "", subject)
        document = json.loads(item.document)
        content = {field: document[field] for field in ("spec", "specs") if field in document}
        content["labels"] = document.get("metadata", {}).get("labels") or {}
        yield from ((key, field) for field in _flatten("", content, is_synced))
    for region, name, value in facts.settings:
        if name != "version":  # compared with the components
            yield Key(Category.POLICIES, "settings", region, "", name), value


def _synced_addresses(facts: Policies, plan: Plan) -> Callable[[IPv4Address], bool]:
    """Return a predicate for the addresses of test pods, deleted pods and pods that have a policy role."""
    roles = plan.policy.roles if plan.policy else ()
    known = {pod.address: not pod.host_network and any(map(pod.has_role, roles)) for pod in facts.endpoints}
    known |= {address: True for address in facts.transient if isinstance(address, IPv4Address)}
    only_pods = [cidr for cidr in plan.pod_cidrs if not any(map(cidr.overlaps, plan.node_cidrs))]
    return lambda address: known.get(address, any(address in cidr for cidr in only_pods))


def _flatten(path: str, value: object, is_synced: Callable[[IPv4Address], bool]) -> Iterator[str]:
    if isinstance(value, dict) and value:
        for name, item in value.items():
            yield from _flatten(f"{path}.{name}".removeprefix("."), item, is_synced)
    elif isinstance(value, list) and value:
        kept = [item for item in value if not ((address := _host_address(item)) and is_synced(address))]
        if not kept:  # not the same as an empty list of peers, which matches everything
            yield f"{path}=(pod addresses)"
        for index, item in enumerate(kept):  # rules are ordered; ports and CIDRs are not
            yield from _flatten(f"{path}[{index if isinstance(item, dict) else ''}]", item, is_synced)
    else:
        yield f"{path}={json.dumps(value)}"


def _host_address(item: object) -> IPv4Address | None:
    """Return the address of a /32 in Calico's, Cilium's or Kubernetes' syntax."""
    if isinstance(item, dict):
        return _host_address(item.get("ipBlock") or item.get("cidr"))
    return parse_ipv4(item.removesuffix("/32")) if isinstance(item, str) else None
