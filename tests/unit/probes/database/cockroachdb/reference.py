"""What is true of a replicated database, by trying every set of voters. It shares no code with the product."""

from dataclasses import dataclass, field
from itertools import combinations


@dataclass
class Truth:
    """Nodes are numbers. `cuts` has (source, target) for each direction in which messages are lost."""

    regions: dict[int, str]
    voters: dict[str, tuple[int, ...]]
    dead: set[int] = field(default_factory=set)
    draining: set[int] = field(default_factory=set)
    cuts: set[tuple[int, int]] = field(default_factory=set)

    def stopped(self, gone=()):
        """Return the ranges that cannot commit without the dead nodes and these."""
        return {name for name, voters in self.voters.items() if not self._commits(voters, {*self.dead, *gone})}

    def stopped_next(self, gone):
        """Return the ranges that outlast the draining nodes, but not these as well."""
        return self.stopped({*self.draining, *gone}) - self.stopped(self.draining)

    def nodes_in(self, region):
        return {node for node, own in self.regions.items() if own == region}

    def _commits(self, voters, gone):
        for quorum in combinations(voters, len(voters) // 2 + 1):
            if gone.intersection(quorum):
                continue
            for leader in quorum:
                if all((leader, other) not in self.cuts and (other, leader) not in self.cuts for other in quorum):
                    return True
        return False
