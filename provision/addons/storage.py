"""Install a default StorageClass, which kubeadm lacks. Node-local volumes suffice: CockroachDB replicates its data."""

from meshproof.provision.addons.cluster import AddonCluster

MANIFEST = "https://raw.githubusercontent.com/rancher/local-path-provisioner/v0.0.37/deploy/local-path-storage.yaml"
IS_DEFAULT = "storageclass.kubernetes.io/is-default-class"


def install(cluster: AddonCluster) -> None:
    """Install Rancher's local-path provisioner, unless the cluster has a default StorageClass."""
    classes = cluster.get("storageclasses").get("items", ())
    if any(item["metadata"].get("annotations", {}).get(IS_DEFAULT) == "true" for item in classes):
        return
    cluster.kubectl("apply", f"--filename={MANIFEST}")
    cluster.wait_for_rollout("local-path-storage", "deployment/local-path-provisioner")
    cluster.kubectl("annotate", "--overwrite", "storageclass", "local-path", f"{IS_DEFAULT}=true")
