"""No probe and no command makes a node's kernel load a module."""

import errno
import os
import subprocess
import time
from unittest.mock import Mock

import pytest

from meshproof.probes.agent import sockets
from meshproof.probes.agent.capture import PacketCapture
from meshproof.probes.agent.linux import SCTP
from meshproof.probes.agent.port_listeners import PortListeners
from meshproof.probes.agent.probing import probe
from meshproof.probes.observers.calico import forwarding
from meshproof.provision.outages import partition


def send_sctp():
    batch = {"kind": "sctp", "targets": [("127.0.0.1", 9, "")], "timeout": 1}
    (result,) = probe({"batches": [batch]}, time.monotonic() + 60)["batches"]
    assert result["columns"]["outcome"]["values"] == ["inconclusive"]


def listen_on_sctp():
    assert PortListeners.listen(Mock(failed={}), "127.0.0.1", 9, sockets.socket.SOCK_STREAM, None, SCTP) == 0


def capture():
    with pytest.raises(OSError, match=r"denied|has not loaded"):
        PacketCapture.open(Mock(), "lo", [], Mock())


@pytest.mark.parametrize("loaded", [True, False])
@pytest.mark.parametrize(("protocol", "use"), [("SCTP", send_sctp), ("SCTP", listen_on_sctp), ("PACKET", capture)])
def test_socket_is_requested_only_for_a_loaded_protocol(tmp_path, monkeypatch, protocol, use, loaded):
    (listed := tmp_path / "protocols").write_text("protocol  size\nTCP       2368\n" + f"{protocol:9} 1600\n" * loaded)
    monkeypatch.setattr(sockets, "PROTOCOLS", str(listed))
    monkeypatch.setattr("socket.socket", create := Mock(side_effect=OSError(errno.EACCES, "denied")))
    use()
    assert create.called is loaded


@pytest.mark.parametrize(
    ("files", "programs"),
    [
        pytest.param({"proc/modules": "", "proc/kallsyms": "0 T tcp_poll"}, [], id="neither is loaded"),
        pytest.param({"proc/modules": "", "sys/module/ip_set/refcnt": ""}, ["ipset"], id="legacy iptables"),
        pytest.param({"proc/modules": "", "sys/module/nf_tables/refcnt": ""}, ["nft"], id="nftables"),
        pytest.param({"proc/modules": "", "proc/kallsyms": "0 T nft_do_chain"}, ["nft"], id="built in"),
        pytest.param({}, ["ipset", "nft"], id="a kernel without modules"),
    ],
)
def test_netfilter_tools_run_only_with_their_module(tmp_path, files, programs):
    tools = {name: f"#!/bin/sh\necho {name}\n" for name in ("ipset", "nft")}
    for name, text in (files | tools).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)

    def run(script):
        command = ["sh", "-c", script.replace(" /proc/", " proc/").replace(" /sys/", " sys/")]
        variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)

    assert run(forwarding._NETFILTER_SETS).stdout.split() == programs
    check = run(partition._CHECK)
    assert (check.returncode, check.stdout) == ((0, "nft\n") if "nft" in programs else (1, ""))
