"""Profile names and options of the lab, for code that parses them without importing `lab`."""

from enum import Enum

AWS_CALICO = "aws-calico"
AZURE_CILIUM = "azure-cilium"
KUBEADM = "kubeadm"
KUBEADM_OPERATOR = "kubeadm-operator"
MESH_PROFILES = (AWS_CALICO, AZURE_CILIUM)
LAB_PROFILES = (*MESH_PROFILES, KUBEADM, KUBEADM_OPERATOR)
DEFAULT_LAB_PROFILE = AWS_CALICO

IMAGES_VARIABLE = "MESHPROOF_IMAGES"


class PolicyPeers(str, Enum):
    """How Calico policy selects the pods of other clusters."""

    FEDERATION = "federation"
    """By pod labels, with federated endpoint identity (Calico Enterprise, Calico Cloud)."""

    NETWORK_SETS = "network-sets"
    """By network sets of pod addresses (open-source Calico), with the add-on's policy and two route reflectors."""
