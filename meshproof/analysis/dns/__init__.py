"""NET-DNS: judges for the cluster DNS configuration and cross-cluster name resolution."""
