"""NET-POD: judges for pod-to-pod connectivity, Services, egress, latency and throughput."""
