"""Network verification and conformance tests for multi-region Kubernetes."""
