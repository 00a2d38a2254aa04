#!/bin/bash
# kubectl 1.34.3 and PyYAML 6.0.3 disagree on which plain scalars are strings.
#
# "1234e5" and "089123" are valid ids of a Kubernetes bootstrap token. PyYAML writes them without quotes and reads them
# back as strings. kubectl reads numbers, so a Secret with a random hexadecimal id is invalid now and then.
#
# Seen: {"token-id":123400000} and {"token-id":89123}
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge kubernetes-client=1.34.3 >/dev/null
python3 -m pip install -q --target "$work/lib" PyYAML==6.0.3

as_kubectl_reads() {
    PYTHONPATH=$work/lib python3 -c '
import sys, yaml
secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "token"}, "stringData": {"token-id": sys.argv[1]}}
assert yaml.safe_load(yaml.safe_dump(secret)) == secret
print(yaml.safe_dump(secret))' "$1" |
        KUBECONFIG=/dev/null "$work/env/bin/kubectl" label --local -f - a=b -o 'jsonpath={.stringData}'
}

seen="$(as_kubectl_reads 1234e5) and $(as_kubectl_reads 089123)"
echo "$seen"
[[ $seen == '{"token-id":123400000} and {"token-id":89123}' ]]
