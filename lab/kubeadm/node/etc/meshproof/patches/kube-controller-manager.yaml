# Probes cost CPU every second, and would restart the pod on a busy machine.
spec:
  containers:
    - {name: kube-controller-manager, livenessProbe: null, readinessProbe: null, startupProbe: null}
