what: A service mesh's proxy is injected into the database's pods after the file was written.
source: https://github.com/linkerd/linkerd2/issues/11281
kind: remarks
right: {service mesh (linkerd-proxy): present}
objects:
  StatefulSet <ns>/cockroachdb:
    spec: {template: {spec: {initContainers: [{name: linkerd-proxy, image: proxy, restartPolicy: Always}]}}}
twin:
  objects:
    StatefulSet <ns>/cockroachdb:
      spec: {template: {spec: {initContainers: [{name: copy-certificates, image: busybox}]}}}
  right: {service mesh (linkerd-proxy): absent}
