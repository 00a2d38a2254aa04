"""The remainder: every flow that the policy objects allow to or from a database pod, minus the declared intent.

A set of flows is a condition on the attributes in `flows`. `calico` and `union` translate the rules that apply to a
pod into such conditions, `intent` translates the plan, and `peers` says which peers can exist. `search` asks the
solver of `analysis.policy.selectors.satisfiable` for a flow in the difference. Nothing is sampled.
See docs/reference/areas/policy.md.
"""
