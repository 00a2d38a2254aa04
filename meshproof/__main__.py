"""Run the command from a clone: `python -m meshproof`."""

import sys

from meshproof.cli.main import main

if __name__ == "__main__":
    sys.exit(main())
