"""`make test-machines`: build the cache, then run this directory's tests in namespaces of their own. Run as root.

The arguments go to pytest. The namespaces have no route to the host, and end every machine when pytest ends.
"""

import os
import subprocess
import sys

from meshproof.lab.runtime import cgroups
from meshproof.lab.runtime.host import NAMESPACES, check_host
from meshproof.provision.errors import ProvisionError
from tests.machines import cache
from tests.machines.machines import CGROUPS_VARIABLE, MACHINES


def main() -> int:
    check_host()
    cache.build()
    groups, lifetime = cgroups.create(len(MACHINES))
    contained = ("setpriv", "--pdeathsig=KILL", "unshare", *NAMESPACES, "--mount-proc")
    pytest = (sys.executable, "-m", "pytest", "tests/machines", "--timeout=1800", "--durations=0", *sys.argv[1:])
    # A shell is the first process, because pytest would not reap the orphans of a killed `up`.
    command = (*contained, "sh", "-c", '"$@"; exit', "-", *pytest)
    try:
        return subprocess.run(
            command, env=os.environ | {CGROUPS_VARIABLE: os.pathsep.join(map(str, groups))}
        ).returncode
    finally:
        os.close(lifetime)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except ProvisionError as error:
        sys.exit(str(error))
