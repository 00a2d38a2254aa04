"""Run the command from a clone: `python -m meshproof`."""

import sys

from meshproof.cli.main import main

sys.exit(main())
