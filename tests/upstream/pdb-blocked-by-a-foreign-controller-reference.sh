#!/bin/bash
# kube-controller-manager 1.34.3: a PodDisruptionBudget with maxUnavailable ignores a selected pod that has no controller.
# Once that pod has a controller reference to a kind without /scale, the usual way to prevent adoption, the budget is no
# longer computed for any pod. Seen: "InsufficientPods 3", then "SyncFailed configmaps does not implement the scale subresource".
# Needs micromamba, etcd and openssl.
set -euo pipefail
work=$(mktemp -d)
cd "$work"
trap '{ kill -9 $(jobs -p); wait; } 2>/dev/null; rm -rf "$work"' EXIT
micromamba create -qy -p "$work/env" -c conda-forge kubernetes-server=1.34.3 kubernetes-client=1.34.3 >/dev/null
export PATH=$work/env/bin:$PATH KUBECONFIG=$work/config
openssl genrsa -out sa.key 2048 2>/dev/null
token=$(openssl rand -hex 16) store=http://127.0.0.1:23791
echo "$token,admin,1,system:masters" >tokens
cat >config <<END
clusters: [{name: c, cluster: {server: "https://127.0.0.1:26443", certificate-authority: apiserver.crt}}]
users: [{name: c, user: {token: "$token"}}]
contexts: [{name: c, context: {cluster: c, user: c}}]
current-context: c
END
etcd --listen-client-urls $store --advertise-client-urls $store --listen-peer-urls http://127.0.0.1:23801 &>/dev/null &
kube-apiserver --etcd-servers $store --cert-dir . --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port 26443 \
    --endpoint-reconciler-type none --token-auth-file tokens --disable-admission-plugins ServiceAccount \
    --service-account-key-file sa.key --service-account-signing-key-file sa.key --service-account-issuer https://a.invalid &>/dev/null &
timeout 180 sh -c 'until kubectl get namespace default >/dev/null 2>&1; do sleep 2; done'
kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false --controllers disruption,deployment,replicaset &>/dev/null &

kubectl create deployment db --image=none --replicas=3
kubectl run extra --image=none --labels=app=db
kubectl create pdb db --selector=app=db --max-unavailable=1
kubectl wait pdb/db --timeout=120s '--for=jsonpath={.status.expectedPods}=3'
kubectl get pdb/db -o 'jsonpath={.status.conditions[0].reason} {.status.expectedPods}' | grep 'InsufficientPods 3'
uid=$(kubectl create configmap owner -o 'jsonpath={.metadata.uid}')
kubectl patch pod extra -p "metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: owner, uid: $uid, controller: true}]}"
kubectl wait pdb/db --timeout=120s '--for=jsonpath={.status.conditions[0].reason}=SyncFailed'
kubectl get pdb/db -o 'jsonpath={.status.conditions[0].reason} {.status.conditions[0].message}' | grep 'does not implement the scale'
