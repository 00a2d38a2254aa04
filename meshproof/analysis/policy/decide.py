"""Evaluate flows and find dead rules with the policy engine that the clusters use."""

from dataclasses import replace

from meshproof.analysis.policy.calico.dead_rules import find_dead_calico_rules
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.cilium.evaluation import CiliumEngine
from meshproof.analysis.policy.dead_rules import find_dead_additive_rules
from meshproof.analysis.policy.kubernetes.network_policy import KubernetesEngine
from meshproof.analysis.policy.model import DeadRule, Decision, Direction, DirectionDecision, Engine, Flow, World
from meshproof.analysis.policy.unmodelled import unmodelled_policies


class Evaluator:
    """Evaluates flows. Policies are indexed once, so reuse an instance for all flows of a `World`."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.engine = _create_engine(world)

    def decide(self, flow: Flow) -> Decision:
        """Evaluate egress at the source and ingress at the target."""
        return Decision(
            egress=self.decide_direction(flow, Direction.EGRESS), ingress=self.decide_direction(flow, Direction.INGRESS)
        )

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Evaluate one direction. The result is unresolved if a policy of an unmodelled kind may apply."""
        decision = self.engine.decide_direction(flow, direction)
        unmodelled = next(unmodelled_policies(self.world, flow.subject(direction), direction), None)
        return replace(decision, unresolved=str(unmodelled)) if unmodelled else decision


def dead_rules(world: World) -> tuple[DeadRule, ...]:
    """Return the rules that never match, each with the reason."""
    find = find_dead_calico_rules if world.engine is Engine.CALICO else find_dead_additive_rules
    return (*find(world), *world.ignored)


def _create_engine(world: World) -> CalicoEngine | CiliumEngine | KubernetesEngine:
    if world.engine is Engine.CILIUM:
        return CiliumEngine(world)
    if world.engine is Engine.KUBERNETES:
        return KubernetesEngine(world)
    return CalicoEngine(world)
