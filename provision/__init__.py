"""Provision, attach to and tear down multi-region environments, and inject outages into them."""
