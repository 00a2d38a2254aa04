what: A pre-DNAT host policy allows the node's own VPC and the pod CIDRs, but not the tunnel from remote nodes.
source: Calico 3.33, as recorded in real_faults/calico-host-policy; felix/rules/static.go for the variants
recording: real-calico
right: {tunnel: violated}
objects:
  HostEndpoint node:
    apiVersion: projectcalico.org/v3
    metadata: {labels: {guarded: 'yes'}}
    spec: {node: us-east-2-node-2, interfaceName: '*', expectedIPs: [10.1.1.11]}
  GlobalNetworkPolicy hosts:
    apiVersion: projectcalico.org/v3
    spec:
      selector: has(guarded)
      preDNAT: true
      applyOnForward: true
      ingress: [{action: Allow, source: {nets: [10.1.0.0/16, 192.168.0.0/16]}}, {action: Deny}]
twin:
  objects:
    GlobalNetworkPolicy hosts: {spec: {ingress: [{action: Allow, protocol: 4, source: {nets: [10.0.0.0/8]}}, {action: Deny}]}}
  right: {tunnel: met}
variants:
  normal-policy:
    objects: {GlobalNetworkPolicy hosts: {spec: {preDNAT: false}}}
    right: {tunnel: not-applicable}
  untracked-egress:
    objects:
      HostEndpoint node: {spec: {interfaceName: eth0}}
      GlobalNetworkPolicy hosts: {spec: {preDNAT: false, doNotTrack: true, ingress: [], egress: [{action: Deny, protocol: 4}]}}
    right: {tunnel: violated}
  untracked-on-all-interfaces:
    objects: {GlobalNetworkPolicy hosts: {spec: {preDNAT: false, doNotTrack: true}}}
    right: {tunnel: met}
  other-interface:
    objects: {HostEndpoint node: {spec: {interfaceName: eth1, expectedIPs: [203.0.113.5]}}}
    right: {tunnel: met}
  unknown-interface:
    objects: {HostEndpoint node: {spec: {interfaceName: eth1, expectedIPs: []}}}
    right: {tunnel: inconclusive}
  ebpf:
    objects: {FelixConfiguration default: {apiVersion: projectcalico.org/v3, spec: {bpfEnabled: true}}}
    right: {tunnel: met}
  vxlan:
    encapsulation: vxlan
    right: {tunnel: violated}
  vxlan-on-a-failsafe-port:
    encapsulation: vxlan
    objects:
      FelixConfiguration default: {apiVersion: projectcalico.org/v3, spec: {failsafeInboundHostPorts: [{protocol: udp, port: 4789}]}}
    right: {tunnel: met}
  vxlan-with-the-same-port-failsafe-for-tcp:
    encapsulation: vxlan
    objects:
      FelixConfiguration default:
        apiVersion: projectcalico.org/v3
        spec: {failsafeInboundHostPorts: [{protocol: tcp, port: 4789}, {protocol: udp, port: 68}]}
    right: {tunnel: violated}
  labels-stored-by-calico:
    objects:
      HostEndpoint node: {metadata: {labels: null, annotations: {projectcalico.org/metadata: '{"labels":{"guarded":"yes"}}'}}}
    right: {tunnel: violated}
