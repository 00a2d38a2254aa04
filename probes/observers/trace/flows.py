"""The flows that can be traced, and the probes that repeat them."""

from meshproof.analysis.policy.conformance.observed import ObservedFlow
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import ProbeProtocol
from meshproof.model.facts.trace import TracedFlow
from meshproof.model.plan import Plan
from meshproof.model.subjects import Place
from meshproof.probes.messages import Target
from meshproof.probes.observers.dns.service import DNS_PORT

SOURCE_PORTS = range(49152, 60500)
"""The range of a trace's first source port.

With those that follow, they are ephemeral both in Linux and in RFC 6335, so that a stateless filter admits the replies.
"""


def traceable_flow(plan: Plan, probe: ObservedFlow) -> TracedFlow | None:
    """Convert a probe to a flow that can be traced; None unless it is TCP or UDP over IPv4.

    A probe to a ClusterIP also gives None, because the backend that it reaches varies.
    """
    source, target, trial = probe.source, probe.target, probe.trial
    to_service = any(target.address in region.service_cidr for region in plan.regions)
    if to_service or target.family != 4 or trial.protocol not in ("TCP", "UDP"):
        return None
    return TracedFlow(
        source=Place(source.region, source.node, source.name),
        source_address=source.address,
        target=Place(target.region, target.node, target.name) if target.node else Place(""),
        target_address=target.address,
        protocol=ProbeProtocol(trial.protocol.lower()),
        port=trial.port,
    )


def probe_of(plan: Plan, flow: TracedFlow) -> tuple[str, Target]:
    """Return the agent's probe kind for a flow ("connect", "dns-udp" or "datagram"), and (address, port, DNS name)."""
    kind = "connect" if flow.protocol is ProbeProtocol.TCP else "dns-udp" if flow.port == DNS_PORT else "datagram"
    return kind, (str(flow.target_address), flow.port, plan.region(flow.source.region).api_service_name)


def is_tunnelled(plan: Plan, flow: TracedFlow) -> bool:
    """Return whether the plan has a tunnel between the flow's nodes. Within a region, that can depend on the subnet."""
    between_regions = flow.target.region not in ("", flow.source.region)
    return between_regions and plan.encapsulation is not Encapsulation.NONE
