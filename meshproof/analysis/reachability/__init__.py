"""NET-POD: what the checks share about pod-to-pod connectivity, Services, egress, latency and throughput."""
