"""Steps and conditions for the `azure-cilium` profile."""
