"""Network policy checks (NET-POL)."""
