"""What network policy does: new connections between pods that wear the roles' labels, strangers, nodes and others.

Everybody tries every port at everybody else at once. A flow that must be stopped has controls: where the same two pods
have something that must pass, that is one; else a pod that no policy stops is tried beside each end that one does.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from analysis.core.fleet import Capability
from analysis.facts import Enforcement, Gap
from probes.observers.policy.flows import try_flows
from probes.observers.policy.matrix import Scene, side_of
from probes.observers.policy.nodeport_bypass import try_node_ports
from probes.observers.policy.objects import read_policies
from probes.observers.policy.pods import cast
from probes.observers.policy.port_scan import SweepWidth, sweep
from probes.observers.policy.propagation import try_changes
from probes.observers.policy.spoofing import try_disguises
from probes.observers.policy.witnesses import probe_witnesses
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet


def observe_enforcement(mesh: Mesh, probe_set: ProbeSet) -> Enforcement:
    """Place pods of all roles, try, and remove them. Raises ProbeError when not one could be placed."""
    if mesh.fleet.plan.policy is None or Capability.POLICY not in mesh.fleet.capabilities:
        return Enforcement((), (), gaps=(Gap("", "flows under policy", "the environment file has no section policy"),))
    with cast(mesh, probe_set) as actors:
        scene = Scene.of(mesh, probe_set, actors)
        with ThreadPoolExecutor(max_workers=5, thread_name_prefix="policy") as beside:
            sweeping = beside.submit(sweep, mesh, scene, SweepWidth(mesh.sweep_width))
            changing = beside.submit(try_changes, mesh, probe_set, scene, actors)
            going_around = beside.submit(try_node_ports, mesh, scene)
            posing = beside.submit(try_disguises, mesh, scene)
            reading = beside.submit(read_policies, mesh)
            tried = try_flows(mesh, scene.sides, scene.flows())
            swept, changes, around = sweeping.result(), changing.result(), going_around.result()
            posed = posing.result()
        witnesses = probe_witnesses(mesh, probe_set, scene, reading.result())
    gaps = [*actors.gaps, *scene.gaps, *tried.gaps, *swept.gaps, *changes.gaps, *around.gaps, *posed.gaps]
    hearing = {actor.pod.region for actor in actors.actors if any(protocol == "SCTP" for protocol, _ in actor.doors)}
    gaps += (
        Gap(region, "flows over SCTP", "no kernel here lets a pod listen for it", ("sctp",))
        for region in mesh.regions
        if region not in hearing
    )
    # A network set may still list the pods that were deleted, so their addresses are recorded too.
    reused = {side.participant.address for side in changes.sides}
    deleted = [side_of(actor) for actor in actors.leaving if actor.pod.address not in reused]
    participants = (*scene.participants(tried.unwell), *(side.participant for side in (*changes.sides, *deleted)))
    return Enforcement(
        participants,
        (*tried.trials, *changes.trials, *around.trials, *posed.trials),
        swept.sweeps,
        tuple(gaps),
        scene.ipv6,
        witnesses,
    )
