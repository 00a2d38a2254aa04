"""The bootstrap stage: install Kubernetes over SSH and return kubeconfigs."""
