"""Publish remote pod IPs as GlobalNetworkSets, because open-source Calico cannot select pods of other clusters.

A set with a whole pod CIDR would open the database to every remote pod (NET-POL-011), so a controller in each cluster
keeps a set of pod addresses for each remote region and role.
"""

import json
import re
from dataclasses import replace

from meshproof.analysis.formation.members import database_of
from meshproof.model.plan import Plan, PolicyPlan, PolicyRole, RegionPlan
from meshproof.provision.addons import calico
from meshproof.provision.addons.cluster import AddonCluster, Installation
from meshproof.provision.addons.manifests import Manifest, deployment, grant, manifest, secret
from meshproof.provision.incluster import python_container
from meshproof.provision.incluster.network_set_sync import READY_PORT, TOKEN_LIFETIME_S

NAMESPACE = "meshproof-system"
CONTROLLER, READER = "network-set-sync", "remote-pod-reader"


def create_reader(cluster: AddonCluster) -> None:
    """Create the ServiceAccount with which the other clusters list this one's pods, and renew their tokens."""
    renewal = {
        "apiGroups": [""],
        "resources": ["serviceaccounts/token"],
        "resourceNames": [READER],
        "verbs": ["create"],
    }
    rule = {"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "watch"]}
    cluster.apply(
        [
            manifest("v1", "Namespace", NAMESPACE),
            manifest("v1", "ServiceAccount", READER, NAMESPACE),
            *grant(f"meshproof-{READER}", "", (NAMESPACE, READER), rule),
            *grant(READER, NAMESPACE, (NAMESPACE, READER), renewal),
        ]
    )


def revoke_permanent_token(cluster: AddonCluster) -> None:
    """Delete the token without an expiry that meshproof 0.3.0 created. Call it after `install` in all regions."""
    cluster.kubectl("delete", "secret", READER, "-n", NAMESPACE, "--ignore-not-found")


def _read_ca(cluster: AddonCluster) -> bytes:
    """Return the CA bundle with which pods verify the cluster's API server."""
    published = cluster.step.wait_for("the CA", lambda: cluster.get("configmap", "kube-root-ca.crt", "-n", NAMESPACE))
    return str(published["data"]["ca.crt"]).encode()


def install(cluster: AddonCluster) -> None:
    """Create the GlobalNetworkSets for remote pods and their controller, and wait until it has filled them.

    The controller is Ready only after it has also renewed its tokens, so a cluster that forbids that fails here.
    """
    files: dict[str, bytes] = {}
    sets, sources, tokens = [], [], []
    for other in cluster.plan.others(cluster.region.name):
        remote = replace(cluster, region=other)
        files[f"{other.name}.token"] = remote.create_token(NAMESPACE, READER, TOKEN_LIFETIME_S)
        files[f"{other.name}.ca.crt"] = _read_ca(remote)
        api = remote.get("endpointslice", "kubernetes", "-n", "default")
        servers = [f"https://{endpoint['addresses'][0]}:{api['ports'][0]['port']}" for endpoint in api["endpoints"]]
        access = {"servers": servers, "credentials": f"/remotes/{other.name}."}
        tokens.append(
            {
                "key": f"{other.name}.token",
                "secret": f"/api/v1/namespaces/{NAMESPACE}/secrets/{CONTROLLER}",
                "account": f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{READER}",
                **access,
            }
        )
        for role, network_set in network_sets(cluster.plan, other).items():
            sets.append(network_set)
            sources.append(
                {
                    "name": network_set["metadata"]["name"],
                    "selector": f"{role.key}={role.value}" if role.key else "",
                    "namespaces": role.namespaces,
                    "account": role.service_account or "",
                    "cidr": str(other.pod_cidr),
                    **access,
                }
            )
    cluster.apply(sets, served_by=calico.API_SERVER)
    cluster.apply([secret(CONTROLLER, NAMESPACE, files), *_controller(cluster.installation, sources, tokens)])
    cluster.wait_for_rollout(NAMESPACE, f"deployment/{CONTROLLER}")


def network_sets(plan: Plan, remote: RegionPlan) -> dict[PolicyRole, Manifest]:
    """Return, by policy role, an empty GlobalNetworkSet for its pods in `remote`. The controller fills `nets`."""
    if plan.policy is None:
        return {}
    sets = {}
    for role in with_namespaces(plan, plan.policy, remote).roles:
        name = _as_name(f"{role.name}-in-{remote.name}")
        sets[role] = manifest(calico.API_VERSION, "GlobalNetworkSet", name, spec={})
        sets[role]["metadata"]["labels"] |= plan.policy.labels(role.name, remote.name) | role_label(role)
    return sets


def with_namespaces(plan: Plan, intent: PolicyPlan, region: RegionPlan) -> PolicyPlan:
    """Return the policy intent with each role that names no namespace limited to the region's database namespace.

    Otherwise, anyone who can create a pod in any namespace could take a role by setting its label.
    """
    default = (database_of(plan).namespace(region.name),)
    return replace(intent, all_roles=tuple(replace(r, namespaces=r.namespaces or default) for r in intent.all_roles))


def role_label(role: PolicyRole) -> dict[str, str]:
    """Return the label that marks a GlobalNetworkSet as holding the remote pods of a policy role.

    Policies select the set by this label, in place of the role's namespaces and service account.
    """
    return {"meshproof/remote-role": _as_name(role.name)}


def _as_name(text: str) -> str:
    return re.sub("[^a-z0-9]+", "-", text.lower())


def _controller(installation: Installation, sources: list[Manifest], tokens: list[Manifest]) -> list[Manifest]:
    rule = {
        "apiGroups": ["projectcalico.org"],
        "resources": ["globalnetworksets"],
        "resourceNames": [source["name"] for source in sources],
        "verbs": ["patch"],
    }
    store = {"apiGroups": [""], "resources": ["secrets"], "resourceNames": [CONTROLLER], "verbs": ["patch"]}
    arguments = json.dumps(sources), json.dumps(tokens)
    container = python_container("sync", installation.python_image, "network_set_sync", *arguments) | {
        "volumeMounts": [{"name": "remotes", "mountPath": "/remotes"}],
        "readinessProbe": {"tcpSocket": {"port": READY_PORT}, "periodSeconds": 2},
    }
    pod = {
        "serviceAccountName": CONTROLLER,
        "containers": [container],
        "volumes": [{"name": "remotes", "secret": {"secretName": CONTROLLER}}],
    }
    return [
        manifest("v1", "ServiceAccount", CONTROLLER, NAMESPACE),
        *grant(f"meshproof-{CONTROLLER}", "", (NAMESPACE, CONTROLLER), rule),
        *grant(CONTROLLER, NAMESPACE, (NAMESPACE, CONTROLLER), store),
        deployment(CONTROLLER, NAMESPACE, pod, installation.pod_settings),
    ]
