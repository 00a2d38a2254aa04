#!/bin/sh
# make test-clouds. With arguments for pytest, only the tests against the doubles run.
set -eu
cd "$(dirname "$0")/.."

# The Azure CLI pins over a hundred packages, so it gets a virtual environment of its own.
AZ=azure-cli==2.91.0
if [ ! -e ".tools/az/$AZ" ]; then
    echo "setup: installing $AZ (pip)" >&2
    .venv/bin/python -m venv --clear .tools/az
    .tools/az/bin/python -m pip install --quiet --disable-pip-version-check --no-input --no-compile "$AZ"
    touch ".tools/az/$AZ"
fi

# In a network namespace with nothing but loopback, neither client can reach a cloud or a metadata service.
doubles=$(printf 'tests/clouds/test_%s.py ' errors kills lifecycle outages)
# shellcheck disable=SC2086 # one word for each file
.ci/as-root.sh unshare --net sh -c 'ip link set lo up && exec "$@"' - \
    .venv/bin/python -m pytest $doubles -n 3 --dist worksteal --timeout 600 "$@"

# The other tests use labs, one at a time.
# shellcheck disable=SC2046,SC2086
[ $# -gt 0 ] || .ci/as-root.sh .venv/bin/python -m pytest tests/clouds $(printf -- '--ignore %s ' $doubles)
