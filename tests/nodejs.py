"""Node.js for the tests of the Allure report. Debian's is too old, so a bare machine gets conda-forge's."""

import os
import shutil
from contextlib import suppress

from meshproof.reporting.allure.page import MIN_NODE_VERSION, require_node
from meshproof.reporting.errors import ReportError
from tests.conda import path_with


def path_with_node() -> str:
    """Return a PATH that has a supported Node.js and npm, installing them in the cache if necessary."""
    with suppress(ReportError):
        require_node()
        if shutil.which("npm"):
            return os.environ["PATH"]
    return path_with("nodejs", str(MIN_NODE_VERSION))
