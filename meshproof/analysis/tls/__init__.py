"""SEC-TLS: judges for the database's certificates, keys and client authentication."""
