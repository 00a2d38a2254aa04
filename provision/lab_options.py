"""Profile names and options of the lab, for code that parses them without importing `lab`."""

from enum import Enum

AWS_CALICO = "aws-calico"
AZURE_CILIUM = "azure-cilium"
KUBEADM = "kubeadm"
LAB_PROFILES = (AWS_CALICO, AZURE_CILIUM, KUBEADM)
DEFAULT_LAB_PROFILE = AWS_CALICO

KUBE_ASSETS_VARIABLE, KUBE_ASSETS_OPTION = "KUBEBUILDER_ASSETS", "--kube-assets"
COREDNS_VARIABLE, COREDNS_OPTION = "MESHPROOF_COREDNS", "--coredns"
COCKROACH_VARIABLE, COCKROACH_OPTION = "COCKROACH", "--cockroach"
IMAGES_VARIABLE = "MESHPROOF_IMAGES"


class Timers(str, Enum):
    """Which BGP timers the lab's nodes run with.

    FAST: hold 3 s, graceful restart 5 s: a lost peer is noticed in under 3 s, and one that starts anew is waited for.
    CALICO: as Calico renders them: hold 240 s (BIRD's default), graceful restart 120 s.
    """

    FAST = "fast"
    CALICO = "calico"


class PolicyPeers(str, Enum):
    """By what Calico's policy knows the pods of other clusters."""

    FEDERATION = "federation"
    """Each by its own labels, read from its cluster (Calico Enterprise, Calico Cloud)."""

    NETWORK_SETS = "network-sets"
    """All of a cluster's pod range by the labels of one set (open-source Calico): a stranger there passes for one of
    the database's."""
