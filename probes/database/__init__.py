"""Database clients: a common interface, an adapter per engine, and tunnels through probe pods."""
