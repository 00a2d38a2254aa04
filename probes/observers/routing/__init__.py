"""Parts of the NET-ROUTE observers that all CNIs share."""
