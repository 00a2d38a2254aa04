#!/bin/sh
# moto 5.2.7, boto3 1.44.5. After an inter-region transit gateway peering is accepted, the accepter's region describes the
# attachment with the requester's gateway and route table. Neither exists in that region, and the accepter's own gateway
# seems to have no attachment, so a route cannot be followed across the peering. A static route to the attachment is also
# returned as active with an empty list of attachments.
#
# Output seen: gateway of requester | route table of requester | next hops []
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work"
"$work/bin/pip" install -q --no-compile --disable-pip-version-check moto==5.2.7 boto3==1.44.5
seen=$(AWS_EC2_METADATA_DISABLED=true "$work/bin/python" - <<'END'
import boto3, moto

with moto.mock_aws():
    east, west = (boto3.client("ec2", region_name=name) for name in ("us-east-1", "us-west-2"))
    a, b = (ec2.create_transit_gateway()["TransitGateway"] for ec2 in (east, west))
    peering = east.create_transit_gateway_peering_attachment(
        TransitGatewayId=a["TransitGatewayId"], PeerTransitGatewayId=b["TransitGatewayId"],
        PeerRegion="us-west-2", PeerAccountId=b["OwnerId"],
    )["TransitGatewayPeeringAttachment"]
    west.accept_transit_gateway_peering_attachment(TransitGatewayAttachmentId=peering["TransitGatewayAttachmentId"])
    [seen] = west.describe_transit_gateway_attachments()["TransitGatewayAttachments"]
    owner = {
        key: name for name, each in (("requester", a), ("accepter", b))
        for key in (each["TransitGatewayId"], each["Options"]["AssociationDefaultRouteTableId"])
    }
    table = {"TransitGatewayRouteTableId": b["Options"]["AssociationDefaultRouteTableId"]}
    west.create_transit_gateway_route(DestinationCidrBlock="10.0.0.0/16", TransitGatewayAttachmentId=seen["TransitGatewayAttachmentId"], **table)
    [route] = west.search_transit_gateway_routes(Filters=[{"Name": "state", "Values": ["active"]}], **table)["Routes"]
    print("gateway of", owner[seen["TransitGatewayId"]], "| route table of", owner[seen["Association"]["TransitGatewayRouteTableId"]],
          "| next hops", route["TransitGatewayAttachments"])
END
)
echo "$seen"
[ "$seen" = "gateway of requester | route table of requester | next hops []" ]
