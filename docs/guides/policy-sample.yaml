# A GlobalNetworkPolicy as it was published, which looks as if it let two ports through between regions.
# `meshproof policy lint docs/guides/policy-sample.yaml` tells what it really does.
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata:
  name: default.geography-isolation
spec:
  tier: default
  selector: geography == "us-east-1"
  types:
    - Ingress
    - Egress
  doNotTrack: false
  preDNAT: false
  applyOnForward: false
  ingress:
    - action: Allow
      protocol: TCP
      source:
        selector: (geography == "us-east-2" && geography == "us-west-1")
      destination:
        ports: [26257, 8080]
    - action: Deny
      source:
        selector: (geography == "us-east-2" && geography == "us-west-1")
  egress:
    - action: Allow
      protocol: TCP
      destination:
        selector: (geography == "us-east-2" && geography == "us-west-1")
        ports: [26257, 8080]
    - action: Deny
      destination:
        selector: (geography == "us-east-2" && geography == "us-west-1")
