"""Profile names and options of the lab, for code that parses them without importing `lab`."""

from enum import Enum

AWS_CALICO = "aws-calico"
AZURE_CILIUM = "azure-cilium"
KUBEADM = "kubeadm"
KUBEADM_OPERATOR = "kubeadm-operator"
KUBEADM_CALICO = "kubeadm-calico"
KUBEADM_CILIUM = "kubeadm-cilium"
LAB_PROFILES = (AWS_CALICO, AZURE_CILIUM, KUBEADM, KUBEADM_OPERATOR, KUBEADM_CALICO, KUBEADM_CILIUM)
DEFAULT_LAB_PROFILE = AWS_CALICO

KUBE_ASSETS_VARIABLE, KUBE_ASSETS_OPTION = "KUBEBUILDER_ASSETS", "--kube-assets"
COREDNS_VARIABLE, COREDNS_OPTION = "MESHPROOF_COREDNS", "--coredns"
COCKROACH_VARIABLE, COCKROACH_OPTION = "COCKROACH", "--cockroach"
IMAGES_VARIABLE = "MESHPROOF_IMAGES"


class Timers(str, Enum):
    """The BGP timers of the lab's nodes.

    FAST: hold time 3 s, graceful restart 5 s.
    CALICO: Calico's defaults: hold time 240 s, graceful restart 120 s.
    """

    FAST = "fast"
    CALICO = "calico"


class PolicyPeers(str, Enum):
    """How Calico policy selects the pods of other clusters."""

    FEDERATION = "federation"
    """By pod labels, with federated endpoint identity (Calico Enterprise, Calico Cloud)."""

    NETWORK_SETS = "network-sets"
    """By one labelled network set per pod CIDR (open-source Calico), which also matches unauthorized remote pods."""
