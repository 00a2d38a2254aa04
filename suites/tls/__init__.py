"""SEC-TLS: the database's certificates, private keys and client authentication."""
