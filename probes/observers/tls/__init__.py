"""Observers for SEC-TLS: certificates, TLS handshakes and logins."""
