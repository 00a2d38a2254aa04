# Items in EC2 responses that must not change the facts. Each is added to tool_output/controls/aws-one-subnet.yaml.
ipv6-only-subnet:
  Subnets: &ipv6 [{SubnetId: subnet-6, VpcId: vpc-1, Ipv6Native: true}]
ipv6-only-instance:
  Subnets: *ipv6
  Reservations:
    - Instances: [{InstanceId: i-6, VpcId: vpc-1, SubnetId: subnet-6, State: {Name: running}, SecurityGroups: []}]
disassociated-cidr:
  Vpcs:
    - VpcId: vpc-2
      CidrBlock: 10.50.0.0/16
      CidrBlockAssociationSet: [{CidrBlock: 10.0.0.0/16, CidrBlockState: {State: disassociated}}]
failed-cidr:
  Vpcs:
    - VpcId: vpc-2
      CidrBlock: 10.50.0.0/16
      CidrBlockAssociationSet: [{CidrBlock: 10.0.0.0/16, CidrBlockState: {State: failed}}]
disassociated-route-table:
  RouteTables:
    - RouteTableId: rtb-2
      VpcId: vpc-1
      Routes: []
      Associations: [{Main: false, SubnetId: subnet-0, AssociationState: {State: disassociated}}]
