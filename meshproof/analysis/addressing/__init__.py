"""NET-ADDR: judges for the VPC, pod and service CIDRs and for IPAM blocks."""
