# A team's own requirements: meshproof run FILE --suite examples/team-suite
area: ACME
name: Platform standards

requirements:
  ACME-001:
    title: Every node has a zone label.
    severity: normal
    layer: service
    method:
      observation: Reads the label `topology.kubernetes.io/zone` of every node.
      met: Every node has it.
      violated: A node lacks it.
      inconclusive: A cluster's nodes could not be listed.
    remedy: Label the node, or run the cloud controller manager that does.

  ACME-002:
    title: Every StorageClass binds a volume only once its pod is scheduled.
    severity: normal
    layer: service
    method:
      observation: Lists the StorageClasses of every cluster.
      met: Each has `volumeBindingMode` `WaitForFirstConsumer`.
      violated: One binds immediately, so a volume can be created in a zone where its pod cannot run.
      inconclusive: A cluster's StorageClasses could not be listed, or there are none.
    remedy: Create the StorageClass again with `WaitForFirstConsumer`; the field is immutable.
