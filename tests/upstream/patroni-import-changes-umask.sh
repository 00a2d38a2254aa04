#!/bin/bash
# Patroni 4.1.5 changes the umask of any process that imports its configuration module.
#
# No Patroni object is created and no data directory is named. A program that only validates a patroni.yaml
# afterwards creates all its files without group or other permissions.
#
# Seen: 0022 before the import, 0077 after
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install -q --no-compile --target "$work" patroni==4.1.5 'psycopg[binary]==3.3.9'

umask 022
seen="$(umask) before the import, $(PYTHONPATH=$work python3 -c 'import os, patroni.config; print(f"{os.umask(0):04o}")') after"
echo "$seen"
[[ $seen == '0022 before the import, 0077 after' ]]
