what: Calico's operator installs policies whose rules name pods of Calico Enterprise. They select no declared role.
source: Calico's branch release-v3.33 with the operator's branch release-v1.44, as recorded
recording: real-calico-3.33
right: {NET-POL-004: met}
twin:
  objects:
    NetworkPolicy calico-system/custom: &unmatched
      apiVersion: projectcalico.org/v3
      spec: {selector: all(), ingress: [{action: Allow, source: {selector: app == "absent"}}]}
  right: {NET-POL-004: violated}
variants:
  labelled:
    objects:
      NetworkPolicy calico-system/custom: &labelled
        <<: *unmatched
        metadata: {labels: {app.kubernetes.io/managed-by: tigera-operator}}
    right: {NET-POL-004: met}
  labelled-and-selects-the-database:
    objects: {NetworkPolicy <ns>/custom: *labelled}
    right: {NET-POL-004: violated}
