"""Parts of the MESH-CP observers that Calico and Cilium share."""
