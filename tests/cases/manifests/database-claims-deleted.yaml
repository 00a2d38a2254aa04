what: Scaling down deletes the stores, and a pod is killed before it has drained.
source: https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/; https://www.cockroachlabs.com/docs/stable/node-shutdown
kind: remarks
right: {RetentionPolicy: present, GracePeriod: present}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
      template: {spec: {terminationGracePeriodSeconds: null}}
twin:
  objects:
    StatefulSet <ns>/cockroachdb:
      spec:
        persistentVolumeClaimRetentionPolicy: {whenScaled: Retain}
        template: {spec: {terminationGracePeriodSeconds: 300}}
  right: {RetentionPolicy: absent, GracePeriod: absent}
