"""Verify private EKS-style VPCs in moto: three zones, a NAT gateway, and peered transit gateways."""

from copy import deepcopy
from dataclasses import replace
from ipaddress import IPv4Address
from types import SimpleNamespace

import boto3
import pytest
from moto import mock_aws

from meshproof.model.facts import Inventory, Node
from meshproof.provision.cloud.aws import query_aws
from meshproof.provision.cloud.aws_facts import parse_networks
from meshproof.provision.environment.file import read_cloud_file
from meshproof.storage.serialization import to_json
from tests.cases.harness import judge, plan_of

pytestmark = pytest.mark.slow

EAST, WEST = NAMES = ["us-east-1", "us-west-2"]
PLAN = plan_of(
    "name: eks\ncni: {kind: native}\nunderlay: {cloud: aws, probe_traffic: false}\nregions:\n"
    + "".join(
        f"- {{name: {name}, node_count: 3, service_cidr: 172.20.0.0/16, node_cidr: 10.{n}.0.0/16,"
        f" network: [10.{n}.0.0/16, 100.7{n}.0.0/16], pod_cidr: [10.{n}.0.0/16, 100.7{n}.0.0/16]}}\n"
        for n, name in enumerate(NAMES)
    )
)
NODES = tuple(
    Node(name, f"{name}-{zone}", IPv4Address(f"10.{n}.{zone}.10"), True)
    for n, name in enumerate(NAMES)
    for zone in range(3)
)
REQUIREMENTS = ("ADDR-001", "ADDR-002", "UNDR-002", "UNDR-003", "UNDR-004", "UNDR-010")


def create_vpc(ec2, n, transit):
    """Create the VPC of region `n`, with a bastion host in its public subnet. Return its transit attachment."""
    vpc = ec2.create_vpc(CidrBlock=f"10.{n}.0.0/16")["Vpc"]["VpcId"]
    ec2.associate_vpc_cidr_block(VpcId=vpc, CidrBlock=f"100.7{n}.0.0/16")
    remote = list(map(str, PLAN.regions[1 - n].networks))

    def subnet(cidr, zone, routes):
        created = ec2.create_subnet(VpcId=vpc, CidrBlock=cidr, AvailabilityZone=NAMES[n] + zone)["Subnet"]["SubnetId"]
        table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
        ec2.associate_route_table(RouteTableId=table, SubnetId=created)
        for destination, target in routes.items():
            ec2.create_route(RouteTableId=table, DestinationCidrBlock=destination, **target)
        return created

    internet = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=internet, VpcId=vpc)
    public = subnet(f"10.{n}.9.0/24", "a", {"0.0.0.0/0": {"GatewayId": internet}})
    nat = ec2.create_nat_gateway(SubnetId=public, AllocationId=ec2.allocate_address()["AllocationId"])["NatGateway"]
    routes = {cidr: {"TransitGatewayId": transit} for cidr in remote}
    subnet(f"100.7{n}.0.0/18", "a", routes)
    routes["0.0.0.0/0"] = {"NatGatewayId": nat["NatGatewayId"]}
    private = [subnet(f"10.{n}.{index}.0/24", zone, routes) for index, zone in enumerate("abc")]
    group = ec2.create_security_group(GroupName="nodes", Description="nodes", VpcId=vpc)["GroupId"]
    sql = {"IpProtocol": "tcp", "FromPort": 26257, "ToPort": 26257, "IpRanges": [{"CidrIp": cidr} for cidr in remote]}
    own = {"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupId": group}]}
    ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=[own, sql])
    one = {"ImageId": "ami-12c6146b", "MinCount": 1, "MaxCount": 1}
    ec2.run_instances(SubnetId=public, **one)
    for index, subnet_id in enumerate(private):
        ec2.run_instances(SubnetId=subnet_id, PrivateIpAddress=f"10.{n}.{index}.10", SecurityGroupIds=[group], **one)
    attached = ec2.create_transit_gateway_vpc_attachment(TransitGatewayId=transit, VpcId=vpc, SubnetIds=private)
    return attached["TransitGatewayVpcAttachment"]["TransitGatewayAttachmentId"]


@pytest.fixture(scope="module")
def responses():
    next_hops = {}
    with pytest.MonkeyPatch.context() as patch, mock_aws():
        for name in ("AWS_ENDPOINT_URL", "AWS_PROFILE"):
            patch.delenv(name, raising=False)
        clients = [boto3.client("ec2", region_name=name) for name in NAMES]
        gateways = [ec2.create_transit_gateway()["TransitGateway"] for ec2 in clients]
        ids = [gateway["TransitGatewayId"] for gateway in gateways]
        tables = [gateway["Options"]["AssociationDefaultRouteTableId"] for gateway in gateways]
        peering = clients[0].create_transit_gateway_peering_attachment(
            TransitGatewayId=ids[0], PeerTransitGatewayId=ids[1], PeerRegion=WEST, PeerAccountId="123456789012"
        )["TransitGatewayPeeringAttachment"]["TransitGatewayAttachmentId"]
        clients[1].accept_transit_gateway_peering_attachment(TransitGatewayAttachmentId=peering)
        for n, ec2 in enumerate(clients):
            for owner, attachment in ((n, create_vpc(ec2, n, ids[n])), (1 - n, peering)):
                for cidr in PLAN.regions[owner].networks:
                    next_hops[NAMES[n], str(cidr)] = attachment
                    ec2.create_transit_gateway_route(
                        TransitGatewayRouteTableId=tables[n],
                        DestinationCidrBlock=str(cidr),
                        TransitGatewayAttachmentId=attachment,
                    )
        read = query_aws(NAMES)
    # moto omits next hops, and shows the requester's end in both regions:
    # tests/upstream/moto-transit-peering-accepter.sh
    for (name, cidr), attachment in next_hops.items():
        transit_route(read[name], cidr)["TransitGatewayAttachments"] = [{"TransitGatewayAttachmentId": attachment}]
    accepter = find(read[WEST]["TransitGatewayAttachments"], ResourceType="peering")
    accepter.update(TransitGatewayId=ids[1], Association={"TransitGatewayRouteTableId": tables[1]})
    return read


def find(items, **fields):
    return next(item for item in items if fields.items() <= item.items())


def routes_of(west, cidr):
    subnet = find(west["Subnets"], CidrBlock=cidr)["SubnetId"]
    return next(
        t["Routes"] for t in west["RouteTables"] for link in t["Associations"] if link.get("SubnetId") == subnet
    )


def transit_route(west, cidr):
    return find(
        (route for table in west["TransitGatewayRoutes"] for route in table["Routes"]), DestinationCidrBlock=cidr
    )


def misroute(cidr, like):
    return lambda west: transit_route(west, cidr).update(transit_route(west, like), DestinationCidrBlock=cidr)


def attachment_state(kind, state):
    return lambda west: find(west["TransitGatewayAttachments"], ResourceType=kind).update(State=state)


def through_vpn(west):
    find(routes_of(west, "10.1.0.0/24"), DestinationCidrBlock="10.0.0.0/16").update(
        TransitGatewayId="", GatewayId="vgw-1"
    )


def unmet(responses, plan=PLAN):
    facts = SimpleNamespace(networks=parse_networks(plan.regions, responses), inventory=Inventory(NODES, (), ()))
    results = {name: judge(f"NET-{name}", plan, facts, only=vars(facts)) for name in REQUIREMENTS}
    return {name: result for name, result in results.items() if result[0] != "met"}


def test_healthy_vpcs(responses, tmp_path):
    assert unmet(responses) == {}
    networks = parse_networks(PLAN.regions, responses)
    (tmp_path / "cloud.json").write_text(to_json(networks))
    assert read_cloud_file(tmp_path / "cloud.json", NAMES) == networks


def test_probes_need_more_than_the_sql_port(responses):
    assert unmet(responses, replace(PLAN, underlay=replace(PLAN.underlay, probe_traffic=True))).keys() == {"UNDR-010"}


@pytest.mark.parametrize(
    ("change", "numbers", "outcome", "message"),
    [
        (lambda west: west["NatGateways"][0].update(State="failed"), [2], "violated", "which is failed"),
        (lambda west: routes_of(west, "10.1.9.0/24").clear(), [2], "violated", "10.1.9.0/24 of NAT gateway"),
        (lambda west: routes_of(west, "10.1.2.0/24").clear(), [2, 4], "violated", "no default route"),
        (lambda west: routes_of(west, "100.71.0.0/18").clear(), [4], "violated", "no route"),
        (lambda west: transit_route(west, "100.71.0.0/16").update(State="blackhole"), [4], "violated", "a blackhole"),
        (misroute("10.1.0.0/16", like="10.0.0.0/16"), [4], "violated", "routing loop"),
        (misroute("10.0.0.0/16", like="10.1.0.0/16"), [4], "violated", f"to the VPC of {WEST}"),
        (attachment_state("peering", "pendingAcceptance"), [4], "violated", "pendingAcceptance"),
        (attachment_state("vpc", "deleting"), [3, 4], "violated", "is deleting"),
        (
            lambda west: find(west["SecurityGroups"], GroupName="nodes")["IpPermissions"].pop(),
            [10],
            "violated",
            "26257",
        ),
        (lambda west: west.pop("NatGateways"), [2], "inconclusive", "not in the cloud facts"),
        (lambda west: west.pop("TransitGatewayRoutes"), [4], "inconclusive", "could not be read"),
        (lambda west: west.pop("TransitGatewayAttachments"), [3, 4], "inconclusive", "not in the cloud facts"),
        (through_vpn, [3, 4], "inconclusive", "not supported"),
    ],
)
def test_fault(responses, change, numbers, outcome, message):
    changed = deepcopy(responses)
    change(changed[WEST])
    results = unmet(changed)
    assert {name: result[0] for name, result in results.items()} == {f"UNDR-{n:03}": outcome for n in numbers}
    assert message in results[f"UNDR-{numbers[0]:03}"][1]
