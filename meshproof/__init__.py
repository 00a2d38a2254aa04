"""The `meshproof` command.

`analysis`, `fixtures`, `probes` and `provision` are also names of unrelated distributions, so the wheel installs the
source tree under `meshproof/_suite`. Importing this package puts that directory on `sys.path`.
"""

import sys
from pathlib import Path

_PACKAGE = Path(__file__).resolve().parent

ROOT = _PACKAGE / "_suite" if (_PACKAGE / "_suite").is_dir() else _PACKAGE.parent
"""The directory that contains pytest.ini and suites/."""

if str(ROOT) not in sys.path:
    sys.path.insert(0, str(ROOT))
