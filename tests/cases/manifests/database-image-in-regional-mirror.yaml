what: Each region pulls the same digest from its own mirror, so that it can start pods while another region is down.
source: https://github.com/awsdocs/amazon-eks-user-guide, doc_source/add-ons-images.md (a registry's name contains its region)
kind: database
right: {DB-FORM-009: met}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      template:
        spec:
          containers:
          - {name: cockroachdb, image: '<region>.example.net/cockroach:v25.2.0@sha256:0000000000000000000000000000000000000000000000000000000000000001'}
twin:
  objects:
    StatefulSet <ns>/cockroachdb:
      spec:
        template:
          spec:
            containers:
            - {name: cockroachdb, image: '<region>.example.net/cockroach:v25.2.<region#>@sha256:000000000000000000000000000000000000000000000000000000000000000<region#>'}
  right: {DB-FORM-009: violated}
variants:
  same-tag:
    objects:
      StatefulSet <ns>/cockroachdb:
        spec: {template: {spec: {containers: [{name: cockroachdb, image: '<region>.example.net:5000/mirror/cockroach:v25.2.0'}]}}}
    right: {DB-FORM-009: met}
  same-tag-and-another-digest:
    objects:
      StatefulSet <ns>/cockroachdb:
        spec: {template: {spec: {containers: [{name: cockroachdb, image: 'example.net/cockroach:v25.2.0@sha256:0<region#>'}]}}}
    right: {DB-FORM-009: violated}
