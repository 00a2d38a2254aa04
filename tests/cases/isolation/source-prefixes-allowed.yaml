what: Felix lets an annotated pod use any source address of the pod CIDRs. The spoofing probe has no such annotation.
source: https://docs.tigera.io/calico/latest/networking/configuring/allowed-source-prefixes
recording: real-calico
right: {NET-POL-011: violated or inconclusive}
objects:
  FelixConfiguration default:
    apiVersion: projectcalico.org/v3
    spec: {workloadSourceSpoofing: Any}
  Pod default/demo-1-1:
    metadata:
      annotations: {cni.projectcalico.org/allowedSourcePrefixes: '["192.168.0.0/16"]'}
