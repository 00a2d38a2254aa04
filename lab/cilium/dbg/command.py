"""Dispatch the `cilium-dbg` and `cilium-health` command lines that meshproof uses."""

from argparse import ArgumentParser
from collections.abc import Callable, Mapping
from pathlib import Path

from meshproof.lab.cilium.api import CliReply, CliRequest, error_reply
from meshproof.lab.cilium.dbg import output
from meshproof.lab.cilium.dbg.agent import AgentApi
from meshproof.lab.cilium.dbg.kvstore import run_kvstore
from meshproof.lab.cilium.dbg.troubleshoot import troubleshoot
from meshproof.lab.cilium.state import AgentState
from meshproof.lab.runtime.kernel import KernelError

_RENDERERS: Mapping[str, Callable[[AgentState], str]] = {
    "status": output.status,
    "node list": output.nodes,
    "bpf ipcache list": output.ipcache,
    "identity list": output.identities,
    "endpoint list": output.endpoints,
    "service list": output.services,
}

_PARSER = ArgumentParser(add_help=False, allow_abbrev=False)
_PARSER.add_argument("positionals", nargs="*")
_PARSER.add_argument("--recursive", action="store_true")
for _option in ("--output -o", "--kvstore", "--kvstore-opt", "--key", "--value"):
    _PARSER.add_argument(*_option.split(), nargs="?", default="")


async def run_command(request: CliRequest, agent: AgentApi) -> CliReply:
    """Run a command. Each has one output format, whatever `--output` says."""
    program, *arguments = request.argv
    command, _ = _PARSER.parse_known_intermixed_args(arguments)
    name = " ".join(command.positionals)
    if program == "cilium-health":
        report = await agent.probe()
        return CliReply(output.health(report)) if report else error_reply("Error: Cannot get status: no probe has run")
    if name.startswith("kvstore"):
        return await run_kvstore(command, Path(f"/proc/{request.pid}/root"), agent)
    if name == "troubleshoot clustermesh":
        return await troubleshoot(agent)
    if name == "bpf tunnel list":  # removed in 1.18, so `bpf` gets the options
        return error_reply("Error: unknown shorthand flag: 'o' in -o\nUsage:\n  cilium-dbg bpf [command]")
    if name not in _RENDERERS:
        return error_reply(
            f'Error: unknown command "{name}"; the lab\'s {program} has {", ".join(_RENDERERS)}, kvstore'
        )
    try:
        return CliReply(_RENDERERS[name](await agent.state(maps=name.startswith("bpf"))))
    except KernelError as error:
        return error_reply(f"Error: cannot read the BPF maps: {error}")
