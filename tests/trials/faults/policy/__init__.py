"""Network policy faults (NET-POL)."""
