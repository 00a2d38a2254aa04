"""The conformance checks, by area. Each pytest test verifies one requirement."""
