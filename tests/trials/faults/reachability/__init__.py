"""Pod reachability faults (NET-POD)."""
