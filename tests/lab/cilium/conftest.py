"""The smallest Cilium lab, with idle pods in place of the database."""

import pytest

from meshproof.provision.lab_options import AZURE_CILIUM
from tests.shared_lab import LabSpec


@pytest.fixture(scope="module")
def lab(shared_lab):
    return shared_lab.get(LabSpec(AZURE_CILIUM, regions=2))
