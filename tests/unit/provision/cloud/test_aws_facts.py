"""What `aws ec2 describe-...` answers becomes a file of cloud facts, and is judged like any other."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from analysis.core.verdict import Outcome
from lab.topology import aws_calico
from meshproof.cli import main
from provision.environment.cloud_facts import read_cloud_file
from provision.environment.model import Environment
from provision.environment.sections.provider import AttachSettings
from tests.unit.analysis.underlay.cloud_world import verdicts, violated, world_of

LAB = aws_calico("demo", regions=2, nodes=2)
EAST, WEST = LAB.regions
OPERATOR = "198.51.100.20/32"
OWNER = {"OwnerId": "123456789012"}


def allowed(protocol, first=None, last=None, *, cidrs=(), group=None, prefixes=None):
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


def answers(region, other):
    """A region as the mesh needs it: its nodes know each other by their group, and the other region by its subnet."""
    vpc, group = f"vpc-{region.name}", f"sg-{region.name}"
    there = [other.plan.node_cidr]
    info = [
        {"VpcId": f"vpc-{each.name}", "CidrBlock": str(each.plan.network), "Region": each.name, **OWNER}
        for each in LAB.regions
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
                    allowed("-1", group=group),
                    allowed("tcp", 22, cidrs=[OPERATOR]),
                    allowed("tcp", 6443, cidrs=[OPERATOR, *there]),
                    allowed("tcp", 179, cidrs=there),
                    allowed("udp", 4789, cidrs=there),
                    allowed("icmp", 8, -1, cidrs=there),
                    allowed("icmp", 3, 4, cidrs=there),
                ],
            }
        ],
        "Reservations": [{"ReservationId": "r-1", "Instances": [machine(node, region) for node in region.nodes]}],
    }


@pytest.fixture
def answered():
    """What AWS has answered, by region."""
    return {"us-east-1": answers(EAST, WEST), "us-east-2": answers(WEST, EAST)}


@pytest.fixture
def told(tmp_path, capsys):
    """Runs the command as the documentation says; its exit code, its output and what it says of mistakes."""
    environment = tmp_path / "prod.yaml"
    environment.write_text(Environment.from_plan(LAB.plan, provider=AttachSettings()).to_yaml())

    def run(answered):
        given = []
        for region, lists in answered.items():
            path = tmp_path / f"{region}.json"
            path.write_text("\n".join(json.dumps({name: items}) for name, items in lists.items()))
            given.append(f"{region}={path}")
        code = main(["cloud-facts", str(environment), *given])
        return code, *capsys.readouterr()

    return run


@pytest.fixture
def judged(told, tmp_path):
    def judge(answered):
        code, out, err = told(answered)
        assert (code, err) == (0, "")
        path = tmp_path / "cloud.json"
        path.write_text(out)
        return replace(world_of(LAB), networks=read_cloud_file(path, [region.name for region in LAB.regions]))

    return judge


def test_a_mesh_that_is_as_it_should_be_is_met(judged, answered):
    assert {verdict.outcome for verdict in verdicts(judged(answered)).values()} == {Outcome.MET}


def test_a_route_that_lost_its_peering_is_found(judged, answered):
    answered["us-east-1"]["RouteTables"][0]["Routes"][-1]["State"] = "blackhole"
    assert violated(judged(answered)) == {"NET-UNDR-004"}


def test_a_subnet_without_a_table_of_its_own_uses_the_main_one(judged, answered):
    answered["us-east-1"]["RouteTables"][0]["Associations"] = []
    assert violated(judged(answered)) == {"NET-UNDR-002", "NET-UNDR-004"}


def test_a_peering_that_nobody_accepted_is_found_at_both_ends(judged, answered):
    for lists in answered.values():
        peering = lists["VpcPeeringConnections"][0]
        peering["Status"]["Code"] = "pending-acceptance"
        del peering["AccepterVpcInfo"]["CidrBlock"]
    world = judged(answered)
    assert violated(world) == {"NET-UNDR-003"}
    assert len(verdicts(world)["NET-UNDR-003"].findings) == 2


def test_a_port_that_is_open_to_the_world_is_found(judged, answered):
    permissions = answered["us-east-2"]["SecurityGroups"][0]["IpPermissions"]
    permissions.append(allowed("tcp", 0, 65535, cidrs=["0.0.0.0/0"]))
    assert violated(judged(answered)) == {"NET-UNDR-014", "NET-UNDR-015"}


def test_a_node_without_the_group_that_others_know_each_other_by_is_found(judged, answered):
    lists = answered["us-east-1"]
    lists["SecurityGroups"].append(lists["SecurityGroups"][0] | {"GroupId": "sg-else", "GroupName": "else"})
    lists["Reservations"][0]["Instances"][1]["SecurityGroups"] = [{"GroupId": "sg-else", "GroupName": "else"}]
    assert "NET-UNDR-018" in violated(judged(answered))


def test_a_prefix_list_leaves_open_what_rests_on_its_group(judged, answered):
    answered["us-east-1"]["SecurityGroups"][0]["IpPermissions"].append(allowed("tcp", 443, prefixes="pl-1"))
    found = verdicts(judged(answered))
    assert found["NET-UNDR-014"].outcome is Outcome.INCONCLUSIVE
    assert found["NET-UNDR-004"].outcome is Outcome.MET


def test_machines_that_are_no_nodes_are_left_out(judged, answered):
    stopped = answered["us-east-1"]["Reservations"][0]["Instances"][0] | {"State": {"Code": 80, "Name": "stopped"}}
    elsewhere = stopped | {"State": {"Code": 16, "Name": "running"}, "PrivateIpAddress": "10.0.9.9"}
    answered["us-east-1"]["Reservations"].append({"ReservationId": "r-2", "Instances": [stopped, elsewhere]})
    assert len(judged(answered).networks.instances) == 4


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda all_: all_["us-east-1"].pop("SecurityGroups"), "add what `aws ec2 describe-security-groups` writes"),
        (lambda all_: all_.pop("us-east-2"), "us-east-2: the list Vpcs is missing"),
        (lambda all_: all_["us-east-1"]["Vpcs"].pop(), "expected  one that holds the node subnet 10.0.1.0/24"),
        (lambda all_: all_.update({"us-east1": {}}), "us-east-1? (one of us-east-1, us-east-2)"),
        (lambda all_: all_["us-east-1"]["Subnets"][1].pop("CidrBlock"), "cannot be understood: KeyError('CidrBlock')"),
    ],
)
def test_mistakes_are_told_without_a_traceback(told, answered, spoil, said):
    spoil(answered)
    code, out, err = told(answered)
    assert (code, out) == (4, "")
    assert said in err


def test_a_file_that_is_not_json_is_told(tmp_path, told, answered, capsys):
    told(answered)
    (tmp_path / "us-east-1.json").write_text("---\nVpcs:\n")
    assert main(["cloud-facts", str(tmp_path / "prod.yaml"), f"us-east-1={tmp_path / 'us-east-1.json'}"]) == 4
    assert "--output json" in capsys.readouterr().err
    assert main(["cloud-facts", str(tmp_path / "prod.yaml"), f"us-east-1={Path('nowhere')}"]) == 4
    assert "No such file" in capsys.readouterr().err
    assert main(["cloud-facts", str(tmp_path / "prod.yaml"), "us-east-1"]) == 4
    assert "write us-east-1=FILE" in capsys.readouterr().err
