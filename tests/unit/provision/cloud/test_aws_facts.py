"""Convert saved `aws ec2 describe-...` output to cloud facts and judge them."""

import json
from dataclasses import replace
from io import StringIO
from pathlib import Path

import pytest

from meshproof.cli.main import main
from meshproof.model.verdict import Outcome
from meshproof.provision.environment.file import read_cloud_file
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.sections.provider import AttachSettings
from meshproof.storage.run_log import log_to_stream
from tests.topologies import aws_calico
from tests.unit.analysis.underlay.cloud_world import verdicts, violated, world_of

LAB = aws_calico("demo", regions=2, nodes=2)
EAST, WEST = LAB.regions
ADMIN_CIDR = "198.51.100.20/32"
OWNER = {"OwnerId": "123456789012"}


def permission(protocol, first=None, last=None, *, cidrs=(), group=None, prefixes=None):
    """An element of IpPermissions; AWS leaves the ports out where the protocol is -1."""
    ports = {} if first is None else {"FromPort": first, "ToPort": first if last is None else last}
    return {
        "IpProtocol": protocol,
        **ports,
        "UserIdGroupPairs": [{"GroupId": group, "UserId": "123456789012"}] if group else [],
        "IpRanges": [{"CidrIp": str(cidr)} for cidr in cidrs],
        "Ipv6Ranges": [{"CidrIpv6": "::/0"}],
        "PrefixListIds": [{"PrefixListId": prefixes}] if prefixes else [],
    }


def machine(node, region):
    return {
        "InstanceId": f"i-{node.alias}",
        "State": {"Code": 16, "Name": "running"},
        "VpcId": f"vpc-{region.name}",
        "SubnetId": f"subnet-{region.name}",
        "PrivateIpAddress": str(node.address),
        "PublicIpAddress": str(node.public_address),
        "SourceDestCheck": True,
        "SecurityGroups": [{"GroupId": f"sg-{region.name}", "GroupName": "mesh"}],
        "Tags": [{"Key": "Name", "Value": node.name}],
    }


def region_responses(region, other):
    """Build a healthy region that allows local nodes by security group and remote nodes by CIDR."""
    vpc, group = f"vpc-{region.name}", f"sg-{region.name}"
    remote_nodes = [other.plan.node_cidr]
    info = [
        {"VpcId": f"vpc-{region.name}", "CidrBlock": str(region.plan.network), "Region": region.name, **OWNER}
        for region in LAB.regions
    ]
    return {
        "Vpcs": [
            {"VpcId": "vpc-default", "CidrBlock": "172.31.0.0/16", "IsDefault": True},
            {"VpcId": vpc, "CidrBlock": str(region.plan.network), "IsDefault": False},
        ],
        "Subnets": [
            {"SubnetId": "subnet-default", "VpcId": "vpc-default", "CidrBlock": "172.31.0.0/20"},
            {"SubnetId": f"subnet-{region.name}", "VpcId": vpc, "CidrBlock": str(region.plan.node_cidr)},
        ],
        "RouteTables": [
            {
                "RouteTableId": f"rtb-{region.name}",
                "VpcId": vpc,
                "Associations": [{"Main": False, "SubnetId": f"subnet-{region.name}"}],
                "Routes": [
                    {"DestinationCidrBlock": str(region.plan.network), "GatewayId": "local", "State": "active"},
                    {"DestinationCidrBlock": "0.0.0.0/0", "GatewayId": f"igw-{region.name}", "State": "active"},
                    {"DestinationIpv6CidrBlock": "::/0", "GatewayId": f"igw-{region.name}", "State": "active"},
                    {"DestinationPrefixListId": "pl-s3", "GatewayId": "vpce-s3", "State": "active"},
                    {
                        "DestinationCidrBlock": str(other.plan.network),
                        "VpcPeeringConnectionId": "pcx-1",
                        "State": "active",
                    },
                ],
            },
            {
                "RouteTableId": f"rtb-main-{region.name}",
                "VpcId": vpc,
                "Associations": [{"Main": True}],
                "Routes": [{"DestinationCidrBlock": str(region.plan.network), "GatewayId": "local", "State": "active"}],
            },
        ],
        "InternetGateways": [
            {"InternetGatewayId": f"igw-{region.name}", "Attachments": [{"State": "available", "VpcId": vpc}]}
        ],
        "VpcPeeringConnections": [
            {
                "VpcPeeringConnectionId": "pcx-1",
                "Status": {"Code": "active", "Message": "Active"},
                "RequesterVpcInfo": info[0],
                "AccepterVpcInfo": info[1],
            }
        ],
        "SecurityGroups": [
            {
                "GroupId": group,
                "GroupName": "mesh",
                "VpcId": vpc,
                "IpPermissions": [
                    permission("-1", group=group),
                    permission("tcp", 22, cidrs=[ADMIN_CIDR]),
                    permission("tcp", 6443, cidrs=[ADMIN_CIDR, *remote_nodes]),
                    permission("tcp", 179, cidrs=remote_nodes),
                    permission("udp", 4789, cidrs=remote_nodes),
                    permission("icmp", 8, -1, cidrs=remote_nodes),
                    permission("icmp", 3, 4, cidrs=remote_nodes),
                ],
            }
        ],
        "Reservations": [{"ReservationId": "r-1", "Instances": [machine(node, region) for node in region.nodes]}],
    }


@pytest.fixture
def responses():
    """Return the EC2 responses by region."""
    return {"us-east-1": region_responses(EAST, WEST), "us-east-2": region_responses(WEST, EAST)}


@pytest.fixture
def run_cli(tmp_path, capsys):
    """Return a function that runs `meshproof cloud-facts` and returns (exit code, stdout, stderr)."""
    environment = tmp_path / "prod.yaml"
    environment.write_text(Environment.from_plan(LAB.plan, provider=AttachSettings()).to_yaml())

    def run(responses):
        arguments = []
        for region, resources in responses.items():
            path = tmp_path / f"{region}.json"
            path.write_text("\n".join(json.dumps({name: items}) for name, items in resources.items()))
            arguments.append(f"{region}={path}")
        code = main(["cloud-facts", str(environment), *arguments])
        return code, *capsys.readouterr()

    return run


@pytest.fixture
def load_world(run_cli, tmp_path):
    def load(responses):
        code, out, err = run_cli(responses)
        assert (code, err) == (0, "")
        path = tmp_path / "cloud.json"
        path.write_text(out)
        return replace(world_of(LAB), networks=read_cloud_file(path, [region.name for region in LAB.regions]))

    return load


def test_healthy_mesh_is_met(load_world, responses):
    assert {verdict.outcome for verdict in verdicts(load_world(responses)).values()} == {Outcome.MET}


def test_detects_blackhole_route(load_world, responses):
    responses["us-east-1"]["RouteTables"][0]["Routes"][-1]["State"] = "blackhole"
    assert violated(load_world(responses)) == {"NET-UNDR-004"}


def test_unassociated_subnet_uses_main_table(load_world, responses):
    responses["us-east-1"]["RouteTables"][0]["Associations"] = []
    assert violated(load_world(responses)) == {"NET-UNDR-002", "NET-UNDR-004"}


def test_detects_pending_peering_on_both_sides(load_world, responses):
    for resources in responses.values():
        peering = resources["VpcPeeringConnections"][0]
        peering["Status"]["Code"] = "pending-acceptance"
        del peering["AccepterVpcInfo"]["CidrBlock"]
    world = load_world(responses)
    assert violated(world) == {"NET-UNDR-003"}
    assert len(verdicts(world)["NET-UNDR-003"].findings) == 2


def test_detects_port_open_to_internet(load_world, responses):
    permissions = responses["us-east-2"]["SecurityGroups"][0]["IpPermissions"]
    permissions.append(permission("tcp", 0, 65535, cidrs=["0.0.0.0/0"]))
    assert violated(load_world(responses)) == {"NET-UNDR-014", "NET-UNDR-015"}


def test_detects_node_outside_referenced_group(load_world, responses):
    resources = responses["us-east-1"]
    resources["SecurityGroups"].append(resources["SecurityGroups"][0] | {"GroupId": "sg-else", "GroupName": "else"})
    resources["Reservations"][0]["Instances"][1]["SecurityGroups"] = [{"GroupId": "sg-else", "GroupName": "else"}]
    assert "NET-UNDR-011" in violated(load_world(responses))


def test_prefix_list_makes_group_checks_inconclusive(load_world, responses):
    responses["us-east-1"]["SecurityGroups"][0]["IpPermissions"].append(permission("tcp", 443, prefixes="pl-1"))
    results = verdicts(load_world(responses))
    assert results["NET-UNDR-014"].outcome is Outcome.INCONCLUSIVE
    assert results["NET-UNDR-004"].outcome is Outcome.MET


def test_ignores_non_node_instances(load_world, responses):
    stopped = responses["us-east-1"]["Reservations"][0]["Instances"][0] | {"State": {"Code": 80, "Name": "stopped"}}
    elsewhere = stopped | {"State": {"Code": 16, "Name": "running"}, "PrivateIpAddress": "10.0.9.9"}
    responses["us-east-1"]["Reservations"].append({"ReservationId": "r-2", "Instances": [stopped, elsewhere]})
    assert len(load_world(responses).networks.instances) == 4


@pytest.mark.parametrize(
    ("corrupt", "message"),
    [
        (lambda all_: all_["us-east-1"].pop("SecurityGroups"), "the output of `aws ec2 describe-security-groups`"),
        (lambda all_: all_.pop("us-east-2"), "us-east-2: the list Vpcs is missing"),
        (lambda all_: all_["us-east-1"]["Vpcs"].pop(), "expected  a VPC that contains the node subnet 10.0.1.0/24"),
        (lambda all_: all_.update({"us-east1": {}}), "us-east-1? (one of us-east-1, us-east-2)"),
        (lambda all_: all_["us-east-1"]["Subnets"][1].pop("CidrBlock"), "AWS response: KeyError('CidrBlock')"),
        (lambda all_: all_["us-east-1"]["Vpcs"][0].pop("CidrBlock"), "AWS response: KeyError('CidrBlock')"),
    ],
)
def test_reports_invalid_responses(run_cli, responses, corrupt, message):
    corrupt(responses)
    code, out, err = run_cli(responses)
    assert (code, out) == (4, "")
    assert message in err


def test_reports_invalid_file_arguments(tmp_path, run_cli, responses, capsys):
    run_cli(responses)
    (tmp_path / "us-east-1.json").write_text("---\nVpcs:\n")
    assert main(["cloud-facts", str(tmp_path / "prod.yaml"), f"us-east-1={tmp_path / 'us-east-1.json'}"]) == 4
    assert "--output json" in capsys.readouterr().err
    assert main(["cloud-facts", str(tmp_path / "prod.yaml"), f"us-east-1={Path('nowhere')}"]) == 4
    assert "No such file" in capsys.readouterr().err
    assert main(["cloud-facts", str(tmp_path / "prod.yaml"), "us-east-1"]) == 4
    assert "write us-east-1=FILE" in capsys.readouterr().err


def test_the_log_shows_where_a_response_could_not_be_parsed(run_cli, responses):
    del responses["us-east-1"]["Subnets"][1]["CidrBlock"]
    with log_to_stream(log := StringIO(), "warning"):
        run_cli(responses)
    assert "aws_facts.py" in log.getvalue()
