#!/bin/sh
# moto 5.2.7, boto3 1.44.5. When RunInstances names the security groups in NetworkInterfaces, the interface gets them but
# the instance's own SecurityGroups is empty. TagSpecifications for that interface are dropped without an error, while
# those for the volume are applied. A test that looks for groups or for leftovers by tag sees neither.
#
# Output seen: instance groups [] | interface groups ['nodes'] | interface tags 0 | volume tags 1
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work"
"$work/bin/pip" install -q --no-compile --disable-pip-version-check moto==5.2.7 boto3==1.44.5
seen=$(AWS_EC2_METADATA_DISABLED=true "$work/bin/python" - <<'END'
import boto3, moto

with moto.mock_aws():
    ec2 = boto3.client("ec2", region_name="us-east-1")
    subnet = ec2.describe_subnets()["Subnets"][0]
    group = ec2.create_security_group(GroupName="nodes", Description="nodes", VpcId=subnet["VpcId"])["GroupId"]
    ec2.run_instances(
        ImageId="ami-12c6146b", MinCount=1, MaxCount=1,
        NetworkInterfaces=[{"DeviceIndex": 0, "SubnetId": subnet["SubnetId"], "Groups": [group]}],
        TagSpecifications=[
            {"ResourceType": kind, "Tags": [{"Key": "run", "Value": "1"}]} for kind in ("network-interface", "volume")
        ],
    )
    [instance] = ec2.describe_instances()["Reservations"][0]["Instances"]
    [interface] = ec2.describe_network_interfaces()["NetworkInterfaces"]
    [volume] = ec2.describe_volumes(VolumeIds=[instance["BlockDeviceMappings"][0]["Ebs"]["VolumeId"]])["Volumes"]
    print(
        "instance groups", instance["SecurityGroups"], "| interface groups", [g["GroupName"] for g in interface["Groups"]],
        "| interface tags", len(interface.get("TagSet", ())), "| volume tags", len(volume["Tags"]),
    )
END
)
echo "$seen"
[ "$seen" = "instance groups [] | interface groups ['nodes'] | interface tags 0 | volume tags 1" ]
