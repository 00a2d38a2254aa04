"""NET-ROUTE: judges for BGP sessions, routes, IP pools and convergence."""
