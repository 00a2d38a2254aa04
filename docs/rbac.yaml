# The rights that meshproof needs in a cluster. Apply them in every cluster of the mesh. The labels select what you need:
#
#   kubectl --context CONTEXT apply -f docs/rbac.yaml -l 'meshproof/cni!=cilium,meshproof/disruption!=true'   # Calico
#   kubectl --context CONTEXT apply -f docs/rbac.yaml -l 'meshproof/cni!=calico,meshproof/disruption!=true'   # Cilium
#   kubectl --context CONTEXT apply -f docs/rbac.yaml -l 'meshproof/cni!=calico,meshproof/cni!=cilium,meshproof/disruption!=true'   # native
#
# Leave out `,meshproof/disruption!=true` where you want to run disruptive checks (`--allow-disruption`).
#
# The suites then use a token of the ServiceAccount meshproof/verifier; docs/attach.md shows how to make the kubeconfig.
# A test keeps these rules equal to those that the code uses (probes/runtime/permissions.py). Nothing here reads a Secret. Only the
# rights for disruption write outside the namespace meshproof.
#
# If Calico was installed from manifests and not by its operator, calico-node runs in kube-system:
#
#   sed 's/namespace: calico-system/namespace: kube-system/' docs/rbac.yaml | kubectl --context CONTEXT apply -f - -l 'meshproof/cni!=cilium,meshproof/disruption!=true'
apiVersion: v1
kind: Namespace
metadata:
  name: meshproof
  labels:
    meshproof/owned: "true"
    # Probes that stand for their nodes use the nodes' network. With `probes.host_network: false`, say "restricted".
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: verifier
  namespace: meshproof
---
# What is read everywhere: the inventory.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshproof-verifier
rules:
- apiGroups: [""]
  resources: [nodes, pods, services]
  verbs: [list]
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get]
- apiGroups: [authorization.k8s.io]
  resources: [selfsubjectaccessreviews]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshproof-verifier
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshproof-verifier
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# The Corefile, and the logs of the DNS servers.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-dns-reader
  namespace: kube-system
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [coredns, coredns-custom]
  verbs: [get]
- apiGroups: [""]
  resources: [pods/log]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-dns-reader
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-dns-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# Probe pods are created and deleted in a namespace of their own, and the agent runs in them by exec. One of them gets the
# database's labels while it runs. If `policy.namespace` names another namespace, create this Role and its binding there too.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-prober
  namespace: meshproof
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [create, delete, get, patch, watch]
- apiGroups: [""]
  resources: [pods/exec]
  verbs: [get, create]
# To make sure that nothing in this namespace selects a pod with the database's labels.
- apiGroups: [""]
  resources: [replicationcontrollers, services]
  verbs: [list]
- apiGroups: [apps]
  resources: [daemonsets, replicasets, statefulsets]
  verbs: [list]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [list]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-prober
  namespace: meshproof
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-prober
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# For environment files with `database.access`: storage classes, and cluster-wide bindings of the database's ServiceAccount.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshproof-workload-reader
rules:
- apiGroups: [storage.k8s.io]
  resources: [storageclasses]
  verbs: [list]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterrolebindings]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshproof-workload-reader
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshproof-workload-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# For environment files with a section `policy`: network policies and what they select.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshproof-policy-reader
rules:
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [list]
- apiGroups: [policy.networking.k8s.io]
  resources: [clusternetworkpolicies, adminnetworkpolicies, baselineadminnetworkpolicies]
  verbs: [list]
- apiGroups: [""]
  resources: [namespaces, serviceaccounts]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshproof-policy-reader
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshproof-policy-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# Calico's objects, in either of its two API groups, and its health and federation.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshproof-calico-reader
  labels:
    meshproof/cni: calico
rules:
- apiGroups: [crd.projectcalico.org, projectcalico.org]
  resources:
  - bgpconfigurations
  - bgppeers
  - blockaffinities
  - felixconfigurations
  - globalnetworkpolicies
  - globalnetworksets
  - hostendpoints
  - ipamblocks
  - ippools
  - networkpolicies
  - networksets
  - remoteclusterconfigurations
  - stagedglobalnetworkpolicies
  - stagednetworkpolicies
  - tiers
  verbs: [list]
- apiGroups: [projectcalico.org]  # Calico's API server asks for these too, and lists no policy without them
  resources:
  - tier.globalnetworkpolicies
  - tier.networkpolicies
  - tier.stagedglobalnetworkpolicies
  - tier.stagednetworkpolicies
  verbs: [list]
- apiGroups: [projectcalico.org]
  resources: [tiers]
  verbs: [get]
- apiGroups: [operator.tigera.io]
  resources: [tigerastatuses]
  verbs: [list]
- apiGroups: [discovery.k8s.io]  # only where services are federated
  resources: [endpointslices]
  verbs: [list]
- apiGroups: [authorization.k8s.io]
  resources: [subjectaccessreviews]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshproof-calico-reader
  labels:
    meshproof/cni: calico
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshproof-calico-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# NET-POL-017 isolates one test pod with a temporary NetworkPolicy. This belongs in `policy.namespace`, if that is set.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-temporary-policy
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
rules:
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [create, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-temporary-policy
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-temporary-policy
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# BGP sessions, routes and address sets are read in calico-node; Typha's log tells whether it reaches the other clusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-routing-reader
  namespace: calico-system
  labels:
    meshproof/cni: calico
rules:
- apiGroups: [""]
  resources: [pods/exec]
  verbs: [get, create]
- apiGroups: [""]
  resources: [pods/log]
  verbs: [get]
- apiGroups: [apps]
  resources: [daemonsets]
  resourceNames: [calico-node]
  verbs: [get]
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [calico-typha, calico-kube-controllers]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-routing-reader
  namespace: calico-system
  labels:
    meshproof/cni: calico
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-routing-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# Cilium's objects: blocks of pod addresses, and the addresses in use.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshproof-cilium-reader
  labels:
    meshproof/cni: cilium
rules:
- apiGroups: [cilium.io]
  resources: [ciliumcidrgroups, ciliumclusterwidenetworkpolicies, ciliumendpoints, ciliumnetworkpolicies, ciliumnodes]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshproof-cilium-reader
  labels:
    meshproof/cni: cilium
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshproof-cilium-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# Cilium's settings and workloads. What agents and stores know is read in the cilium pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-agent-reader
  namespace: kube-system
  labels:
    meshproof/cni: cilium
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [cilium-config]
  verbs: [get]
- apiGroups: [apps]
  resources: [daemonsets]
  resourceNames: [cilium]
  verbs: [get]
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [cilium-operator, clustermesh-apiserver]
  verbs: [get]
- apiGroups: [""]
  resources: [pods/exec]
  verbs: [get, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-agent-reader
  namespace: kube-system
  labels:
    meshproof/cni: cilium
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-agent-reader
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# A service that spans the clusters, with probe pods of all of them behind it. Without this, MESH-CP-018 is inconclusive.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-global-service
  namespace: meshproof
rules:
- apiGroups: [""]
  resources: [services]
  verbs: [create, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-global-service
  namespace: meshproof
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-global-service
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# Only for `--allow-disruption`: a routing agent is restarted, and the mesh's control plane is scaled to zero for some
# seconds.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-disruptor
  namespace: calico-system
  labels:
    meshproof/cni: calico
    meshproof/disruption: "true"
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [delete, watch]
- apiGroups: [apps]
  resources: [deployments/scale]
  resourceNames: [calico-typha]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-disruptor
  namespace: calico-system
  labels:
    meshproof/cni: calico
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-disruptor
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
- kind: ServiceAccount
  name: outage-timer
  namespace: meshproof
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-disruptor
  namespace: kube-system
  labels:
    meshproof/cni: cilium
    meshproof/disruption: "true"
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [delete, watch]
- apiGroups: [apps]
  resources: [deployments/scale]
  resourceNames: [clustermesh-apiserver]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-disruptor
  namespace: kube-system
  labels:
    meshproof/cni: cilium
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-disruptor
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
- kind: ServiceAccount
  name: outage-timer
  namespace: meshproof
---
# Only for `--allow-disruption`: DNS servers are restarted, and those of one cluster are scaled to zero for some seconds.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-dns-disruptor
  namespace: kube-system
  labels:
    meshproof/disruption: "true"
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [delete]
- apiGroups: [apps]
  resources: [deployments/scale]
  resourceNames: [coredns]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-dns-disruptor
  namespace: kube-system
  labels:
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-dns-disruptor
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
- kind: ServiceAccount
  name: outage-timer
  namespace: meshproof
---
# Only for `--allow-disruption`: a node is cordoned for some seconds, and a probe pod is evicted from it. Kubernetes has no
# narrower right for that than to patch nodes; `resourceNames` can limit it to the last node of the first region. Without
# these two roles only NET-ROUTE-017 is inconclusive.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshproof-drain-disruptor
  labels:
    meshproof/disruption: "true"
rules:
- apiGroups: [""]
  resources: [nodes]
  verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshproof-drain-disruptor
  labels:
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshproof-drain-disruptor
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-drain-disruptor
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
rules:
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-drain-disruptor
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-drain-disruptor
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
---
# The Job that scales a workload back if the runner is lost (docs/outages.md) runs as this account. It is bound to the Roles
# that allow scaling, and cannot exec or read Secrets.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: outage-timer
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshproof-outage-timer
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
rules:
- apiGroups: [batch]
  resources: [jobs]
  verbs: [create, delete, list]
- apiGroups: [""]
  resources: [serviceaccounts]
  resourceNames: [outage-timer]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshproof-outage-timer
  namespace: meshproof
  labels:
    meshproof/disruption: "true"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshproof-outage-timer
subjects:
- kind: ServiceAccount
  name: verifier
  namespace: meshproof
