"""Simulate Cilium's policy enforcement: parse policies, resolve identities to IPs and program nftables."""
