"""A Calico lab of two regions, with a database."""

import pytest

from meshproof.provision.lab_options import AWS_CALICO
from tests.shared_lab import LabSpec


@pytest.fixture(scope="module")
def lab(shared_lab):
    return shared_lab.get(LabSpec(AWS_CALICO, regions=2, database=True))
