"""Start-up of a lab: its PID 1, the agents process, initial Kubernetes objects and simulated images."""
