"""The Kubernetes client that probes and provisioning share. It treats a kubeconfig as kubectl does, or refuses it."""
