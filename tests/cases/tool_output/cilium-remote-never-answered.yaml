about: Cilium sets `connected` as soon as it has an etcd client, although the remote cluster has never answered.
source: https://github.com/cilium/cilium/issues/29161
version: Cilium 1.14
kind: agent
right:
  MESH-CP-002: [violated]
answers:
  status: |
    {
     "cilium": {"state": "Ok", "msg": "1.14.3 (v1.14.3-0a1b2c3)"},
     "cluster": {"self": "crdb-cilium-eastus/crdb-eastus-node1"},
     "cluster-mesh": {
      "clusters": [
       {
        "name": "crdb-cilium-westus",
        "connected": true,
        "status": "Waiting for initial connection to be established",
        "config": {"required": true},
        "synced": {}
       }
      ]
     }
    }
