"""No recording gets a fix for an object that its trial did not break."""

import re

from tests.paths import ROOT

BROKEN = {
    "asn-and-pool": {
        "peer-as-number": "BGPPeer us-west-1-us-west-1-node-2 in us-east-1",
        "remote-pool-settings": "IPPool us-west-1-pods in us-east-1",
    },
    "calico-external-nodes": {"tunnel-sources": "FelixConfiguration/default of us-west-1"},
    "calico-peer-asn": {"peer-as-number": "BGPPeer us-east-2-us-east-2-node-[12] in us-west-1"},
    "calico-probes-peer-address": {
        "peer-address": "BGPPeer remote-rr-us-west-1 of us-east-1",
        "missing-policy": "In us-east-1,",
    },
    "calico-probes-peer-asn": {"peer-as-number": "BGPPeer us-west-1-us-west-1-node-[12] in us-east-1"},
    "cilium-probes-no-apiserver": {"replicas": "clustermesh-apiserver in northeurope"},
    "delete-globalnetworkpolicies-crdb-geography-isolation": {"missing-policy": "In us-east-2,"},
    "dns-service-deleted": {"missing-service": "kube-dns in us-east-1"},
    "down-calico-typha-image-missing+remote-zone-missing": {"dns-forward": "In us-east-2, forward us-west-1."},
    "down-coredns-at-zero+udp-blocked": {"replicas": "coredns in eastus"},
    "from-nothing-1": dict.fromkeys(("as-number", "bgp-peer", "remote-pool", "tunnel-sources", "dns-forward"), ""),
    "headless-service-deleted": {"missing-service": "cockroachdb in us-east-1"},
    "mesh-api-server-deleted": {"mesh-api-server": "In northeurope,"},
    "no-api-server": {"mesh-api-server": "In westus,"},
    "own-ca": {"mesh-ca": "In northeurope,"},
    "setup-as-number": {"as-number": "BGPConfiguration default of us-west-1"},
    "setup-bgp-peers": {"bgp-peer": "Give us-east-1 "},
    "setup-certificates": {"node-certificate": "Secret us-west-1/cockroachdb.node"},
    "setup-dns": {"dns-forward": "In us-east-2, forward us-west-1."},
    "setup-ip-pools": {"remote-pool": " in us-east-1."},
    "setup-mesh-api-server": {"mesh-api-server": "In northeurope,"},
    "setup-mesh-ca": {"mesh-ca": "In northeurope,"},
    "setup-mesh-connections": {"mesh-connection": "In westus, add .*name: crdb-cilium-eastus,"},
    "setup-policy": {"missing-policy": "In us-west-1,"},
    "setup-reflectors": {"route-reflectors": "give us-west-1-node-1 "},
    "setup-service-cidr": {"service-cidr": "BGPConfiguration default of us-east-2"},
}
"""By recording and kind of fix, a pattern for the broken object. Any other recording may have no fix."""


def assert_fixes_are_for_what_was_broken(recording, report):
    """Skip an edited copy, and a trial of a fix, which has its own record of what is printed."""
    recording = (ROOT / recording).resolve()
    if not recording.is_relative_to(ROOT) or (recording / "trial.json").exists():
        return
    broken = BROKEN.get(recording.name, {})
    for cause in filter(None, (report["root_cause"], *report["other_causes"])):
        for change in cause["changes"]:
            assert cause["fix"] in broken, change
            assert re.search(broken[cause["fix"]], change), change
