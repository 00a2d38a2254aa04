"""Set arithmetic on ports and CIDRs."""
