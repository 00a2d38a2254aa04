"""Find EC2 resources by tag, create them idempotently, and delete them in dependency order.

The ingress rules of the nodes' security group are reconciled with the least that the plan needs.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network
from time import monotonic
from typing import Any

from meshproof.logs import ignore_errors
from meshproof.model.cni import Cni, Encapsulation, Encryption
from meshproof.model.plan import Plan, RegionPlan
from meshproof.provision.cloud.ec2 import NO_RESPONSE, NOT_FOUND, AwsError, Ec2, Json, tags_of
from meshproof.provision.cloud.tags import RUN_TAG, run_name
from meshproof.provision.errors import ProvisionError
from meshproof.provision.infrastructure import ManagedResource, is_managed
from meshproof.provision.infrastructure.state import ProvisioningRun

VISIBILITY_TIMEOUT = 30.0
"""Seconds to look for a resource after the response to its creation was lost."""

_TERMINAL_STATES = ("terminated", "deleting", "deleted", "failed", "rejected", "expired")
_IN_USE = "DependencyViolation|.*InUse|IncorrectState|InvalidStateTransition|AuthFailure"
"""The error codes of a resource in use. ReleaseAddress returns AuthFailure while the address is disassociated."""

PROBE_PORTS = (20257, 20258)
DNS_NODE_PORT, CLUSTER_MESH_NODE_PORT = 30053, 32379
ANY = -1


@dataclass(frozen=True)
class ResourceKind:
    """A resource type: its name in TagSpecifications, the field that identifies it, and boto3's methods."""

    name: str
    id_field: str
    plural: str
    create: str
    delete: str


def _regular(name: str, id_field: str) -> ResourceKind:
    noun = name.replace("-", "_")
    return ResourceKind(name, id_field, f"{noun}s", f"create_{noun}", f"delete_{noun}")


INSTANCE = ResourceKind("instance", "InstanceId", "instances", "run_instances", "terminate_instances")
ADDRESS = ResourceKind("elastic-ip", "AllocationId", "addresses", "allocate_address", "release_address")
KEY_PAIR = ResourceKind("key-pair", "KeyName", "key_pairs", "import_key_pair", "delete_key_pair")
VOLUME = _regular("volume", "VolumeId")
INTERFACE = _regular("network-interface", "NetworkInterfaceId")
PEERING = _regular("vpc-peering-connection", "VpcPeeringConnectionId")
GROUP = _regular("security-group", "GroupId")
SUBNET = _regular("subnet", "SubnetId")
ROUTE_TABLE = _regular("route-table", "RouteTableId")
GATEWAY = _regular("internet-gateway", "InternetGatewayId")
VPC = _regular("vpc", "VpcId")

WITH_INSTANCE = (INSTANCE, VOLUME, INTERFACE)
"""The resource kinds that RunInstances creates and TerminateInstances deletes."""
DELETION_ORDER = (ADDRESS, PEERING, KEY_PAIR, GROUP, SUBNET, ROUTE_TABLE, GATEWAY, VPC)


def state_of(item: Json) -> str:
    """Return the lifecycle state of a described resource; empty if its type has none."""
    state = item.get("State") or item.get("Status") or ""
    return state if isinstance(state, str) else str(state.get("Name") or state["Code"])


def find(ec2: Ec2, kind: ResourceKind, run_id: str = "") -> list[Json]:
    """Return the EC2 resources of a kind that one provisioning run, or any, has created and not yet deleted.

    The tags are checked here as well as by the filter, because the result decides what is deleted.
    A VPC peering counts only in its requester's region.
    """
    return [
        resource
        for resource in ec2.describe(kind.plural, {f"tag:{RUN_TAG}": run_id} if run_id else {"tag-key": RUN_TAG})
        if is_managed(tags := tags_of(resource))
        and run_id in ("", tags[RUN_TAG])
        and state_of(resource) not in _TERMINAL_STATES
        and _has_own_name(ec2.region, kind, resource)
    ]


def _has_own_name(region: str, kind: ResourceKind, item: Json) -> bool:
    """Return whether a resource has the Name tag that `up` gives. Our other tags do not suffice: tools copy them."""
    tags = tags_of(item)
    name = tags.get("Name", "")
    if kind is PEERING:
        requested_here = item["RequesterVpcInfo"]["Region"] == region
        return bool(requested_here and name == f"{region}-{item['AccepterVpcInfo']['Region']}")
    if kind in (*WITH_INSTANCE, ADDRESS):
        return re.fullmatch(rf"{region}-node-\d+", name) is not None
    return name == run_name(tags)


def scan(ec2: Ec2, run_id: str = "") -> Iterator[ManagedResource]:
    """Yield the region's tagged resources of all kinds, instances first."""
    for kind in (*WITH_INSTANCE, *DELETION_ORDER):
        for resource in find(ec2, kind, run_id):
            yield ManagedResource(ec2.region, kind.name, resource[kind.id_field], tags_of(resource), state_of(resource))


def ensure(ec2: Ec2, run: ProvisioningRun, kind: ResourceKind, name: str, **parameters: Any) -> Json:
    """Return the run's EC2 resource with this Name tag, after creating it from `parameters` if there is none.

    Raises ProvisionError.
    """

    def existing() -> Json | None:
        matches = [resource for resource in find(ec2, kind, run.id) if tags_of(resource).get("Name") == name]
        if len(matches) > 1:
            raise ProvisionError(
                f"{kind.name} {name} exists {len(matches)} times",
                observed=", ".join(resource[kind.id_field] for resource in matches),
                remedy="`meshproof provision down FILE` deletes all of them",
            )
        return matches[0] if matches else None

    if item := existing():
        return item
    tags = [{"Key": key, "Value": value} for key, value in {"Name": name, **run.tags}.items()]
    tagged = [
        {"ResourceType": tagged.name, "Tags": tags} for tagged in (WITH_INSTANCE if kind is INSTANCE else (kind,))
    ]
    try:
        ec2.call(kind.create, retry=NOT_FOUND, TagSpecifications=tagged, **parameters)
    except AwsError as error:
        if error.matches(NO_RESPONSE):
            with ignore_errors("waiting for a new resource", ProvisionError):
                short_step = replace(ec2.step, started=monotonic(), timeout=VISIBILITY_TIMEOUT)
                return short_step.wait_for(f"{kind.name} {name}, which may have been created", existing)
        raise
    return ec2.step.wait_for(f"{kind.name} {name}", existing)


def delete_all(ec2: Ec2, run_id: str) -> None:
    """Delete the run's resources in the region, the billed ones first, and wait until a scan finds none."""
    errors, billed = _terminate_instances(ec2, run_id)
    for kind in (VOLUME, *DELETION_ORDER):
        for resource in find(ec2, kind, run_id):
            # A volume outlives its instance if someone detached it or cleared DeleteOnTermination.
            if resource.get("InstanceId") in billed or (kind is VOLUME and state_of(resource) != "available"):
                continue
            try:
                _delete(ec2, kind, resource)
            except AwsError as error:
                errors.append(error)
                if kind in (VOLUME, ADDRESS):
                    billed[resource[kind.id_field]] = resource[kind.id_field]
        if errors and kind is not VOLUME:  # later kinds cost nothing, and may depend on what is left
            errors[0].what += f"; STILL BILLED: {'; '.join(billed.values())}" if billed else ""
            raise errors[0]

    def all_deleted() -> bool:
        remaining = list(scan(ec2, run_id))
        ec2.step.log(f"left: {', '.join(resource.id for resource in remaining) or 'nothing'}")
        return not remaining

    ec2.step.wait_for("deleted resources to disappear", all_deleted, interval=10)


def _terminate_instances(ec2: Ec2, run_id: str) -> tuple[list[AwsError], dict[str, str]]:
    """Terminate the provisioning run's instances, and stop any that cannot be terminated.

    Return the errors and, by instance id, a description of what is still billed.
    """
    errors, terminated, billed = [], [], {}
    # One at a time: a protected instance would fail the call for all.
    for instance in (instance["InstanceId"] for instance in find(ec2, INSTANCE, run_id)):
        try:
            ec2.call(INSTANCE.delete, InstanceIds=[instance])
            terminated.append(instance)
        except AwsError as error:
            errors.append(error)
            billed[instance] = f"{instance}, which could not be stopped either"
            with ignore_errors(f"stopping {instance}", AwsError):
                ec2.call("stop_instances", InstanceIds=[instance])
                billed[instance] = f"the volume and address of {instance}, which is stopped"
    if terminated:
        ec2.wait_for_state(terminated, "terminated")
    return errors, billed


def _delete(ec2: Ec2, kind: ResourceKind, item: Json) -> None:
    request = {
        kind.id_field: item[kind.id_field],
        "ignore": f"{NOT_FOUND}|Gateway.NotAttached",
        "retry": f"{NO_RESPONSE}|{_IN_USE}",
    }
    if kind is GATEWAY:
        for attachment in item.get("Attachments", ()):
            ec2.call("detach_internet_gateway", VpcId=attachment["VpcId"], **request)
    ec2.call(kind.delete, **request)


@dataclass(frozen=True, order=True)
class IngressRule:
    """An ingress rule of a security group. `first` and `last` are ports or, for ICMP, the type and the code."""

    protocol: str
    first: int
    last: int
    source: str
    description: str = field(default="", compare=False)

    def permission(self) -> Json:
        """Convert to an IpPermissions item."""
        source = {"CidrIp": self.source} | ({"Description": self.description} if self.description else {})
        return {"IpProtocol": self.protocol, "FromPort": self.first, "ToPort": self.last, "IpRanges": [source]}


def ingress_rules(plan: Plan, region: RegionPlan) -> Iterator[IngressRule]:
    """Yield the security group rules for a region's nodes. Sources are CIDRs, which also work across regions.

    A security group cannot be referenced across an inter-region peering.
    """
    local, nodes = [region.node_cidr], [peer.node_cidr for peer in plan.regions]
    for ports in plan.underlay.open_ports:
        yield from _allow("administrators", plan.underlay.administrators, "tcp", *ports)
    yield from _allow("Kubernetes API", nodes, "tcp", 6443)
    yield from _allow("kubelet", local, "tcp", 10250)
    yield from _allow("etcd", local, "tcp", 2379, 2380)
    yield from _allow("ping", nodes, "icmp", 8, 0)
    yield from _allow("path MTU discovery", nodes, "icmp", 3, 4)
    for protocol in ("tcp", "udp"):
        yield from _allow("host-network probes", nodes, protocol, *PROBE_PORTS)
        if not plan.services_routed:
            yield from _allow("DNS", nodes, protocol, DNS_NODE_PORT)
    if plan.cni is Cni.CALICO_BGP:
        yield from _allow("BGP", nodes, "tcp", 179)
        yield from _allow("Typha", local, "tcp", 5473)
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        yield from _allow("cilium-health", nodes, "tcp", 4240)
        yield from _allow("Cluster Mesh", nodes, "tcp", CLUSTER_MESH_NODE_PORT)
    yield from _pod_traffic_rules(plan, region)


def _pod_traffic_rules(plan: Plan, region: RegionPlan) -> Iterator[IngressRule]:
    """Yield the rules for pod traffic as the underlay sees it: encrypted, encapsulated or plain."""
    local, nodes = [region.node_cidr], [peer.node_cidr for peer in plan.regions]
    if plan.cni_settings.encryption is Encryption.WIREGUARD:
        yield from _allow("WireGuard", nodes, "udp", plan.wireguard_port)
    if plan.cni_settings.encryption is Encryption.IPSEC:
        yield from _allow("IPsec", nodes, "50", ANY)
    if plan.cni_settings.cross_subnet:
        yield from _allow("pod traffic within the subnet", [*local, region.pod_cidr], "-1", ANY)
    if port := plan.tunnel_port:
        yield from _allow("VXLAN" if plan.encapsulation is Encapsulation.VXLAN else "Geneve", nodes, "udp", port)
    elif plan.encapsulation is Encapsulation.IPIP:
        yield from _allow("IP-in-IP", nodes, "4", ANY)
    else:
        # Unencapsulated traffic to pods passes the node's group, on any port.
        yield from _allow("pod traffic", [*nodes, *(peer.pod_cidr for peer in plan.regions)], "-1", ANY)


def reconcile_ingress(ec2: Ec2, group: Json, rules: Iterable[IngressRule]) -> None:
    """Make a security group's CIDR ingress rules equal to `rules`: add the missing ones, and revoke the others."""
    desired = set(rules)
    present = {
        IngressRule(rule["IpProtocol"], rule.get("FromPort", ANY), rule.get("ToPort", ANY), source["CidrIp"])
        for rule in group["IpPermissions"]
        for source in rule["IpRanges"]
    }
    for operation, changed, ignored_code in (
        ("authorize_security_group_ingress", desired - present, "InvalidPermission.Duplicate"),
        ("revoke_security_group_ingress", present - desired, "InvalidPermission.NotFound"),
    ):
        if changed:
            permissions = [rule.permission() for rule in sorted(changed)]
            ec2.call(operation, GroupId=group["GroupId"], IpPermissions=permissions, ignore=ignored_code)


def _allow(description: str, sources: Iterable[IPv4Network], protocol: str, *ports: int) -> list[IngressRule]:
    return [IngressRule(protocol, ports[0], ports[-1], str(source), description) for source in sources]
