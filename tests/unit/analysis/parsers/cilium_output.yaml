# Output of cilium-dbg and cilium-health by version, format and case, for one agent in a mesh of three clusters.
# The samples are synthetic: they follow each version's format, but do not come from a real agent.
1.14.9:
  json:
    status: |-
      {"cilium":{"msg":"1.14.9 (v1.14.9)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    status-partially-synced: |-
      {"cilium":{"msg":"1.14.9 (v1.14.9)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    status-api-server-failure: &id001 |-
      {"cilium":{"msg":"Kubernetes service is not ready: no route to host","state":"Failure"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"no route to host","state":"Failure"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    status-native-routing: |-
      {"cilium":{"msg":"1.14.9 (v1.14.9)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"mode":"iptables"},"stale":{}}
    status-511-clusters: |-
      {"cilium":{"msg":"1.14.9 (v1.14.9)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":9863167,"min-identity":9830400},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    nodes: |-
      [{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"10.10.0.0/24","enabled":true,"ip":"10.1.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.0.1"}]},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node2","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"10.10.1.0/24","enabled":true,"ip":"10.1.1.5"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.1.1"}]},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-westus/crdb-westus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"10.11.0.0/24","enabled":true,"ip":"10.2.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.11.0.1"}]}]
    nodes-without-pod-cidr: |-
      [{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"","enabled":true,"ip":"10.1.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.0.1"}]},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node2","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"","enabled":true,"ip":"10.1.1.5"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.1.1"}]},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-westus/crdb-westus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"","enabled":true,"ip":"10.2.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.11.0.1"}]}]
    ipcache: &id002 |-
      {"10.1.1.4/32":["identity=1 encryptkey=0 tunnelendpoint=0.0.0.0"],"10.10.0.17/32":["identity=110119 encryptkey=0 tunnelendpoint=0.0.0.0"],"10.11.0.17/32":["identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4"]}
    identities: &id003 |-
      [{"id":1,"labels":["reserved:host"],"labelsSHA256":"7cda449607794f63b7950fadd0ce20ae45a6113d8d5f4a26cb9955938f51a957"},{"id":110119,"labels":["k8s:app=demo","k8s:io.cilium.k8s.policy.cluster=crdb-cilium-eastus","k8s:io.cilium.k8s.policy.serviceaccount=default","k8s:io.kubernetes.pod.namespace=default"],"labelsSHA256":"dc3e129a0bfb89493c23d246a0def17178cefd09eeeb40c959e16eb014ab49e9"}]
    health: &id004 |-
      {"local":{"name":"crdb-cilium-eastus/crdb-eastus-node1"},"nodes":[{"host":{"primary-address":{"http":{"lastProbed":"2026-11-22T09:45:00.000Z","latency":321000},"icmp":{"lastProbed":"2026-11-22T09:45:00.000Z","latency":321000},"ip":"10.1.1.4"},"secondary-addresses":[]},"name":"crdb-cilium-eastus/crdb-eastus-node1"},{"host":{"primary-address":{"http":{"lastProbed":"2026-11-22T09:45:00.000Z","status":"Connection timed out"},"icmp":{"lastProbed":"2026-11-22T09:45:00.000Z","status":"Connection timed out"},"ip":"10.2.1.4"},"secondary-addresses":[]},"name":"crdb-cilium-westus/crdb-westus-node1"}],"probeInterval":"60s","timestamp":"2026-11-22T09:45:00.000Z"}
    tunnels: &id005 |-
      {"10.10.1.0":["10.1.1.5:0"],"10.11.0.0":["10.2.1.4:0"]}
    tunnels-empty: '{}'
    services: &id006 |-
      [{"spec":{"backend-addresses":[{"clusterName":"crdb-cilium-eastus","ip":"10.10.0.17","port":8080,"protocol":"TCP","state":"active"},{"clusterName":"crdb-cilium-westus","ip":"10.11.0.17","port":8080,"protocol":"TCP","state":"active"}],"flags":{"extTrafficPolicy":"Cluster","intTrafficPolicy":"Cluster","name":"echo","namespace":"default","type":"ClusterIP"},"frontend-address":{"ip":"10.43.0.7","port":80,"protocol":"TCP","scope":"external"},"id":1}}]
  text:
    status: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.14.9 (v1.14.9)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-partially-synced: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.14.9 (v1.14.9)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=false, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-api-server-failure: &id007 |
      KVStore:                 Disabled
      Kubernetes:              Failure   no route to host
      KubeProxyReplacement:    False
      Cilium:                  Failure   Kubernetes service is not ready: no route to host
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-native-routing: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.14.9 (v1.14.9)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            Disabled
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-511-clusters: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.14.9 (v1.14.9)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 9830400, max 9863167
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    nodes: |
      Name                                   IPv4 Address   Endpoint CIDR   IPv6 Address   Endpoint CIDR
      crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4       10.10.0.0/24
      crdb-cilium-eastus/crdb-eastus-node2   10.1.1.5       10.10.1.0/24
      crdb-cilium-westus/crdb-westus-node1   10.2.1.4       10.11.0.0/24
    nodes-without-pod-cidr: |
      Name                                   IPv4 Address   Endpoint CIDR   IPv6 Address   Endpoint CIDR
      crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4
      crdb-cilium-eastus/crdb-eastus-node2   10.1.1.5
      crdb-cilium-westus/crdb-westus-node1   10.2.1.4
    ipcache: &id008 |
      IP PREFIX/ADDRESS   IDENTITY
      10.1.1.4/32         identity=1 encryptkey=0 tunnelendpoint=0.0.0.0
      10.10.0.17/32       identity=110119 encryptkey=0 tunnelendpoint=0.0.0.0
      10.11.0.17/32       identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4
    identities: &id009 |
      ID       LABELS (source:key[=value])
      1        reserved:host
      110119   k8s:app=demo
               k8s:io.cilium.k8s.policy.cluster=crdb-cilium-eastus
               k8s:io.cilium.k8s.policy.serviceaccount=default
               k8s:io.kubernetes.pod.namespace=default
    health: &id010 |
      Probe time:   2026-11-22T09:45:00.000Z  (0s ago)
      Nodes:
        crdb-cilium-eastus/crdb-eastus-node1 (localhost):
          Host connectivity to 10.1.1.4:
            ICMP to stack:    OK, RTT=321.000µs
            HTTP to agent:    OK, RTT=321.000µs
        crdb-cilium-westus/crdb-westus-node1:
          Host connectivity to 10.2.1.4:
            ICMP to stack:    Connection timed out
            HTTP to agent:    Connection timed out
    tunnels: &id011 |
      TUNNEL      VALUE
      10.10.1.0   10.1.1.5:0
      10.11.0.0   10.2.1.4:0
    tunnels-empty: |
      TUNNEL   VALUE
1.15.4:
  json:
    status: |-
      {"cilium":{"msg":"1.15.4 (v1.15.4)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    status-partially-synced: |-
      {"cilium":{"msg":"1.15.4 (v1.15.4)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    status-api-server-failure: *id001
    status-native-routing: |-
      {"cilium":{"msg":"1.15.4 (v1.15.4)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"mode":"iptables"},"stale":{}}
    status-511-clusters: |-
      {"cilium":{"msg":"1.15.4 (v1.15.4)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"host-routing":{"mode":"Legacy"},"identity-range":{"max-identity":9863167,"min-identity":9830400},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"stale":{}}
    nodes: &id012 |-
      [{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"10.10.0.0/24","enabled":true,"ip":"10.1.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.0.1"}],"source":"local"},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node2","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"10.10.1.0/24","enabled":true,"ip":"10.1.1.5"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.1.1"}],"source":"custom-resource"},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-westus/crdb-westus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"10.11.0.0/24","enabled":true,"ip":"10.2.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.11.0.1"}],"source":"clustermesh"}]
    nodes-without-pod-cidr: &id013 |-
      [{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"","enabled":true,"ip":"10.1.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.0.1"}],"source":"local"},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-eastus/crdb-eastus-node2","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"","enabled":true,"ip":"10.1.1.5"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.10.1.1"}],"source":"custom-resource"},{"health-endpoint-address":{"ipv4":{}},"ingress-address":{"ipv4":{},"ipv6":{}},"name":"crdb-cilium-westus/crdb-westus-node1","primary-address":{"ipv4":{"address-type":"InternalIP","alloc-range":"","enabled":true,"ip":"10.2.1.4"},"ipv6":{}},"secondary-addresses":[{"address-type":"CiliumInternalIP","ip":"10.11.0.1"}],"source":"clustermesh"}]
    ipcache: *id002
    identities: *id003
    health: *id004
    tunnels: *id005
    tunnels-empty: '{}'
    services: *id006
  text:
    status: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.15.4 (v1.15.4)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-partially-synced: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.15.4 (v1.15.4)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=false, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-api-server-failure: *id007
    status-native-routing: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.15.4 (v1.15.4)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            Disabled
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-511-clusters: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.15.4 (v1.15.4)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 failures (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 failures (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Host Routing:            Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 9830400, max 9863167
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    nodes: &id014 |
      Name                                   IPv4 Address   Endpoint CIDR   IPv6 Address   Endpoint CIDR   Source
      crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4       10.10.0.0/24                                   local
      crdb-cilium-eastus/crdb-eastus-node2   10.1.1.5       10.10.1.0/24                                   custom-resource
      crdb-cilium-westus/crdb-westus-node1   10.2.1.4       10.11.0.0/24                                   clustermesh
    nodes-without-pod-cidr: &id015 |
      Name                                   IPv4 Address   Endpoint CIDR   IPv6 Address   Endpoint CIDR   Source
      crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4                                                      local
      crdb-cilium-eastus/crdb-eastus-node2   10.1.1.5                                                      custom-resource
      crdb-cilium-westus/crdb-westus-node1   10.2.1.4                                                      clustermesh
    ipcache: *id008
    identities: *id009
    health: *id010
    tunnels: *id011
    tunnels-empty: |
      TUNNEL   VALUE
1.16.5:
  json:
    status: |-
      {"cilium":{"msg":"1.16.5 (v1.16.5)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-partially-synced: |-
      {"cilium":{"msg":"1.16.5 (v1.16.5)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-api-server-failure: &id016 |-
      {"cilium":{"msg":"Kubernetes service is not ready: no route to host","state":"Failure"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"no route to host","state":"Failure"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-native-routing: |-
      {"cilium":{"msg":"1.16.5 (v1.16.5)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"mode":"iptables"},"routing":{"inter-host-routing-mode":"Native","intra-host-routing-mode":"Legacy"},"stale":{}}
    status-511-clusters: |-
      {"cilium":{"msg":"1.16.5 (v1.16.5)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":9863167,"min-identity":9830400},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    nodes: *id012
    nodes-without-pod-cidr: *id013
    ipcache: &id017 |-
      {"10.1.1.4/32":["identity=1 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>"],"10.10.0.17/32":["identity=110119 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>"],"10.11.0.17/32":["identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 flags=hastunnel"]}
    identities: *id003
    health: *id004
    tunnels: *id005
    tunnels-empty: '{}'
    services: *id006
  text:
    status: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.16.5 (v1.16.5)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-partially-synced: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.16.5 (v1.16.5)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=false, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-api-server-failure: |
      KVStore:                 Disabled
      Kubernetes:              Failure   no route to host
      KubeProxyReplacement:    False
      Cilium:                  Failure   Kubernetes service is not ready: no route to host
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-native-routing: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.16.5 (v1.16.5)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Native   Host: Legacy
      Masquerading:            Disabled
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-511-clusters: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.16.5 (v1.16.5)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 9830400, max 9863167
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    nodes: *id014
    nodes-without-pod-cidr: *id015
    ipcache: &id018 |
      IP PREFIX/ADDRESS   IDENTITY
      10.1.1.4/32         identity=1 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>
      10.10.0.17/32       identity=110119 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>
      10.11.0.17/32       identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 flags=hastunnel
    identities: *id009
    health: *id010
    tunnels: *id011
    tunnels-empty: |
      TUNNEL   VALUE
1.17.2:
  json:
    status: |-
      {"cilium":{"msg":"1.17.2 (v1.17.2)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-partially-synced: |-
      {"cilium":{"msg":"1.17.2 (v1.17.2)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-api-server-failure: *id016
    status-native-routing: |-
      {"cilium":{"msg":"1.17.2 (v1.17.2)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"mode":"iptables"},"routing":{"inter-host-routing-mode":"Native","intra-host-routing-mode":"Legacy"},"stale":{}}
    status-511-clusters: |-
      {"cilium":{"msg":"1.17.2 (v1.17.2)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":9863167,"min-identity":9830400},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    nodes: *id012
    nodes-without-pod-cidr: *id013
    ipcache: *id017
    identities: *id003
    health: *id004
    tunnels: *id005
    tunnels-empty: '{}'
    services: *id006
  text:
    status: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.17.2 (v1.17.2)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-partially-synced: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.17.2 (v1.17.2)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=false, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-api-server-failure: &id019 |
      KVStore:                 Disabled
      Kubernetes:              Failure   no route to host
      KubeProxyReplacement:    False
      Cilium:                  Failure   Kubernetes service is not ready: no route to host
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-native-routing: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.17.2 (v1.17.2)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Native   Host: Legacy
      Masquerading:            Disabled
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-511-clusters: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.17.2 (v1.17.2)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 9830400, max 9863167
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    nodes: *id014
    nodes-without-pod-cidr: *id015
    ipcache: *id018
    identities: *id009
    health: *id010
    tunnels: *id011
    tunnels-empty: |
      TUNNEL   VALUE
1.18.0:
  json:
    status: |-
      {"cilium":{"msg":"1.18.0 (v1.18.0)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-partially-synced: |-
      {"cilium":{"msg":"1.18.0 (v1.18.0)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-api-server-failure: *id016
    status-native-routing: |-
      {"cilium":{"msg":"1.18.0 (v1.18.0)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"mode":"iptables"},"routing":{"inter-host-routing-mode":"Native","intra-host-routing-mode":"Legacy"},"stale":{}}
    status-511-clusters: |-
      {"cilium":{"msg":"1.18.0 (v1.18.0)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}],"num-global-services":1},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":9863167,"min-identity":9830400},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    nodes: *id012
    nodes-without-pod-cidr: *id013
    ipcache: *id017
    identities: *id003
    health: *id004
    services: *id006
  text:
    status: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.18.0 (v1.18.0)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-partially-synced: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.18.0 (v1.18.0)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=false, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-api-server-failure: *id019
    status-native-routing: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.18.0 (v1.18.0)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Native   Host: Legacy
      Masquerading:            Disabled
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-511-clusters: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.18.0 (v1.18.0)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready, 1 global-services
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 9830400, max 9863167
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    nodes: *id014
    nodes-without-pod-cidr: *id015
    ipcache: *id018
    identities: *id009
    health: *id010
1.19.1:
  json:
    status: |-
      {"cilium":{"msg":"1.19.1 (v1.19.1)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}]},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-partially-synced: |-
      {"cilium":{"msg":"1.19.1 (v1.19.1)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"nodes":true,"services":true}}]},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-api-server-failure: |-
      {"cilium":{"msg":"Kubernetes service is not ready: no route to host","state":"Failure"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}]},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"no route to host","state":"Failure"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    status-native-routing: |-
      {"cilium":{"msg":"1.19.1 (v1.19.1)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}]},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":131071,"min-identity":65536},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"mode":"iptables"},"routing":{"inter-host-routing-mode":"Native","intra-host-routing-mode":"Legacy"},"stale":{}}
    status-511-clusters: |-
      {"cilium":{"msg":"1.19.1 (v1.19.1)","state":"Ok"},"cluster":{"ciliumHealth":{"state":"Ok"},"self":"crdb-cilium-eastus/crdb-eastus-node1"},"cluster-mesh":{"clusters":[{"last-failure":"2026-11-22T09:41:37.000Z","name":"crdb-cilium-northeurope","num-failures":4,"status":"Waiting for initial connection to be established","synced":{}},{"config":{"cluster-id":2,"required":true,"retrieved":true,"sync-canaries":true},"connected":true,"last-failure":"0001-01-01T00:00:00.000Z","name":"crdb-cilium-westus","num-endpoints":14,"num-identities":9,"num-nodes":3,"num-shared-services":1,"ready":true,"status":"etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7","synced":{"endpoints":true,"identities":true,"nodes":true,"services":true}}]},"controllers":[{"name":"sync-datapath","status":{"success-count":1}},{"name":"remote-etcd-crdb-cilium-northeurope","status":{"consecutive-failure-count":4,"last-failure-msg":"dial tcp 10.3.1.4:32381: connect: connection refused"}}],"datapath-mode":"veth","encryption":{"mode":"Disabled"},"identity-range":{"max-identity":9863167,"min-identity":9830400},"ipam":{"allocations":{"10.10.0.1":"router","10.10.0.17":"default/demo-1-1"},"ipv4":["10.10.0.1","10.10.0.17"],"status":"IPv4: 2/254 allocated from 10.10.0.0/24, "},"kube-proxy-replacement":{"mode":"False"},"kubernetes":{"msg":"1.36 (v1.36.0)","state":"Ok"},"kvstore":{"state":"Disabled"},"masquerading":{"enabled":true,"enabledProtocols":{"ipv4":true},"mode":"iptables"},"routing":{"inter-host-routing-mode":"Tunnel","intra-host-routing-mode":"Legacy","tunnel-protocol":"vxlan"},"stale":{}}
    nodes: *id012
    nodes-without-pod-cidr: *id013
    ipcache: |-
      {"10.1.1.4/32":["identity=1 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>"],"10.10.0.17/32":["identity=110119 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>"],"10.11.0.17/32":["identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 flags=hastunnel,remotecluster"]}
    identities: *id003
    health: *id004
    services: *id006
  text:
    status: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.19.1 (v1.19.1)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-partially-synced: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.19.1 (v1.19.1)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=false, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-api-server-failure: |
      KVStore:                 Disabled
      Kubernetes:              Failure   no route to host
      KubeProxyReplacement:    False
      Cilium:                  Failure   Kubernetes service is not ready: no route to host
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-native-routing: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.19.1 (v1.19.1)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Native   Host: Legacy
      Masquerading:            Disabled
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 65536, max 131071
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    status-511-clusters: |
      KVStore:                 Disabled
      Kubernetes:              Ok   1.36 (v1.36.0)
      KubeProxyReplacement:    False
      Cilium:                  Ok   1.19.1 (v1.19.1)
      Cilium health daemon:    Ok
      IPAM:                    IPv4: 2/254 allocated from 10.10.0.0/24,
      Allocated addresses:
        10.10.0.1 (router)
        10.10.0.17 (default/demo-1-1)
      ClusterMesh:             1/2 remote clusters ready
         crdb-cilium-northeurope: not-ready, 0 nodes, 0 endpoints, 0 identities, 0 services, 0 MCS-API service exports, 4 reconnections (last: 3m23s ago)
         └  Waiting for initial connection to be established
         └  remote configuration: expected=unknown, retrieved=unknown
         └  synchronization status: nodes=false, endpoints=false, identities=false, services=false
         crdb-cilium-westus: ready, 3 nodes, 14 endpoints, 9 identities, 1 services, 0 MCS-API service exports, 0 reconnections (last: never)
         └  etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7
         └  remote configuration: expected=true, retrieved=true, cluster-id=2, kvstoremesh=false, sync-canaries=true, service-exports=unsupported
         └  synchronization status: nodes=true, endpoints=true, identities=true, services=true
      Routing:                 Network: Tunnel [vxlan]   Host: Legacy
      Masquerading:            IPTables [IPv4: Enabled, IPv6: Disabled]
      Controller Status:       1/2 healthy
        Name   Last success   Last error   Count   Message
        sync-datapath   -   -   0   no error
        remote-etcd-crdb-cilium-northeurope   -   -   4   dial tcp 10.3.1.4:32381: connect: connection refused
      Global Identity Range:   min 9830400, max 9863167
      Encryption:              Disabled
      Cluster health:          1/2 reachable   (0s ago)
        Name   IP   Node   Endpoints
        crdb-cilium-eastus/crdb-eastus-node1   10.1.1.4   reachable   unknown
        crdb-cilium-westus/crdb-westus-node1   10.2.1.4   unreachable   unknown
    nodes: *id014
    nodes-without-pod-cidr: *id015
    ipcache: |
      IP PREFIX/ADDRESS   IDENTITY
      10.1.1.4/32         identity=1 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>
      10.10.0.17/32       identity=110119 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>
      10.11.0.17/32       identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 flags=hastunnel,remotecluster
    identities: *id009
    health: *id010
