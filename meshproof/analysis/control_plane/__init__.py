"""MESH-CP: judges for CNI components, Calico federation and Cilium Cluster Mesh."""
