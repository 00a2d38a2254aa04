"""Semantics of CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy."""
