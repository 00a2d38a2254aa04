"""Query VPC facts with boto3 against a moto server on loopback."""

from dataclasses import replace
from urllib.request import Request, urlopen

import boto3
import pytest
from moto.server import ThreadedMotoServer

from meshproof.cli.main import main
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.model.verdict import Outcome
from meshproof.provision.cloud.aws import query_aws
from meshproof.provision.cloud.aws_facts import parse_networks
from meshproof.provision.environment.file import read_cloud_file
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.sections.provider import AttachSettings
from meshproof.provision.errors import ProvisionError
from meshproof.provision.providers.attach import AttachProvider
from tests.topologies import aws_calico
from tests.unit.analysis.underlay.cloud_world import verdicts, violated, world_of

pytestmark = pytest.mark.slow

LAB = aws_calico("demo", regions=2, nodes=2)
NAMES = [region.name for region in LAB.regions]
FLEET = Fleet(
    LAB.plan, "attach", tuple(ClusterHandle(name, "", name) for name in NAMES), frozenset(), cloud_facts="aws"
)
ADMIN_CIDR = "198.51.100.20/32"


@pytest.fixture(scope="module")
def server():
    """Serve moto and yield its URL."""
    moto = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    moto.start()
    yield "http://{}:{}".format(*moto.get_host_and_port())
    moto.stop()


@pytest.fixture
def aws(server, monkeypatch, tmp_path):
    """Return a client per region, isolated from real AWS endpoints and local credentials."""
    _call_moto_api(server, "reset")
    for name in ("AWS_PROFILE", "AWS_SESSION_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    missing_file = str(tmp_path / "nothing")
    for name, value in {
        "MOTO_EC2_LOAD_DEFAULT_AMIS": "false",  # takes most of the time
        "AWS_ENDPOINT_URL": server,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": missing_file,
        "AWS_SHARED_CREDENTIALS_FILE": missing_file,
        "AWS_ACCESS_KEY_ID": "testing",
        "AWS_SECRET_ACCESS_KEY": "testing",
    }.items():
        monkeypatch.setenv(name, value)
    return {name: boto3.client("ec2", region_name=name) for name in NAMES}


@pytest.fixture
def mesh(aws):
    """Create the lab's topology in moto; return the route table id by region."""
    vpcs = {
        region.name: aws[region.name].create_vpc(CidrBlock=str(region.plan.network))["Vpc"]["VpcId"]
        for region in LAB.regions
    }
    east, west = NAMES
    response = aws[east].create_vpc_peering_connection(VpcId=vpcs[east], PeerVpcId=vpcs[west], PeerRegion=west)
    peering = response["VpcPeeringConnection"]["VpcPeeringConnectionId"]
    aws[west].accept_vpc_peering_connection(VpcPeeringConnectionId=peering)
    tables = {}
    for region, other in (LAB.regions, LAB.regions[::-1]):
        tables[region.name] = _make_region(aws[region.name], region, other, vpcs[region.name], peering)
    return tables


def _make_region(ec2, region, other, vpc, peering):
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock=str(region.plan.node_cidr))["Subnet"]["SubnetId"]
    ec2.modify_subnet_attribute(SubnetId=subnet, MapPublicIpOnLaunch={"Value": True})
    table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
    ec2.associate_route_table(RouteTableId=table, SubnetId=subnet)
    ec2.create_route(RouteTableId=table, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway)
    ec2.create_route(RouteTableId=table, DestinationCidrBlock=str(other.plan.network), VpcPeeringConnectionId=peering)
    group = ec2.create_security_group(GroupName="mesh", Description="nodes", VpcId=vpc)["GroupId"]
    all_nodes, remote_nodes = [region.plan.node_cidr, other.plan.node_cidr], [other.plan.node_cidr]
    for protocol, first, last, sources in (
        ("-1", -1, -1, [region.plan.node_cidr]),
        ("tcp", 22, 22, [ADMIN_CIDR]),
        ("tcp", 6443, 6443, [ADMIN_CIDR, *remote_nodes]),
        ("tcp", 179, 179, remote_nodes),
        ("udp", 4789, 4789, remote_nodes),
        ("icmp", 8, -1, all_nodes),
        ("icmp", 3, 4, all_nodes),
    ):
        ip_ranges = [{"CidrIp": str(source)} for source in sources]
        rule = {"IpProtocol": protocol, "FromPort": first, "ToPort": last, "IpRanges": ip_ranges}
        ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=[rule])
    for node in region.nodes:
        ec2.run_instances(
            ImageId="ami-12c6146b",
            MinCount=1,
            MaxCount=1,
            SubnetId=subnet,
            PrivateIpAddress=str(node.address),
            SecurityGroupIds=[group],
            TagSpecifications=[{"ResourceType": "instance", "Tags": [{"Key": "Name", "Value": node.name}]}],
        )
    return table


def world_with(networks):
    return replace(world_of(LAB), networks=networks)


def test_healthy_mesh_is_met(mesh):
    facts = world_with(parse_networks(LAB.plan.regions, query_aws(NAMES)))
    assert {verdict.outcome for verdict in verdicts(facts).values()} == {Outcome.MET}


def test_detects_deleted_route(mesh, aws):
    east = NAMES[0]
    aws[east].delete_route(RouteTableId=mesh[east], DestinationCidrBlock=str(LAB.regions[1].plan.network))
    assert violated(world_with(AttachProvider().networks(FLEET))) == {"NET-UNDR-004"}


def test_cloud_facts_command_matches_live_query(mesh, tmp_path, capsys):
    environment = tmp_path / "prod.yaml"
    environment.write_text(Environment.from_plan(LAB.plan, provider=AttachSettings()).to_yaml())
    assert main(["cloud-facts", str(environment)]) == 0
    (tmp_path / "cloud.json").write_text(capsys.readouterr().out)
    assert read_cloud_file(tmp_path / "cloud.json", NAMES) == parse_networks(LAB.plan.regions, query_aws(NAMES))


def test_reports_missing_credentials(aws, monkeypatch):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    with pytest.raises(ProvisionError, match="no AWS credentials found"):
        query_aws(NAMES)


def test_reports_unknown_profile(aws, monkeypatch):
    monkeypatch.setenv("AWS_PROFILE", "typo")
    with pytest.raises(ProvisionError, match="check AWS_PROFILE"):
        query_aws(NAMES)


def test_auth_failure_yields_gap_per_region(aws, server):
    """With authentication enabled, moto rejects the test's access key."""
    _call_moto_api(server, "reset-auth", "0")
    try:
        facts = AttachProvider().networks(FLEET)
    finally:
        _call_moto_api(server, "reset-auth", "1000000")
    assert [gap.region for gap in facts.gaps] == NAMES
    assert all("AWS rejected DescribeVpcs" in gap.error and "AuthFailure" in gap.error for gap in facts.gaps)


def _call_moto_api(server, endpoint, body=""):
    urlopen(Request(f"{server}/moto-api/{endpoint}", body.encode(), {"Content-Type": "text/plain"})).close()
