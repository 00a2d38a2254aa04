"""The simulated underlay: VPC routers, peerings, security groups, the internet and SSH access to nodes."""
