"""Dispatch `cilium-dbg`, `cilium` and `cilium-health` command lines to their handlers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path

from lab.cilium.api import CliReply, CliRequest, error_reply
from lab.cilium.dbg import health, lists, policy, status
from lab.cilium.dbg.agent import AgentApi
from lab.cilium.dbg.commandline import CommandLine, parse
from lab.cilium.dbg.formatting import format_table, to_json
from lab.cilium.dbg.kvstore import run_kvstore
from lab.cilium.dbg.status import StatusOptions
from lab.cilium.state import AgentState, minor_version
from lab.runtime.kernel import KernelError

_Renderer = Callable[[AgentState], str]

_LISTS: Mapping[tuple[str, ...], tuple[_Renderer, _Renderer]] = {
    ("node", "list"): (lists.nodes_text, lists.nodes_json),
    ("bpf", "tunnel", "list"): (lists.tunnels_text, lists.tunnels_json),
    ("bpf", "ipcache", "list"): (lists.ipcache_text, lists.ipcache_json),
    ("identity", "list"): (lists.identities_text, lists.identities_json),
    ("endpoint", "list"): (lists.endpoints_text, lists.endpoints_json),
    ("policy", "get"): (policy.policies_text, policy.policies_json),
    ("service", "list"): (lists.services_text, lists.services_json),
}
"""The (text, JSON) renderers of the commands that need only the agent's state."""

TUNNEL_MAP_REMOVED_IN = (1, 18)
TROUBLESHOOT_SINCE = (1, 16)
RENAMED_SINCE = (1, 15)


async def run_command(request: CliRequest, agent: AgentApi) -> CliReply:
    """Run a command. Before 1.15 the program exists only as `cilium`, which later is an alias of `cilium-dbg`."""
    program, *arguments = request.argv
    command = parse(arguments)
    if program == "cilium-dbg" and minor_version(agent.version) < RENAMED_SINCE:
        return error_reply(f"sh: {program}: not found", 127)
    if command.output not in ("", "json"):
        return error_reply(f"Error: output format {command.output!r} is not supported by the lab's {program}; use json")
    if program == "cilium-health":
        return await _health(command, agent)
    root = Path(f"/proc/{request.pid}/root")
    match command.positionals:
        case ["status"]:
            if command.output != "json":  # the JSON output omits cluster health
                await agent.probe()
            return render_status(await agent.state(), command, datetime.now(UTC))
        case ["version"]:
            return render_version(agent.version, command)
        case ["config"]:
            return render_config(await agent.state(), command)
        case ["kvstore", *_]:
            return await run_kvstore(command, root, agent)
        case ["troubleshoot", "clustermesh", *names] if minor_version(agent.version) >= TROUBLESHOOT_SINCE:
            # Imported lazily: cryptography would add 0.1 s to agent start-up.
            from lab.cilium.dbg.troubleshoot import troubleshoot

            return await troubleshoot(names, (await agent.state()).cluster, root, agent)
    try:
        state = await agent.state(maps=command.positionals[:1] == ("bpf",))
    except KernelError as error:
        return error_reply(f"Error: cannot read the BPF maps: {error}")
    return render_list(state, command, program)


def render_list(state: AgentState, command: CommandLine, program: str = "cilium-dbg") -> CliReply:
    """Render a list command, or an error if the agent's version does not have it."""
    renderers = _LISTS.get(command.positionals)
    if renderers is None or (command.positionals == ("bpf", "tunnel", "list") and state.minor >= TUNNEL_MAP_REMOVED_IN):
        parent = " ".join([program, *command.positionals[:-1][:1]])
        return error_reply(
            f'Error: unknown command "{" ".join(command.positionals[1:] or command.positionals)}" for "{parent}"'
        )
    as_text, as_json = renderers
    return CliReply(as_json(state) if command.output == "json" else as_text(state))


def render_status(state: AgentState, command: CommandLine, now: datetime) -> CliReply:
    """Render `status`. Only the text formats report a failure in the exit code."""
    if command.output == "json":
        return CliReply(status.status_json(state))
    code = 0 if status.overall_status(state)[0] in (status.OK, status.DISABLED) else 1
    if command.has("brief"):
        return CliReply(status.brief_text(state), code=code)
    verbose = command.has("verbose")
    options = StatusOptions(
        all_addresses=verbose or command.has("all-addresses"),
        all_clusters=verbose or command.has("all-clusters"),
        all_controllers=verbose or command.has("all-controllers"),
        all_health=verbose or command.has("all-health"),
    )
    return CliReply(status.status_text(state, options, now), code=code)


def render_version(version: str, command: CommandLine) -> CliReply:
    """Render `version`. The client and the daemon come from the same image."""
    build = {"Version": version, "Revision": "", "GoRuntimeVersion": "", "Arch": "", "AuthorDate": ""}
    if command.output == "json":
        return CliReply(to_json({"Client": build, "Daemon": build}))
    return CliReply(f"Client: {version}\nDaemon: {version}\n")


def render_config(state: AgentState, command: CommandLine) -> CliReply:
    """Render `config`: the settings that the agent started with."""
    if command.output == "json":
        return CliReply(to_json(state.settings))
    rows = [[name, value] for name, value in sorted(state.settings.items())]
    return CliReply("#### Read-only configurations ####\n" + format_table(rows))


async def _health(command: CommandLine, agent: AgentApi) -> CliReply:
    if command.positionals != ("status",):
        return error_reply(f'Error: unknown command "{" ".join(command.positionals)}" for "cilium-health"')
    await agent.probe()
    report = (await agent.state()).health
    if report is None:
        return error_reply("Error: Cannot get status: no probe has run")
    if command.output == "json":
        return CliReply(health.health_json(report))
    return CliReply(health.health_text(report, datetime.now(UTC)))
