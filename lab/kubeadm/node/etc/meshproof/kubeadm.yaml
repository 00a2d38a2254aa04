# How a lab node differs from a cloud instance. The bootstrap stage merges this into its kubeadm configuration.
InitConfiguration:
  patches: {directory: /etc/meshproof/patches}
  nodeRegistration: &registration
    # A node cannot read the configuration of the host's kernel: Debian's has no /proc/config.gz.
    ignorePreflightErrors: [SystemVerification]
    # Nothing reads cAdvisor's statistics.
    kubeletExtraArgs: [{name: housekeeping-interval, value: 1m}]
JoinConfiguration:
  nodeRegistration: *registration
ClusterConfiguration:
  imageRepository: lab.test
  dns: {imageTag: v1.8.4}
  etcd:
    local:
      imageTag: 3.5.16-0 # kubeadm chooses etcd's flags by the tag
      # Fewer timer wake-ups: there is one member, and its disk is in memory.
      extraArgs:
        - {name: heartbeat-interval, value: "500"}
        - {name: election-timeout, value: "2500"}
        - {name: backend-batch-interval, value: 5s}
        - {name: experimental-watch-progress-notify-interval, value: 10m}
  apiServer:
    extraArgs: [{name: token-auth-file, value: /etc/kubernetes/pki/tokens.csv}]
  # There is one replica of each, and on a busy machine it would lose its lease and exit.
  controllerManager:
    extraArgs: [{name: leader-elect, value: "false"}]
  scheduler:
    extraArgs: [{name: leader-elect, value: "false"}]
KubeletConfiguration:
  # An image that was garbage-collected cannot be pulled again.
  imageGCHighThresholdPercent: 100
  evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
  localStorageCapacityIsolation: false
  cpuCFSQuota: false
  # No cgroups for pods, whose CPU weights would override those of usr/local/sbin/oci-runtime.
  cgroupsPerQOS: false
  enforceNodeAllocatable: [none]
  allowedUnsafeSysctls: [net.ipv4.tcp_syn_retries, net.ipv4.tcp_retries2]
  # Outages follow each other within seconds, and the default back-off would add up to minutes.
  featureGates: {KubeletCrashLoopBackOffMax: true}
  crashLoopBackOff: {maxContainerRestartPeriod: 2s}
KubeProxyConfiguration:
  conntrack: {maxPerCore: 0} # the size of the table is the host's setting
