"""The dump of Calico's BPF routes runs with the program of either image."""

import subprocess
from ipaddress import IPv4Network

import pytest

from meshproof.model.facts.routing import CALICO_BPF_HOSTS
from meshproof.probes.observers.calico.forwarding import BPF_DUMP, read_sets


@pytest.mark.parametrize(
    ("program", "arguments"), [("calico-node", "-bpf routes dump"), ("calico", "component node bpf routes dump")]
)
def test_uses_the_program_that_the_image_has(tmp_path, program, arguments):
    (tmp_path / program).write_text(f'#!/bin/sh\n[ "$*" = "{arguments}" ] && echo "10.1.1.0/24: remote host"\n')
    (tmp_path / program).chmod(0o755)
    done = subprocess.run(["/bin/sh", "-c", BPF_DUMP], env={"PATH": str(tmp_path)}, capture_output=True, text=True)
    assert read_sets(done.stdout) == [(CALICO_BPF_HOSTS, (IPv4Network("10.1.1.0/24"),))]
