"""Enforce network policy on lab nodes with nftables, for any CNI.

Each CNI package compiles its policies to the types in `table`, which also renders them. No code is shared
with `meshproof.analysis.policy`, so that a bug in one cannot mask a bug in the other.
"""
