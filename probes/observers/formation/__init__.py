"""Observers for DB-FORM: the database's status and its Kubernetes objects."""
