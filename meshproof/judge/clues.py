"""Read from a run's facts what the diagnosis needs beside the results. Facts that are missing count as empty."""

from meshproof.judge.diagnosis.contradictions import Contradiction, MeshFacts, find_contradictions
from meshproof.judge.diagnosis.denied_queries import find_denied_queries
from meshproof.judge.diagnosis.evidence import Clue
from meshproof.judge.diagnosis.missing_steps import RegionTraffic
from meshproof.judge.diagnosis.policy_disagreements import find_disagreements
from meshproof.judge.diagnosis.traced_losses import TracedLoss, traced_losses
from meshproof.logs import ignore_errors
from meshproof.model.facts import (
    Addressing,
    Dns,
    Enforcement,
    Federation,
    Forwarding,
    Inventory,
    MeshConfiguration,
    Paths,
    Policies,
    ReachabilityMatrix,
    Routing,
    Underlay,
)
from meshproof.model.facts.trace import TRACES, Traces
from meshproof.model.plan import Plan
from meshproof.storage.facts import FactReader


def inventory_of(facts: FactReader) -> Inventory:
    """Return the nodes, pods and Services."""
    return facts.read("inventory", Inventory) or Inventory((), (), ())


def losses_of(facts: FactReader) -> list[TracedLoss]:
    """Return where the traces of the failed flows lose packets."""
    return list(traced_losses((facts.read(TRACES, Traces) or Traces()).traces))


def find_clues(plan: Plan, facts: FactReader) -> list[Clue]:
    """Return the policies that deny failed queries, then the steps of the set-up that seem to be missing."""
    clues: list[Clue] = []
    if policies := facts.read("policies", Policies):
        paths, dns = facts.read("paths", Paths) or Paths((), ()), facts.read("dns", Dns) or Dns()
        # NET-POL-022 reports invalid policy objects.
        with ignore_errors("evaluating policy for the failed queries", ValueError, TypeError, LookupError):
            clues.append(find_denied_queries(plan, policies, paths, dns))
    configuration = facts.read("configuration", MeshConfiguration)
    traffic = RegionTraffic(
        plan,
        inventory_of(facts),
        facts.read("reachability", ReachabilityMatrix) or ReachabilityMatrix((), (), ()),
        facts.read("routing", Routing) or Routing((), ()),
        facts.read("underlay", Underlay) or Underlay(),
        losses_of(facts),
        configuration.peerings if configuration else (),
    )
    return [*clues, *traffic.infer_steps()]


def find_all_contradictions(plan: Plan, facts: FactReader) -> tuple[Contradiction, ...]:
    """Return the state of the control plane and of the policies that contradicts the probes."""
    found: list[Contradiction] = []
    inventory, addressing = facts.read("inventory", Inventory), facts.read("addressing", Addressing)
    if inventory and addressing and (matrix := facts.read("reachability", ReachabilityMatrix)):
        observed = MeshFacts(
            inventory,
            addressing,
            matrix,
            facts.read("routing", Routing) or Routing((), ()),
            facts.read("forwarding", Forwarding) or Forwarding((), ()),
            facts.read("federation", Federation) or Federation(),
        )
        found += find_contradictions(plan, observed, losses_of(facts))
    if (policies := facts.read("policies", Policies)) and (enforcement := facts.read("enforcement", Enforcement)):
        # NET-POL-022 reports invalid policy objects.
        with ignore_errors("comparing policies with probes", ValueError, TypeError, LookupError):
            found += find_disagreements(plan, policies, enforcement)
    return tuple(found)
