# One replica on each node; by default both start on the control plane before a worker has joined.
spec:
  template:
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          minDomains: 2
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {k8s-app: kube-dns}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: coredns
          readinessProbe: {periodSeconds: 1, timeoutSeconds: 5}
