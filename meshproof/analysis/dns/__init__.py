"""NET-DNS: what the checks share about the cluster DNS configuration and cross-cluster name resolution."""
