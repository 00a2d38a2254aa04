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
      # After a reboot, a connection to the API server that precedes kube-proxy's rules would hang for 30 s.
      securityContext: {sysctls: [{name: net.ipv4.tcp_syn_retries, value: "1"}]}
      containers:
        - name: coredns
          readinessProbe: {periodSeconds: 1, timeoutSeconds: 5}
