"""NET-UNDR: judges for VPCs, peerings, security groups and node-to-node connectivity."""
