"""NET-UNDR: what the checks share about VPCs, peerings, security groups and node-to-node connectivity."""
