"""The tiers of access to the clusters (docs/reference/security.md)."""

from enum import IntEnum


class Tier(IntEnum):
    """How much a run may do in the clusters. Each tier includes those before it."""

    READ_ONLY = 0
    PROBES = 1
    NODE_ACCESS = 2
    SECRETS = 3
    DISRUPTION = 4
    """`SECRETS` with every disruption. Outages themselves are possible from `PROBES` on."""

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")

    @property
    def prerequisite(self) -> str:
        """The tier's name among the prerequisites of a check."""
        return f"the tier {self}"

    @property
    def grants(self) -> str:
        """What the tier adds for anyone who has the verifier's token. It continues "The verifier can ..."."""
        return _GRANTS[self]


DECLARABLE = {str(tier): tier for tier in Tier if tier < Tier.DISRUPTION}
"""The values of the key `tier`. Only the command line can allow disruption."""

_GRANTS = {
    Tier.READ_ONLY: "read every pod's spec, the network's configuration, and the logs in the namespaces of DNS and CNI",
    Tier.PROBES: "run any command in unprivileged pods, whose labels can match any selector, and create Services",
    Tier.NODE_ACCESS: "use the host network and exec into the CNI's agents, which amounts to root on every node",
    Tier.SECRETS: "read the database's Secrets and exec into its pods, which gives it the database's root key",
    Tier.DISRUPTION: "as a separate account, stop the database and outages.shared, and update every network policy",
}
