KubeProxyConfiguration:
  conntrack: {maxPerCore: 0} # the size of the table is the host's setting
