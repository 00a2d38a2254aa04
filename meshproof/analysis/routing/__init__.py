"""NET-ROUTE: what the checks share about BGP sessions, routes, IP pools and convergence."""
