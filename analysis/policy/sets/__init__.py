"""Set arithmetic on ports, CIDRs and packets."""
