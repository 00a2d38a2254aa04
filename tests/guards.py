"""Guards for tests that inject faults outside a run."""

from datetime import timedelta

from meshproof.provision.outages.guard import Guard
from meshproof.provision.outages.lease import DisruptionLease


def local_guard(fleet):
    """Return a guard whose Lease is in no cluster."""
    return Guard(fleet, DisruptionLease((), "test"))


def applied(fleet, description, plan):
    """Return a context in which the planned fault is in effect, whatever the database's health."""
    return local_guard(fleet).applied(description, plan, ttl=timedelta(minutes=5), precondition=lambda: None)
