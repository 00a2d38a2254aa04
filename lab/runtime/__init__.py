"""Linux primitives and configuration that all lab processes use: namespaces, cgroups, nftables, paths, host tools."""
