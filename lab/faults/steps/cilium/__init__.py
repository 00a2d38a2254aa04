"""Steps and conditions for the `azure-cilium` profile."""

SYSTEM = "/api/v1/namespaces/kube-system"
CONFIG = f"{SYSTEM}/configmaps/cilium-config"
DEPLOYMENTS = "/apis/apps/v1/namespaces/kube-system/deployments"
CILIUM = "/apis/cilium.io/v2"
CILIUM_NODES = f"{CILIUM}/ciliumnodes"
IDENTITIES = f"{CILIUM}/ciliumidentities"
