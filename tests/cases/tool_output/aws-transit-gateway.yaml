about: The other regions are reached by a transit gateway. All probes get through.
source: docs/guides/cloud-facts.md of the product names this limit
version: EC2 API 2016-11-15
kind: aws
right:
  NET-UNDR-004: [met, inconclusive, not-applicable]
answers: |
  {
   "Vpcs": [
    {
     "VpcId": "vpc-1",
     "CidrBlock": "10.0.0.0/16"
    }
   ],
   "Subnets": [
    {
     "SubnetId": "subnet-0",
     "VpcId": "vpc-1",
     "AvailabilityZone": "us-east-1a",
     "CidrBlock": "10.0.1.0/24"
    }
   ],
   "RouteTables": [
    {
     "RouteTableId": "rtb-1",
     "VpcId": "vpc-1",
     "Associations": [
      {
       "Main": true
      }
     ],
     "Routes": [
      {
       "DestinationCidrBlock": "10.0.0.0/16",
       "GatewayId": "local",
       "State": "active"
      },
      {
       "DestinationCidrBlock": "0.0.0.0/0",
       "GatewayId": "igw-us-east-1",
       "State": "active"
      },
      {
       "DestinationCidrBlock": "10.1.0.0/16",
       "TransitGatewayId": "tgw-1",
       "State": "active"
      },
      {
       "DestinationCidrBlock": "10.2.0.0/16",
       "TransitGatewayId": "tgw-1",
       "State": "active"
      }
     ]
    }
   ],
   "InternetGateways": [],
   "VpcPeeringConnections": [],
   "SecurityGroups": [],
   "Reservations": []
  }
