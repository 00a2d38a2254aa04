"""Verify the CNI's components, datapaths, versions and node-to-node sessions, and that no other CNI runs (MESH-CP)."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import product

from meshproof import Finding, NodeRef, PathRef, Plan, RegionRef, Subject, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.availability import down_by_phase, down_finding, restore_replicas
from meshproof.analysis.cni_state import describe_health_age, unread_interfaces
from meshproof.analysis.crashes import check_crashes
from meshproof.analysis.references import check_references
from meshproof.analysis.routing.bgp import describe_state, down_cause, identity_gaps, is_local, peer_covers
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.routing.mesh_fixes import KVSTORE, MeshFixes
from meshproof.analysis.scope import cni_plugin_of
from meshproof.analysis.underlay.tunnel_port import unplanned_tunnel_port
from meshproof.model.advice import NextCheck
from meshproof.model.availability import Down, State, without_markup
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    BgpSession,
    Component,
    Components,
    Crashes,
    Datapath,
    Federation,
    Inventory,
    MeshConfiguration,
    Node,
    PodPurpose,
    References,
    Routing,
)
from meshproof.model.facts.findings import describe_node_path, describe_nodes, missing_node_gaps
from meshproof.model.facts.shared_rows import distinct_rows, equivalent_nodes, node_tables
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    missing_region_gaps,
    pluralize,
    qualify_name,
)
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import BgpTopology, mesh_name
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Findings

MAX_MINOR_SKEW = 1
"""The minor version skew allowed between clusters, as during an upgrade."""

_VERSION = re.compile(r"v?(\d+)\.(\d+)")

FLANNEL_ANNOTATION = "flannel.alpha.coreos.com/"
K3S_ARGUMENTS = "k3s.io/node-args"
"""The annotation that holds a k3s node's command-line arguments as JSON."""

K3S_REQUIRED = (
    (re.compile(r'--flannel-backend(=|", ?")none"'), "Flannel is enabled", "--flannel-backend=none"),
    (
        re.compile(r'--disable-network-policy(=true)?"(?!, ?"false")'),
        "the k3s policy controller is enabled",
        "--disable-network-policy",
    ),
)

NEWEST_RELEASES = {"calico-node": (3, 33), "cilium": (1, 20)}
"""The newest (major, minor) whose behaviour the checks model, by the name of the agents' DaemonSet."""

IPIP_DEPRECATED = (3, 33)
"""Source: Calico's design/cluster-route-programming/DESIGN.md."""

NO_BGP_SESSION = "BGP not established"
"""The text in the output of calico-node's readiness probe if BIRD runs but has no session."""

_FIND_REMOVAL = NextCheck("Find out what removed it, and why its operator or Helm has not restored it.")

CALICO_DATA_PATH = ("calico-node", "calico-typha")
CONTROLLER_EFFECTS = ("MESH-CP-011", "MESH-CP-018", "NET-ROUTE-017", "NET-POD-011")
"""What a CNI's controllers can affect: federated Services, and the release of addresses and blocks."""

OVERLAY_PLUGINS = frozenset({"Canal", "Flannel", "Kube-OVN", "Weave Net"})
"""Plugins that conflict with native routing. The others may be the native CNI, or only enforce NetworkPolicy."""


@requirement("MESH-CP-001")
def test_components_are_healthy(plan: Plan, components: Components, inventory: Inventory) -> Verdict:
    """Verify that every CNI component is present, healthy and has all replicas ready (MESH-CP-001)."""
    planned = {region.name for region in plan.regions}
    installed = _discount_absent_nodes(
        [component for component in components.components if component.region in planned], inventory
    )
    observed_regions = {component.region for component in installed}
    violations = list(
        _health_findings(installed, _down_on_live_nodes(components, inventory), MeshFixes(plan, inventory))
    )
    violations += _missing_components(installed, observed_regions, {gap.region for gap in components.gaps})
    return conclude(
        expected="the CNI components are healthy in every cluster",
        examined=len(installed),
        what="CNI components",
        measured=format_counts(f"{component.name} {component.version}".strip() for component in installed),
        violations=violations,
        gaps=[
            *gap_findings(components.gaps),
            *missing_region_gaps(plan, observed_regions, "its components"),
            *_unknown_health(installed),
        ],
        remarks=list(_release_remarks(plan, installed)),
    )


def _missing_components(installed: Sequence[Component], observed: set[str], incomplete: set[str]) -> Iterator[Finding]:
    """Report each cluster that lacks a CNI component which most of the `observed` clusters have.

    The regions in `incomplete` are not reported. The component also counts as down if it is the CNI's agent, or part
    of Calico's data path while Calico is degraded.
    """
    degraded = {
        component.region
        for component in installed
        if component.name == "tigerastatus/calico" and component.healthy is False
    }
    present: defaultdict[str, set[str]] = defaultdict(set)
    for component in installed:
        if not component.node:
            present[component.name].add(component.region)
    for name, regions in sorted(present.items()):
        if 2 * len(regions) <= len(observed):
            continue
        for region in sorted(observed - regions - incomplete):
            finding = Finding(
                f"{name} in " + RegionRef(region),
                "installed, as in the other clusters",
                f"not found, although {format_list(sorted(regions))} {'has' if len(regions) == 1 else 'have'} it",
            )
            if name in NEWEST_RELEASES or (name in CALICO_DATA_PATH and region in degraded):
                finding = replace(finding, layer=Layer.AVAILABILITY, state=State.MISSING, advice=_FIND_REMOVAL)
            yield finding


def _unknown_health(installed: Sequence[Component]) -> Iterator[Finding]:
    for component in installed:
        if component.healthy is None and component.ready is None:
            yield Finding(
                _subject(component), "a health status", without_markup(component.message) or "no status reported"
            )


def _discount_absent_nodes(components: Sequence[Component], inventory: Inventory) -> list[Component]:
    """Return the components, marking as complete each one that lacks replicas only on excluded nodes that are down.

    Calico's operator keeps waiting for such a replica, so its Progressing status is marked as healthy too.
    """
    complete = {component for component in components if _lacks_only_absent_nodes(component, inventory)}
    waiting = {(component.region, "tigerastatus/calico") for component in complete}
    discounted = []
    for component in components:
        if component in complete:
            discounted.append(replace(component, desired=component.ready))
        elif component.progressing and (component.region, component.name) in waiting:
            discounted.append(replace(component, healthy=True))
        else:
            discounted.append(component)
    return discounted


def _lacks_only_absent_nodes(item: Component, inventory: Inventory) -> bool:
    if inventory.gaps or not item.ready:
        return False
    if item.desired is None or item.ready >= item.desired:
        return False
    if item.name not in NEWEST_RELEASES:
        return item.ready + _replicas_on_absent_nodes(item, inventory) == item.desired
    # A DaemonSet's status can still count a deleted node, even one to which no pod was bound.
    running = sum(node.region == item.region for node in inventory.running_nodes)
    return _is_ready_on_every_node(item, inventory) and item.ready >= running


def _replicas_on_absent_nodes(item: Component, inventory: Inventory) -> int:
    absent = [exclusion for exclusion in inventory.absent_nodes if exclusion.node.region == item.region]
    return sum(exclusion.unready_components.count(item.name) for exclusion in absent)


def _is_ready_on_every_node(daemon_set: Component, inventory: Inventory) -> bool:
    pods = [pod for pod in inventory.pods if pod.region == daemon_set.region]
    served = {pod.node for pod in pods if ("k8s-app", daemon_set.name) in pod.labels and pod.ready}
    verified = {node.name for node in inventory.nodes if node.region == daemon_set.region}
    return bool(verified) and verified <= served


def _down_on_live_nodes(components: Components, inventory: Inventory) -> list[Down]:
    """Return the CNI's pods that are down, except on a node that is down, which NET-ADDR-013 reports once."""
    if components.down:
        return [replica for replica in components.down if replica.problem.state is not State.NODE_DOWN]
    return [down_by_phase(pod, dict(pod.labels).get("k8s-app", "")) for pod in inventory.pods if not pod.ready]


def _health_findings(components: Sequence[Component], down: Sequence[Down], fixes: MeshFixes) -> Iterator[Finding]:
    """Yield findings for unhealthy CNI workloads and agents, then for unhealthy TigeraStatus objects."""
    forwarding = _regions_with_healthy_calico(components)
    for component in sorted(components, key=lambda component: component.name.startswith("tigerastatus/")):
        problem = _health_problem(component)
        if problem is None:
            continue
        if component.name == KVSTORE and component.is_missing:
            problem = replace(
                problem,
                observed="not installed",
                cause="Cluster Mesh is not enabled there, so no other cluster can read its nodes and identities",
                advice=fixes.install_api_server(component.region),
                correction=Correction(SetupStep.MESH_API_SERVER),
            )
        for finding in _down_replicas(component, down) or [problem]:
            if component.region in forwarding and finding.layer is not Layer.SESSION:
                # Calico's other components program no route, and need the pod network themselves.
                yield replace(finding, effects=CONTROLLER_EFFECTS, symptom_of="NET-POD-006")
            else:
                yield finding


def _regions_with_healthy_calico(components: Sequence[Component]) -> set[str]:
    """Return the regions in which Calico's data path runs without a problem."""
    installed = {component.region for component in components if component.name == "calico-node"}
    return installed - {
        component.region
        for component in components
        if component.name in CALICO_DATA_PATH and _health_problem(component)
    }


def _down_replicas(item: Component, down: Sequence[Down]) -> list[Finding]:
    if item.node:
        return []
    return [
        _down_component(item, replica)
        for replica in down
        if (replica.region, replica.workload) == (item.region, item.name)
    ]


def _down_component(item: Component, down: Down) -> Finding:
    """Return the finding that says why a replica of a CNI workload is down.

    The text of its subject has no pod name, so that a waiver still matches after the pod is replaced.
    """
    if item.name not in NEWEST_RELEASES:
        finding = down_finding(_subject(item), down, symptom_of="NET-POD-006")
        return replace(finding, effects=CONTROLLER_EFFECTS) if item.name == "cilium-operator" else finding
    subject = Subject(_subject(item), NodeRef(down.region, down.node)) if down.node else _subject(item)
    if NO_BGP_SESSION in down.problem.message:
        return Finding(subject, "to be Ready", str(down), layer=Layer.SESSION)
    # Pods that still reach each other do not excuse an agent: its node follows no change of routes or policy.
    return replace(down_finding(subject, down), controls=())


def _release_remarks(plan: Plan, components: Iterable[Component]) -> Iterator[str]:
    """Yield a remark for each CNI version that deprecates the planned design, or is newer than meshproof knows."""
    regions: defaultdict[tuple[str, tuple[int, int]], list[str]] = defaultdict(list)
    for component in components:
        if component.name in NEWEST_RELEASES and (match := re.search(r"(?:^|v)(\d+)\.(\d+)", component.version)):
            regions[component.name, (int(match[1]), int(match[2]))].append(component.region)
    tunnels_by_bgp = plan.encapsulation is Encapsulation.IPIP and plan.bgp is not BgpTopology.NONE
    for (name, release), where in regions.items():
        subject = "{} {}.{} in {}".format(name, *release, format_list(dict.fromkeys(where)))
        if name == "calico-node" and release >= IPIP_DEPRECATED and tunnels_by_bgp:
            yield (
                f"{subject}: IP-in-IP between clusters needs BIRD to program the routes, which is deprecated, with "
                "removal planned for 3.35: before that, route the pod CIDRs in the underlay and set ipipMode Never"
            )
        if release > NEWEST_RELEASES[name]:
            yield "{} is newer than {}.{}, the newest release that meshproof knows".format(
                subject, *NEWEST_RELEASES[name]
            )


@requirement("MESH-CP-014")
def test_datapaths_match(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that all nodes use the same datapath settings and compatible versions (MESH-CP-014)."""
    planned = {region.name for region in plan.regions}
    datapaths = [datapath for datapath in components.datapaths if datapath.region in planned]
    settings = Counter(_describe_datapath(datapath) for datapath in datapaths)
    prevailing = max(settings, key=lambda setting: (settings[setting], setting), default="")
    observed = {(datapath.region, datapath.node) for datapath in datapaths}
    versions, remarks, unknown = _compare_versions(plan, components)
    return conclude(
        expected=f"all nodes use the same datapath{f' ({prevailing})' if prevailing else ''} and compatible versions",
        examined=len(datapaths),
        what="node datapaths",
        measured=prevailing,
        violations=[*_deviating_datapaths(plan, inventory, datapaths, prevailing), *versions],
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_node_gaps(planned_nodes(plan, inventory), observed, "its datapath settings", components.gaps),
            *unknown,
        ],
        remarks=[*remarks, *unread_interfaces(components)],
    )


def _deviating_datapaths(
    plan: Plan, inventory: Inventory, datapaths: Sequence[Datapath], prevailing: str
) -> Iterator[Finding]:
    nodes_by_setting: defaultdict[str, list[NodeKey]] = defaultdict(list)
    for datapath in datapaths:
        nodes_by_setting[_describe_datapath(datapath)].append((datapath.region, datapath.node))
    conforming = nodes_by_setting.pop(prevailing, [])
    port = unplanned_tunnel_port(
        plan, (datapath for datapath in datapaths if datapath.encapsulation == plan.encapsulation.value)
    )
    for setting, nodes in sorted(nodes_by_setting.items()):
        yield Finding(
            describe_nodes(nodes, inventory),
            f"{prevailing}, as on {len(conforming)} of {len(datapaths)} nodes",
            setting,
            cause="nodes with different tunnel settings cannot decapsulate each other's packets",
            setting=port if port and port.region in dict(nodes) else None,
        )


@requirement("MESH-CP-017")
def test_no_other_cni_plugin(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that no node has interfaces, pods or settings of a second CNI plugin (MESH-CP-017)."""
    nodes = planned_nodes(plan, inventory)
    observed = {(datapath.region, datapath.node): datapath for datapath in components.datapaths}
    violations = [*_foreign_interfaces(observed), *_foreign_cni_pods(plan, inventory)]
    for node in nodes:
        violations += _default_cni_settings(node)
    examined = {(node.region, node.name) for node in nodes}
    measured = "no pod or annotation of another plugin"
    if not components.configured_only:
        examined &= observed.keys()
        devices = (name for datapath in observed.values() for name in datapath.foreign_devices)
        measured = format_values(devices, "foreign devices:")
    return conclude(
        expected=f"{plan.cni.traits.title} is the only CNI plugin on every node",
        examined=len(examined),
        what="nodes",
        measured=measured,
        violations=violations,
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_node_gaps(nodes, examined, "its network interfaces", components.gaps),
        ],
        remarks=unread_interfaces(components),
    )


def _foreign_interfaces(datapaths: Mapping[NodeKey, Datapath]) -> Iterator[Finding]:
    for key, datapath in sorted(datapaths.items()):
        if datapath.foreign_devices:
            yield Finding(
                "node " + qualify_name(key),
                "no interfaces of another CNI plugin",
                format_list(datapath.foreign_devices),
                cause="another CNI plugin is running, or left its interfaces behind",
            )


def _foreign_cni_pods(plan: Plan, inventory: Inventory) -> Iterator[Finding]:
    for pod in inventory.pods:
        plugin = cni_plugin_of(pod)
        if plugin is None:
            continue
        conflicts = plugin in OVERLAY_PLUGINS if plan.cni is Cni.NATIVE else plugin != plan.cni.traits.title
        if conflicts:
            yield Finding(
                f"pod {pod.namespace}/{pod.name} on " + NodeRef(pod.region, pod.node or "no node"),
                "no other CNI plugin",
                f"a pod of {plugin}",
                cause="two CNI plugins allocate addresses and install routes on the same node",
            )


def _default_cni_settings(node: Node) -> Iterator[Finding]:
    """Report Flannel's annotations, and the flags that a k3s server lacks to disable its own CNI."""
    subject = "node " + NodeRef(node.region, node.name)
    flannel = [name for name, _ in node.annotations if name.startswith(FLANNEL_ANNOTATION)]
    if flannel:
        yield Finding(subject, "no Flannel annotation", f"annotation {flannel[0]}", cause="Flannel is running")
    arguments = dict(node.annotations).get(K3S_ARGUMENTS, "")
    if '"server"' not in arguments:
        return
    for pattern, problem, flag in K3S_REQUIRED:
        if not pattern.search(arguments):
            yield Finding(subject, f"started with {flag}", problem, cause="k3s was installed with its default CNI")


def _subject(item: Component) -> str:
    if item.node:
        return Subject(f"{item.name} on {item.node} in {item.region}", NodeRef(item.region, item.node))
    return f"{item.name} in " + RegionRef(item.region)


def _health_problem(item: Component) -> Finding | None:
    text = without_markup(item.message)
    message = f" ({text})" if text else ""
    if item.is_missing and not item.node:
        observed, advice = f"not installed{message}", _FIND_REMOVAL
        return Finding(_subject(item), "at least 1 replica", observed, layer=Layer.AVAILABILITY, advice=advice)
    if item.desired == 0 and not item.node:
        observed, cause = f"0 replicas desired{message}", "it is scaled to zero or selects no node"
        finding = Finding(_subject(item), "at least 1 replica", observed, cause=cause, layer=Layer.AVAILABILITY)
        if item.name in NEWEST_RELEASES:  # a DaemonSet has no replicas
            return finding
        return replace(finding, advice=restore_replicas(item.region, "Deployment", item.name))
    if item.desired is not None and (item.ready or 0) < item.desired:
        expected, cause = f"{item.desired} replicas ready", "its pods are missing or not Ready"
        observed = f"{item.ready or 0} of {item.desired} replicas ready{message}"
        return Finding(_subject(item), expected, observed, cause=cause, layer=_problem_layer(item))
    if item.healthy is False:
        return Finding(_subject(item), "healthy", text or "unhealthy", layer=_problem_layer(item))
    return None


def _problem_layer(item: Component) -> Layer:
    """Return the layer of a component's problem: session if its message mentions BGP, otherwise control."""
    return Layer.SESSION if re.search(r"\bBGP\b", item.message) else Layer.CONTROL


def _describe_datapath(item: Datapath) -> str:
    parts = [item.routing, item.encapsulation]
    if item.port is not None:
        parts.append(f"port {item.port}")
    if item.vni is not None:
        parts.append(f"VNI {item.vni}")
    return " ".join(parts)


def _compare_versions(plan: Plan, components: Components) -> tuple[list[Finding], list[str], list[Finding]]:
    """Compare CNI versions across clusters; return (violations, remarks on allowed skew, gaps for unknown ones)."""
    by_name: defaultdict[str, defaultdict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    known = set()
    for component in components.components:
        if component.version:
            by_name[component.name][component.version].add(component.region)
            known.add(component.region)
    violations: list[Finding] = []
    remarks: list[str] = []
    unknown = missing_region_gaps(plan, known, "the versions of its components")
    for name, by_version in sorted(by_name.items()):
        if len(by_version) < 2:
            continue
        text = format_list(
            f"{version} in {format_list(sorted(regions))}" for version, regions in sorted(by_version.items())
        )
        if _compatible(by_version):
            remarks.append(f"{name} versions differ: {text}")
            if not all(map(_VERSION.match, by_version)):
                unknown.append(Finding(name, "comparable version numbers", text))
        else:
            violations.append(
                Finding(
                    name,
                    f"a skew of at most {MAX_MINOR_SKEW} minor version",
                    text,
                    cause="an upgrade was not completed in all clusters",
                    layer=Layer.CONTROL,
                )
            )
    return violations, remarks, unknown


def _compatible(versions: Iterable[str]) -> bool:
    numbers = [tuple(map(int, match.groups())) for text in versions if (match := _VERSION.match(text))]
    majors, minors = {number[0] for number in numbers}, [number[1] for number in numbers]
    return len(majors) <= 1 and (not minors or max(minors) - min(minors) <= MAX_MINOR_SKEW)


@requirement("MESH-CP-015", needs=["bgp"])
def test_all_sessions_are_established(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing
) -> Verdict:
    """Verify that every BGP session is declared and Established, and warn of missing passwords (MESH-CP-015)."""
    sessions = list(_expected_sessions(plan, inventory, routing))
    nodes = {(node.region, node.name): node for node in planned_nodes(plan, inventory)}
    observed = {(session.region, session.node) for session in sessions}
    unauthenticated = Counter(peering.region for peering in configuration.peerings if not peering.authenticated)
    return conclude(
        expected="every BGP session is with a declared peer, and is Established",
        examined=len(sessions),
        what=f"BGP sessions{routing.sample_note}",
        measured=format_counts((session.region for session in sessions if session.established), "Established in"),
        violations=_undeclared_or_down_sessions(plan, inventory, configuration, nodes, sessions),
        gaps=[
            *gap_findings([*inventory.gaps, *configuration.gaps]),
            *identity_gaps(plan, configuration),
            *missing_node_gaps(routing.sampled(nodes.values()), observed, "BGP sessions", routing.gaps),
        ],
        remarks=[
            f"{region}: {pluralize(number, 'peering')} without a password (BGPPeer spec.password)"
            for region, number in sorted(unauthenticated.items())
        ],
    )


def _expected_sessions(plan: Plan, inventory: Inventory, routing: Routing) -> Iterator[BgpSession]:
    """Yield the planned regions' observed BGP sessions, except those that are down because the peer is absent."""
    planned = {region.name for region in plan.regions}
    absent = {exclusion.node.internal_ip for exclusion in inventory.absent_nodes if exclusion.node.internal_ip}
    absent -= {node.internal_ip for node in inventory.running_nodes}  # a successor may have the same address
    for session in routing.sessions:
        is_down_with_absent_peer = not session.established and session.peer_address in absent
        if session.region in planned and not is_down_with_absent_peer:
            yield session


def _unknown_peer(plan: Plan, inventory: Inventory, session: BgpSession) -> str:
    """Describe a BGP peer that is no listed node: its address, and its region if that cluster is unreachable."""
    address = session.peer_address
    for cluster in inventory.unreachable:
        if address and any(address in cidr for cidr in plan.region(cluster.region).underlay_cidrs):
            return f"{address} in " + RegionRef(cluster.region)
    return str(address or session.name)


def _undeclared_or_down_sessions(
    plan: Plan,
    inventory: Inventory,
    configuration: MeshConfiguration,
    nodes: Mapping[NodeKey, Node],
    sessions: Iterable[BgpSession],
) -> Iterator[Finding]:
    """Yield one finding per peer and state: undeclared sessions first, then those that are down on the most nodes."""
    owners = {node.internal_ip: node for node in inventory.registered_nodes if node.internal_ip is not None}
    undeclared: defaultdict[tuple[str, str], list[NodeKey]] = defaultdict(list)
    down: defaultdict[tuple[str, str, str | None], list[NodeKey]] = defaultdict(list)
    for session in sessions:
        key = session.region, session.node
        address = session.peer_address
        peer = owners.get(address) if address else None
        name = NodeRef(peer.region, peer.name) if peer else _unknown_peer(plan, inventory, session)
        if key in nodes and address and not _may_be_declared(configuration, nodes[key], peer, address):
            undeclared[name if peer else f"{name} (not a mesh node)", describe_state(session)].append(key)
        elif not session.established:
            down[name, describe_state(session), down_cause(session)].append(key)
    for (peer_name, state), affected in undeclared.items():
        yield Finding(
            PathRef(describe_nodes(affected, inventory), peer_name),
            "only sessions that a BGPPeer declares",
            f"undeclared session: {state}",
            cause="the session was added to BIRD manually, or its BGPPeer was deleted",
            layer=Layer.SESSION,
        )
    for (peer_name, state, cause), affected in sorted(down.items(), key=lambda pair: -len(pair[1])):
        yield Finding(
            PathRef(describe_nodes(affected, inventory), peer_name), "an Established session", state, cause=cause
        )


def _may_be_declared(configuration: MeshConfiguration, node: Node, peer: Node | None, address: IPv4Address) -> bool:
    """Return whether a BGPPeer or the node-to-node mesh declares `node`'s BGP session with the peer at `address`.

    `peer` is the node with that address, if any. Return True if the configuration was not read completely.
    """
    if configuration.gaps:
        return True
    if peer is None:
        return any(peering.peer_ip == address and is_local(peering, node) for peering in configuration.peerings)
    meshed = any(
        identity.full_node_mesh and identity.region == node.region == peer.region
        for identity in configuration.identities
    )
    return meshed or any(peer_covers(peering, node, peer) for peering in configuration.peerings)


@requirement("MESH-CP-015", needs=["cilium", "cilium-agents"])
def test_agents_reach_all_nodes(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that cilium-health on every node reaches every other node (MESH-CP-015)."""
    results = node_tables(
        federation.health, lambda rows: {(row.cluster, row.name): (row.reachable, row.detail) for row in rows}
    )
    nodes = planned_nodes(plan, inventory)
    probes = _check_health_probes(plan, inventory, [(node.region, node.name) for node in nodes], results)
    reached = [(health.cluster, health.name) for health, _ in distinct_rows(federation.health) if health.reachable]
    return conclude(
        expected=f"cilium-health reaches all {len(nodes)} nodes from every agent",
        examined=probes.examined,
        what="node-to-node health probes",
        measured=format_groups(reached, "reached") + f"; {describe_health_age(federation)}",
        violations=probes.violations,
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_node_gaps(nodes, results, "the agent's view of node health", federation.gaps),
            *probes.gaps,
        ],
        remarks=[
            f"{cluster}: only the nodes' own addresses count, because CiliumClusterwideNetworkPolicy {policy} denies "
            "the probes of health endpoints, from the entity remote-node to reserved:health"
            for cluster, policy in sorted(federation.health_denials)
        ],
    )


_HealthTable = dict[tuple[str, str], tuple[bool | None, str]]
"""An agent's probe results by cluster name and node: whether the node is reachable, and the details."""


def _check_health_probes(
    plan: Plan, inventory: Inventory, nodes: Sequence[NodeKey], results: dict[NodeKey, _HealthTable]
) -> Findings:
    """Check that each agent's cilium-health results show every other node as reachable. Pending probes are gaps."""
    names = {region.name: mesh_name(region) for region in plan.regions}
    deviations: list[tuple[NodeKey, tuple[str, bool]]] = []
    details: dict[tuple[str, bool], str] = {}
    pending: defaultdict[str, list[tuple[NodeKey, NodeKey]]] = defaultdict(list)
    found = Findings()
    for group in equivalent_nodes(nodes, results):
        table = results[group[0]]
        members = set(group)
        for node in nodes:
            found.examined += len(group) - (node in members)
            entry = names[node[0]], node[1]
            reachable, detail = table.get(entry, (None, ""))
            if reachable:
                continue
            others = [agent for agent in group if agent != node]
            if reachable is None and entry in table:
                pending[detail or "not probed yet"] += product(others, [node])
            elif others:
                failure = qualify_name(node), reachable is not None
                deviations += product(others, [failure])
                details.setdefault(failure, detail)
    found.violations += _unreached_nodes(deviations, details, inventory)
    found.gaps += _pending_probes(pending, inventory)
    return found


def _unreached_nodes(
    deviations: list[tuple[NodeKey, tuple[str, bool]]], details: Mapping[tuple[str, bool], str], inventory: Inventory
) -> Iterator[Finding]:
    for agents, failures in group_by_location(deviations):
        for target, probed in failures:
            path = PathRef(describe_nodes(agents, inventory), target)
            yield _unreached_node(path, details[target, probed], probed=probed)


def _pending_probes(pending: Mapping[str, list[tuple[NodeKey, NodeKey]]], inventory: Inventory) -> Iterator[Finding]:
    for reason, pairs in sorted(pending.items()):
        for agents, targets in group_by_location(pairs):
            yield Finding(describe_node_path(agents, targets, inventory), "a current probe result", reason)


def _unreached_node(path: str, detail: str, *, probed: bool) -> Finding:
    if probed:
        state = "not reachable"
        cause = "the node is down, or the tunnel, ICMP or TCP 4240 to it is blocked"
    else:
        state = "not a probe target"
        cause = "the node is missing from the agent's list: see NET-ROUTE-019"
    return Finding(path, "reachable by cilium-health", f"{state}: {detail}" if detail else state, cause=cause)


@requirement("MESH-CP-001", supplementary=True)
def test_no_cni_container_crashes(crashes: Crashes) -> Verdict:
    """Verify that no container of the CNI exits abnormally during the run (MESH-CP-001)."""
    return check_crashes(crashes, PodPurpose.CNI)


@requirement("MESH-CP-001", supplementary=True)
def test_cni_pods_can_start_again(references: References) -> Verdict:
    """Verify that no object is missing that a CNI pod needs at its next start (MESH-CP-001)."""
    return check_references(references.cni, references.gaps_in("cni"))
