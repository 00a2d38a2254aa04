"""Deploy probe pods, check their RBAC permissions and run the probe agent in them."""
