"""Implement `cilium-dbg troubleshoot clustermesh`: open a new connection to each remote kvstore."""

import asyncio

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.api import CliReply
from meshproof.lab.cilium.connection import BadCertificateError, EtcdError
from meshproof.lab.cilium.dbg.agent import AgentApi
from meshproof.lab.cilium.etcd import EtcdClient
from meshproof.lab.cilium.settings import FOLDER


async def troubleshoot(agent: AgentApi) -> CliReply:
    """Report on every remote cluster. The exit code is 0 even if connections fail."""
    names = [remote.name for remote in (await agent.state()).remotes]
    sections = await asyncio.gather(*(_section(agent, name) for name in names))
    return CliReply(f"Found {len(names)} cluster configurations\n" + "".join(sections))


async def _section(agent: AgentApi, name: str) -> str:
    head = f'\nCluster "{name}":\n📄 Configuration path: {FOLDER / name}\n'
    try:
        access = agent.access(name)
    except EtcdError as error:
        return f"{head}❌ Cannot parse etcd configuration: {error}\n"
    head += f"\n🔌 Endpoints:\n   - https://{access.target}\n"
    try:
        async with await EtcdClient.connect(access.target, access.tls) as client:
            await client.get(keys.HEARTBEAT)
    except BadCertificateError as error:
        rejected = access.tls.certificate and "alert" in str(error).lower()
        reason = "client certificate is not signed by any acceptable CA" if rejected else error
        step, result = f"TLS connection to {access.target}: {reason}", "establish connection"
    except EtcdError as error:
        step, result = f"TCP connection to {access.target}: {error}", "retrieve key from etcd"
    else:
        return f"{head}\n⚙️ Etcd client:\n   ✅ Etcd connection successfully established\n"
    client_section = f"⚙️ Etcd client:\n   ❌ Failed to {result}: context deadline exceeded\n"
    return f"{head}     ❌ Cannot establish {step}\n\n{client_section}"
