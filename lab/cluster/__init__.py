"""What the clusters of all profiles share: manifests, RBAC, kube-proxy, readiness and the interface to a CNI."""
