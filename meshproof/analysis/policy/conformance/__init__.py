"""Compare intended, predicted and observed flows, for the checks of network policy (NET-POL).

They compare three views of a flow: intended (the environment file), predicted (the policy objects) and observed
(probes).
"""
