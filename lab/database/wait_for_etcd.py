"""Wait up to a minute for etcd's members to agree on a cluster version. Runs in the pod, before Patroni.

A new etcd cluster reports version 3.0 at first, and Patroni chooses at startup which of etcd's features to use.
Arguments: etcd's URL, and a directory with ca.crt, client.crt and client.key.
"""

import json
import ssl
import sys
import time
from contextlib import suppress
from urllib.request import urlopen

if __name__ == "__main__":
    url, certificates = sys.argv[1:]
    context = ssl.create_default_context(cafile=f"{certificates}/ca.crt")
    context.load_cert_chain(f"{certificates}/client.crt", f"{certificates}/client.key")
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(OSError), urlopen(f"{url}/version", timeout=1, context=context) as response:  # noqa: S310
            if json.load(response)["etcdcluster"] not in ("not_decided", "3.0.0"):
                break
        time.sleep(0.1)
