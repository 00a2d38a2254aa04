"""MTU and encapsulation faults (NET-MTU)."""
