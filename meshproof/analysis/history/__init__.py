"""Jepsen-style consistency checkers for the operation history of SQL clients."""
