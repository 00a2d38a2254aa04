"""Find the undeclared flows of a database pod: those that the policies allow and the intent does not declare.

A set of flows is a condition on the attributes in `flows`. `calico` and `additive` translate a pod's rules into such
conditions, and `witness` defines the possible peers. `search` translates the plan and solves for a flow in the
difference, without sampling. See docs/reference/areas/policy.md.
"""
