"""When a certificate is overdue for renewal."""

from datetime import timedelta

RENEWED_MARGIN, SHORT_LIVED_MARGIN = 0.01, 0.05
"""The fractions of a certificate's lifetime that must remain.

The Helm chart renews 365-day certificates with 2 % left, and 28-day ones with 7 %.
"""


def min_leaf_validity(lifetime: timedelta, budget: timedelta, *, renewed: bool) -> timedelta:
    """Return the minimum time that a leaf certificate must have left before it expires.

    The minimum is normally `budget`. It is a fraction of the certificate's total `lifetime` if that lifetime is
    shorter than `budget`. If the certificate may be `renewed` automatically, it is at most a fraction of `lifetime`.
    """
    if lifetime < budget:
        return lifetime * SHORT_LIVED_MARGIN
    return min(budget, lifetime * RENEWED_MARGIN) if renewed else budget
