"""Steps and conditions for the `aws-calico` profile."""
