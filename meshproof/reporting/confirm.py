"""Fill in the commands that confirm a violation (docs/internals/catalogue.md), and those of its advice."""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from meshproof.analysis.routing.expected import is_reflector
from meshproof.analysis.underlay.nodes import CONTROL_PLANE
from meshproof.kube.redaction import MASK, redact
from meshproof.model.advice import CiliumUpgrade, Command, Kubectl, MeshConnect, Precondition, RunCronJob
from meshproof.model.cni import CILIUM
from meshproof.model.facts import Inventory, Node, Pod
from meshproof.model.fleet import LAB_LABEL, Fleet
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan
from meshproof.model.subjects import Location, Place
from meshproof.model.verdict import Setting

_AGENTS = {"calico": ("calico-node", "calico-node"), "cilium": ("cilium", "cilium-agent")}
"""By placeholder, the k8s-app label and the container of the CNI's agent."""

_CONTEXT_FLAGS = {"kubectl": "--context", "helm": "--kube-context"}

_END = "EOF"
"""Ends a here-document. No manifest has this line: YAML indents every further line of a value."""


def confirm_command(templates: Sequence[str], location: Location, fleet: Fleet, inventory: Inventory) -> str:
    """Return the shell commands that confirm a violation at `location`, from the first usable template; or "".

    There is one line for each cluster of `location`, or for every cluster if it names none. For a path, only the source
    cluster is used, because it holds the routes and the BGP sessions. Unreachable clusters are left out.
    """
    regions = [region.name for region in fleet.plan.regions]
    places = [place for place in location.places if place.region in regions]
    targets = [place for place in location.targets if place.region in regions]
    peer = _node(targets[0], fleet.plan, inventory) if targets else None
    lines = []
    by_region = grouped((place.region, place) for place in places or map(Place, regions))
    unreachable = {cluster.region for cluster in inventory.unreachable}
    for place, *_ in by_region.values():
        if place.region in unreachable:
            continue
        node = _node(place, fleet.plan, inventory)
        values = {name: shlex.join(words) for name, words in _placeholders(fleet, inventory, place.region, node, peer)}
        lines.append(_fill(templates, values))
    return "\n".join(filter(None, lines))


def show_setting_command(setting: Setting, fleet: Fleet, inventory: Inventory) -> str:
    """Return the kubectl command that prints the Kubernetes object which holds a setting, as YAML."""
    kubectl = _kubectl(fleet, inventory, setting.region)
    if setting.namespace:
        kubectl += ["-n", setting.namespace]
    return " || ".join(
        shlex.join([*kubectl, "get", resource, setting.name, "-o", "yaml"]) for resource in setting.resources
    )


def format_command(command: Kubectl, fleet: Fleet, inventory: Inventory) -> str:
    """Format a kubectl command for a POSIX shell. Its stdin becomes a here-document without expansion."""
    scope = ["-n", command.namespace] if command.namespace else []
    line = shlex.join([*_kubectl(fleet, inventory, command.region), *scope, *command.arguments])
    return f"{line} <<'{_END}'\n{command.stdin}{_END}" if command.stdin else line


def fix_script(commands: Iterable[Command], fleet: Fleet, inventory: Inventory) -> str:
    """Return a shell script that runs the distinct commands of a fix in a subshell, and stops at a failure.

    It first tests every precondition, and that each cluster is the one that the run verified. The script is "" without
    commands, or if it cannot be sure of reaching those clusters.
    """
    distinct = list(dict.fromkeys(commands))
    uids = {identity.region: identity.uid for identity in fleet.identities}
    regions = list(dict.fromkeys(region for command in distinct for region in regions_of(command)))
    if not (regions and all(map(uids.get, regions))):
        return ""
    if not all(_can_connect(command, fleet, inventory) for command in distinct if isinstance(command, MeshConnect)):
        return ""
    lines = ["(", "set -eu"]
    for region in regions:
        read_uid = Kubectl(region, ("get", "namespace", "kube-system", "-o", "jsonpath={.metadata.uid}"))
        lines += _test_output(
            format_command(read_uid, fleet, inventory), str(uids[region]), f"not the cluster {region}"
        )
    for command in sorted(distinct, key=lambda command: not isinstance(command, Precondition)):
        lines += _script_lines(command, fleet, inventory)
    return "\n".join([*lines, ")"])


def has_credential(command: Command) -> bool:
    """Return whether a command contains a credential.

    Reports mask credentials, so the command as shown would write the mask in place of the real value.
    """
    return isinstance(command, Kubectl) and any(MASK in redact(text) for text in (*command.arguments, command.stdin))


def regions_of(command: Command) -> list[str]:
    """Return the regions whose clusters a command reads or changes."""
    if isinstance(command, Precondition):
        return [command.command.region]
    if isinstance(command, MeshConnect):
        return [command.region, command.remote]
    if isinstance(command, CiliumUpgrade) and command.values_from:
        return [command.region, command.values_from.region]
    return [command.region]


def _test_output(command: str, expected: str, error: str) -> list[str]:
    """Return shell lines that stop the script if `command` fails, or print `error` and stop on unexpected output.

    The output is assigned before it is compared with `expected`, because `test "$(...)"` would hide a failure.
    """
    return [
        f"found=$({command})",
        f'test "$found" = {shlex.quote(expected)} || {{ echo {shlex.quote(error)} >&2; exit 1; }}',
    ]


def _script_lines(command: Command, fleet: Fleet, inventory: Inventory) -> list[str]:
    if isinstance(command, Precondition):
        error = f"{command.command.region} has changed since the run; run meshproof again"
        return _test_output(format_command(command.command, fleet, inventory), command.output, error)
    if isinstance(command, CiliumUpgrade):
        return _upgrade_lines(command, fleet, inventory)
    if isinstance(command, MeshConnect):
        return [_connect_line(command, fleet, inventory)]
    if isinstance(command, RunCronJob):
        return _job_lines(command, fleet, inventory)
    return [format_command(command, fleet, inventory)]


def _job_lines(cron_job: RunCronJob, fleet: Fleet, inventory: Inventory) -> list[str]:
    kubectl = format_command(Kubectl(cron_job.region, (), cron_job.namespace), fleet, inventory)
    return [
        f"found=$({kubectl} get cronjob/{cron_job.name} --ignore-not-found -o name)",
        'if test -n "$found"; then',
        f"  job={cron_job.name}-$(date +%s)",
        f'  {kubectl} create job "$job" --from=cronjob/{cron_job.name}',
        f'  {kubectl} wait "job/$job" --for=condition=Complete --timeout=5m',
        "fi",
    ]


def _upgrade_lines(upgrade: CiliumUpgrade, fleet: Fleet, inventory: Inventory) -> list[str]:
    """Return the shell commands that change Cilium's Helm values and keep its installed version."""
    helm = shlex.join([*_client("helm", fleet, inventory, upgrade.region), "-n", upgrade.namespace])
    lines = [f"version=$({helm} get metadata cilium -o yaml | sed -n 's/^version: //p')"]
    words = [f'{helm} upgrade cilium cilium/cilium --version "${{version:?}}" --reuse-values']
    words += (f"--set {shlex.quote(value)}" for value in upgrade.values)
    if upgrade.values_from:
        lines.append(f"values=$({format_command(upgrade.values_from, fleet, inventory)})")
        words = ['printf %s "$values" |', *words, "-f -"]
    return [*lines, " ".join(words)]


def _can_connect(connect: MeshConnect, fleet: Fleet, inventory: Inventory) -> bool:
    """Return whether `cilium clustermesh connect` can reach both clusters: in a lab, or by one kubeconfig.

    Kubeconfigs are not merged, because names such as "default" can collide.
    """
    kubeconfigs = {cluster.kubeconfig for cluster in fleet.clusters}
    has_contexts = all(fleet.cluster(region).context for region in regions_of(connect))
    return bool(_lab_name(inventory)) or (len(kubeconfigs) == 1 and has_contexts)


def _connect_line(connect: MeshConnect, fleet: Fleet, inventory: Inventory) -> str:
    """Return the `cilium clustermesh connect` shell command that connects two clusters."""
    words = ["cilium"]
    local, remote = (fleet.cluster(region).context for region in regions_of(connect))
    if lab := _lab_name(inventory):
        words = ["meshproof", "lab", "exec", lab, "internet", "--", *words]
        local, remote = regions_of(connect)
    words += ["clustermesh", "connect", "-n", connect.namespace, "--context", local]
    words += ["--destination-context", remote, "--connection-mode", "unicast"]
    return shlex.join([*words, "--destination-endpoint", ",".join(connect.endpoints)])


def list_pods_command(place: Place, fleet: Fleet, inventory: Inventory) -> str:
    """Return the shell command that lists the pods of a place's node, or else of its cluster."""
    selector = ["--field-selector", f"spec.nodeName={place.node}"] if place.node else []
    return shlex.join([*_kubectl(fleet, inventory, place.region), "get", "pods", "-A", *selector])


def _fill(templates: Sequence[str], values: dict[str, str]) -> str:
    for template in templates:
        with suppress(KeyError):
            return template.format_map(values)
    return ""


def _node(place: Place, plan: Plan, inventory: Inventory) -> Node | None:
    """Return the node of a place or of its pod; otherwise a node of its region, preferably a route reflector."""
    nodes = {node.name: node for node in inventory.nodes if node.region == place.region}
    hosts = {pod.name: pod.node for pod in inventory.pods if pod.region == place.region}
    if node := nodes.get(hosts.get(place.pod) or place.node):
        return node
    return max(nodes.values(), key=lambda node: is_reflector(plan.region(place.region), node), default=None)


def _lab_name(inventory: Inventory) -> str:
    """Return the name of the lab that has these nodes; "" for real clusters.

    A lab needs its own commands: its addresses, contexts and cloud regions mean something else on the user's machine.
    """
    return next(filter(None, (node.label(LAB_LABEL) for node in inventory.registered_nodes)), "")


def _shell(inventory: Inventory, node: Node) -> list[str]:
    """Return the shell words that run a command on a node; none if its address is unknown."""
    if lab := _lab_name(inventory):
        return ["meshproof", "lab", "exec", lab, f"{node.region}/{node.name}", "--"]
    address = node.external_ip or node.internal_ip
    return ["ssh", str(address)] if address else []


def _kubectl(fleet: Fleet, inventory: Inventory, region: str) -> list[str]:
    return _client("kubectl", fleet, inventory, region)


def _client(program: str, fleet: Fleet, inventory: Inventory, region: str) -> list[str]:
    """Return the start of a command line that runs `program` (kubectl or helm) against a region's cluster."""
    servers = [node for node in inventory.registered_nodes if node.label(CONTROL_PLANE) is not None]
    server = next((node for node in servers if node.region == region), None)
    if server and _lab_name(inventory):  # it has both, and an administrator's kubeconfig
        return [*_shell(inventory, server), program]
    cluster, words = fleet.cluster(region), [program]
    # Name the kubeconfig if the regions have their own: their contexts can have the same name.
    kubeconfigs = {cluster.kubeconfig for cluster in fleet.clusters}
    if cluster.kubeconfig and len(kubeconfigs) > 1:
        words = ["env", f"KUBECONFIG={cluster.kubeconfig}", *words]  # unlike --kubeconfig, it can be a list
    return [*words, _CONTEXT_FLAGS[program], cluster.context] if cluster.context else words


def _placeholders(
    fleet: Fleet, inventory: Inventory, region: str, node: Node | None, peer: Node | None
) -> Iterator[tuple[str, list[str]]]:
    """Yield (name, shell words) for each placeholder of the confirm commands whose value is known in a region."""
    plan = fleet.plan
    kubectl = _kubectl(fleet, inventory, region)
    yield "kubectl", kubectl
    yield "kubectl_dns", [*kubectl, "-n", plan.dns.namespace]
    yield "dns_config_maps", list(plan.dns.config_maps)
    if plan.cni.has_mesh:
        yield f"kubectl_{plan.cni.traits.name}", kubectl
    yield "cilium_namespace", [plan.cni_settings.namespace or _cilium_namespace(inventory, region)]
    if plan.database:
        yield "kubectl_database", [*kubectl, "-n", plan.database.namespace(region)]
    if plan.underlay.cloud == "aws" and not _lab_name(inventory):
        yield "aws", ["aws", "--region", region]
    if peer and peer.internal_ip:
        yield "peer_ip", [str(peer.internal_ip)]
    if node is None:
        return
    yield "node", [node.name]
    if shell := _shell(inventory, node):
        yield "ssh", shell
    for pod in inventory.pods:
        if (pod.region, pod.node, pod.phase) == (region, node.name, "Running"):
            yield from _agent_placeholders(pod, kubectl)


def _agent_placeholders(pod: Pod, kubectl: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield (placeholder name, `kubectl exec` command prefix) if the pod is a Calico or Cilium agent."""
    for name, (label, container) in _AGENTS.items():
        if _is_agent(pod, label):
            yield name, [*kubectl, "-n", pod.namespace, "exec", pod.name, "-c", container, "--"]


def _cilium_namespace(inventory: Inventory, region: str) -> str:
    for pod in inventory.pods:
        if pod.region == region and _is_agent(pod, "cilium"):
            return pod.namespace
    return CILIUM.namespace


def _is_agent(pod: Pod, label: str) -> bool:
    """Return whether a pod is a CNI agent: its `k8s-app` label equals `label`, and it uses the host network.

    The label alone is not enough, because any tenant can copy it.
    """
    return pod.host_network and ("k8s-app", label) in pod.labels
