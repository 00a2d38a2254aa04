"""Access to the API of the lab's clusters: clients, the shape of objects, and credentials."""
