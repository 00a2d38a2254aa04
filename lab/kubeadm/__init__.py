"""Real Kubernetes on nodes made of namespaces, installed by the SSH bootstrap stage. See docs/guides/lab.md."""
