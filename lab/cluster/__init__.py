"""CNI-independent parts of a lab cluster: manifests, RBAC, kube-proxy, readiness and the CNI interface."""
