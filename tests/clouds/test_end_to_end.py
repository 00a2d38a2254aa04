"""All three stages and the suites, with the bare nodes of a lab:kubeadm as the machines.

The scenarios of inside_lab.py run in the lab's `internet` namespace, from which nothing but the lab can be reached.
"""

import subprocess
import sys

import pytest

from meshproof.lab.state import find_lab
from meshproof.provision.outages.guard import interrupt_on_termination
from tests.clouds.double import ROOT

LAB_COMMAND = (sys.executable, "-m", "meshproof", "lab")


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("name", "option"), [("aws_isolation", "--database"), ("aws_power", "--regions=2"), ("ssh", "--regions=2")]
)
def test_end_to_end(name, option, tmp_path, no_shared_lab):
    subprocess.run([*LAB_COMMAND, "up", "lab:kubeadm", "--name", "bare", "--until", "nodes", option], check=True)
    try:
        inside = [*LAB_COMMAND, "exec", "bare", "internet", "--", "env", f"--chdir={ROOT}"]
        scenario = [sys.executable, "-m", "pytest", "-qs", f"tests/clouds/inside_lab.py::test_{name}"]
        lab = f"LAB_FOLDER={find_lab('bare').folder.path}"
        with interrupt_on_termination():
            subprocess.run([*inside, lab, *scenario, "--timeout=0", f"--basetemp={tmp_path / 'inside'}"], check=True)
    finally:
        subprocess.run([*LAB_COMMAND, "down", "bare"], check=True)
