"""Steps and conditions for the `aws-calico` profile."""

CALICO = "/apis/crd.projectcalico.org/v1"
BGP_CONFIGURATION = f"{CALICO}/bgpconfigurations/default"
FELIX_CONFIGURATION = f"{CALICO}/felixconfigurations/default"
LOCAL_POOL = f"{CALICO}/ippools/default-ipv4-ippool"
