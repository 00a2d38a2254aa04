# Test vectors for the policy evaluators: the expected decision and the deciding rule. One vector or policy per line.
meta:
  format: 1
  what: vectors for every engine; `facts` group those that rest on one behaviour of the product
  policy_kinds: {gnp: Calico GlobalNetworkPolicy, np: Calico NetworkPolicy, sgnp: Calico StagedGlobalNetworkPolicy, knp: Kubernetes NetworkPolicy, kcnp: Kubernetes ClusterNetworkPolicy (v1alpha2), cilium: CiliumNetworkPolicy, ccnp: CiliumClusterwideNetworkPolicy}
  policy_fields: 'name, ns (namespaced kinds), clusters (default [a]), spec or specs exactly as in the API object; a bare string is a key of library'
  flow_fields: first packet of a new connection; port is the destination port after DNAT; no source NAT on the way
  rule_names: '<kind>/[<ns>/]<policy>/<ingress|egress|ingressDeny|egressDeny>/<index from 0>'
  other_deciders: {tier/<name>/end: Calico end-of-tier drop, profile/kns.<ns>: Calico namespace profile, profile/none: host endpoint without a profile that allows, failsafe: Calico failsafe ports, node-to-local-pod: traffic of a node to its own pods, endpoint-to-host/<action>: Felix DefaultEndpointToHostAction, isolated: 'Kubernetes: selected and nothing allows', non-isolated: 'Kubernetes: not selected', default-deny: 'Cilium: default deny active and nothing allows', default-allow: 'Cilium: no default deny in that direction', localhost: Cilium allow-localhost, not-policed: that end is not a policed endpoint}
  verdict: 'allow only if both egress and ingress deciders allow; for a union engine (kubernetes, cilium) the first allowing rule in list order is named, a tool may name any allowing rule'
  cluster_scope: 'egress is decided with the policies of the source cluster, ingress with those of the destination cluster'
  defaults: {calico: {federation: false, defaultEndpointToHostAction: Drop, tiers: 'default (1000000, Deny), kube-admin (1000, Pass), kube-baseline (10000000, Pass)'}, cilium: {policyDefaultLocalCluster: true, policyEnforcementMode: default, allowLocalhost: auto, policyCIDRMatchMode: ''}}
  l7: 'true on a group means an allowed flow is allowed at layer 4 only, a layer 7 rule still judges requests'
  fixture_note: namespaces are keyed cluster/name; ports map a port name to PROTO/number
  sure: false marks a verdict we would not let a test depend on

fixture:
  namespaces:
    a/us-east-1: {kubernetes.io/metadata.name: us-east-1, env: prod}
    a/web: {kubernetes.io/metadata.name: web, team: front}
    a/kube-system: {kubernetes.io/metadata.name: kube-system}
    b/us-east-2: {kubernetes.io/metadata.name: us-east-2, env: prod}
    b/web: {kubernetes.io/metadata.name: web, team: front}
    c/us-west-1: {kubernetes.io/metadata.name: us-west-1, env: prod}
  endpoints:
  - {name: a-db-0, type: pod, cluster: a, ns: us-east-1, node: a-n1, ip: 10.1.0.10, sa: cockroachdb, labels: {app: cockroachdb, geography: us-east-1}, ports: {grpc: TCP/26257, http: TCP/8080}}
  - {name: a-db-1, type: pod, cluster: a, ns: us-east-1, node: a-n2, ip: 10.1.0.11, sa: cockroachdb, labels: {app: cockroachdb, geography: us-east-1}, ports: {grpc: TCP/26257, http: TCP/8080}}
  - {name: a-tool, type: pod, cluster: a, ns: us-east-1, node: a-n2, ip: 10.1.0.20, sa: default, labels: {app: tool}}
  - {name: a-spoof, type: pod, cluster: a, ns: us-east-1, node: a-n2, ip: 10.1.0.21, sa: default, labels: {app: spoof, pcns.team: front}}
  - {name: a-client, type: pod, cluster: a, ns: web, node: a-n2, ip: 10.1.1.10, sa: web, labels: {app: cockroachdb-client, tier: front}, ports: {http: TCP/9090}}
  - {name: a-plain, type: pod, cluster: a, ns: web, node: a-n2, ip: 10.1.1.11, sa: default, labels: {app: plain}}
  - {name: a-nolabel, type: pod, cluster: a, ns: web, node: a-n2, ip: 10.1.1.12, sa: default, labels: {}}
  - {name: a-dns, type: pod, cluster: a, ns: kube-system, node: a-n2, ip: 10.1.2.10, sa: coredns, labels: {k8s-app: kube-dns}, ports: {dns: UDP/53, dns-tcp: TCP/53}}
  - {name: b-db-0, type: pod, cluster: b, ns: us-east-2, node: b-n1, ip: 10.2.0.10, sa: cockroachdb, labels: {app: cockroachdb, geography: us-east-2}, ports: {grpc: TCP/26257, http: TCP/8080}}
  - {name: b-plain, type: pod, cluster: b, ns: web, node: b-n1, ip: 10.2.1.10, sa: default, labels: {app: plain}}
  - {name: b-client, type: pod, cluster: b, ns: web, node: b-n1, ip: 10.2.1.11, sa: web, labels: {app: cockroachdb-client}}
  - {name: c-db-0, type: pod, cluster: c, ns: us-west-1, node: c-n1, ip: 10.3.0.10, sa: cockroachdb, labels: {app: cockroachdb, geography: us-west-1}, ports: {grpc: TCP/26257, http: TCP/8080}}
  - {name: a-n1, type: node, cluster: a, node: a-n1, ip: 192.168.1.11}
  - {name: a-n2, type: node, cluster: a, node: a-n2, ip: 192.168.1.12}
  - {name: b-n1, type: node, cluster: b, node: b-n1, ip: 192.168.2.11}
  - {name: a-hostpod, type: hostpod, cluster: a, ns: web, node: a-n2, ip: 192.168.1.12, labels: {app: hostapp}}
  - {name: ext, type: external, ip: 203.0.113.10}
  - {name: ext2, type: external, ip: 203.0.113.99}
  - {name: corp, type: external, ip: 198.51.100.7}
library:
  seed-s1: {kind: gnp, name: default.geography-isolation, spec: {tier: default, selector: geography == "us-east-1", types: [Ingress, Egress], doNotTrack: false, preDNAT: false, applyOnForward: false, ingress: [{action: Allow, protocol: TCP, source: {selector: (geography == "us-east-2" && geography == "us-west-1")}, destination: {ports: [26257, 8080]}}, {action: Deny, source: {selector: (geography == "us-east-2" && geography == "us-west-1")}}], egress: [{action: Allow, protocol: TCP, destination: {selector: (geography == "us-east-2" && geography == "us-west-1"), ports: [26257, 8080]}}, {action: Deny, destination: {selector: (geography == "us-east-2" && geography == "us-west-1")}}]}}
  seed-or: {kind: gnp, name: default.geography-isolation, spec: {tier: default, selector: geography == "us-east-1", types: [Ingress, Egress], ingress: [{action: Allow, protocol: TCP, source: {selector: geography == "us-east-2" || geography == "us-west-1"}, destination: {ports: [26257, 8080]}}, {action: Deny, source: {selector: geography == "us-east-2" || geography == "us-west-1"}}], egress: [{action: Allow, protocol: TCP, destination: {selector: geography == "us-east-2" || geography == "us-west-1", ports: [26257, 8080]}}, {action: Deny, destination: {selector: geography == "us-east-2" || geography == "us-west-1"}}]}}
  good-a: {kind: gnp, name: crdb-geography-isolation, spec: {order: 100, selector: app == "cockroachdb" && geography == "us-east-1", types: [Ingress, Egress], ingress: [{action: Allow, protocol: TCP, source: {selector: 'geography in {"us-east-1", "us-east-2", "us-west-1"} && app == "cockroachdb"'}, destination: {ports: [26257, 8080]}}, {action: Allow, protocol: TCP, source: {selector: app == "cockroachdb-client"}, destination: {ports: [26257, 8080]}}], egress: [{action: Allow, protocol: UDP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: projectcalico.org/name == "kube-system", ports: [53]}}, {action: Allow, protocol: TCP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: projectcalico.org/name == "kube-system", ports: [53]}}, {action: Allow, protocol: TCP, destination: {selector: 'geography in {"us-east-1", "us-east-2", "us-west-1"} && app == "cockroachdb"', ports: [26257, 8080]}}]}}
  good-b: {kind: gnp, name: crdb-geography-isolation, clusters: [b], spec: {order: 100, selector: app == "cockroachdb" && geography == "us-east-2", types: [Ingress, Egress], ingress: [{action: Allow, protocol: TCP, source: {selector: 'geography in {"us-east-1", "us-east-2", "us-west-1"} && app == "cockroachdb"'}, destination: {ports: [26257, 8080]}}, {action: Allow, protocol: TCP, source: {selector: app == "cockroachdb-client"}, destination: {ports: [26257, 8080]}}], egress: [{action: Allow, protocol: UDP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: projectcalico.org/name == "kube-system", ports: [53]}}, {action: Allow, protocol: TCP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: projectcalico.org/name == "kube-system", ports: [53]}}, {action: Allow, protocol: TCP, destination: {selector: 'geography in {"us-east-1", "us-east-2", "us-west-1"} && app == "cockroachdb"', ports: [26257, 8080]}}]}}
  good-c: {kind: gnp, name: crdb-geography-isolation, clusters: [c], spec: {order: 100, selector: app == "cockroachdb" && geography == "us-west-1", types: [Ingress, Egress], ingress: [{action: Allow, protocol: TCP, source: {selector: 'geography in {"us-east-1", "us-east-2", "us-west-1"} && app == "cockroachdb"'}, destination: {ports: [26257, 8080]}}, {action: Allow, protocol: TCP, source: {selector: app == "cockroachdb-client"}, destination: {ports: [26257, 8080]}}], egress: [{action: Allow, protocol: UDP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: projectcalico.org/name == "kube-system", ports: [53]}}, {action: Allow, protocol: TCP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: projectcalico.org/name == "kube-system", ports: [53]}}, {action: Allow, protocol: TCP, destination: {selector: 'geography in {"us-east-1", "us-east-2", "us-west-1"} && app == "cockroachdb"', ports: [26257, 8080]}}]}}
  cil-a: {kind: ccnp, name: crdb, clusters: [a], spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [a, b, c]}]}], toPorts: [{ports: [{port: '26257', protocol: TCP}, {port: '8080', protocol: TCP}]}]}], egress: [{toEndpoints: [{matchLabels: {k8s-app: kube-dns, 'k8s:io.kubernetes.pod.namespace': kube-system}}], toPorts: [{ports: [{port: '53', protocol: ANY}]}]}, {toEndpoints: [{matchLabels: {app: cockroachdb}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [a, b, c]}]}], toPorts: [{ports: [{port: '26257', protocol: TCP}, {port: '8080', protocol: TCP}]}]}]}}
  cil-b: {kind: ccnp, name: crdb, clusters: [b], spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [a, b, c]}]}], toPorts: [{ports: [{port: '26257', protocol: TCP}, {port: '8080', protocol: TCP}]}]}], egress: [{toEndpoints: [{matchLabels: {k8s-app: kube-dns, 'k8s:io.kubernetes.pod.namespace': kube-system}}], toPorts: [{ports: [{port: '53', protocol: ANY}]}]}, {toEndpoints: [{matchLabels: {app: cockroachdb}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [a, b, c]}]}], toPorts: [{ports: [{port: '26257', protocol: TCP}, {port: '8080', protocol: TCP}]}]}]}}
selector_vectors:
- {id: SEL-01, selector: geography == "us-east-2" && geography == "us-west-1", valid: true, canonical: (geography == "us-east-2" && geography == "us-west-1"), satisfiable: false, cases: [{labels: {geography: us-east-2}, match: false}, {labels: {geography: us-west-1}, match: false}, {labels: {}, match: false}], facts: [CS-04, CS-43], sure: true, note: the published sample's selector}
- {id: SEL-04, selector: '', valid: true, canonical: all(), satisfiable: true, cases: [{labels: {}, match: true}, {labels: {a: b}, match: true}], facts: [CS-09], sure: true}
- {id: SEL-06, selector: all(), valid: true, canonical: all(), satisfiable: true, cases: [{labels: {}, match: true}], facts: [CS-04], sure: true}
- {id: SEL-07, selector: '!all()', valid: true, canonical: '!all()', satisfiable: false, cases: [{labels: {}, match: false}, {labels: {a: b}, match: false}], facts: [CS-04, CS-43], sure: true}
- {id: SEL-08, selector: global(), valid: true, canonical: global(), satisfiable: true, cases: [{labels: {}, match: true}, {labels: {projectcalico.org/namespace: web}, match: true}], facts: [CS-11], sure: true, note: 'parser-level truth, meaning comes from rewriting'}
- {id: SEL-09, selector: a != "x", valid: true, canonical: a != "x", satisfiable: true, cases: [{labels: {}, match: true}, {labels: {a: x}, match: false}, {labels: {a: y}, match: true}], facts: [CS-10], sure: true, note: absent label matches}
- {id: SEL-12, selector: '!has(a)', valid: true, canonical: '!has(a)', satisfiable: true, cases: [{labels: {}, match: true}, {labels: {a: ''}, match: false}], facts: [CS-10], sure: true}
- {id: SEL-13, selector: a == "", valid: true, canonical: a == "", satisfiable: true, cases: [{labels: {a: ''}, match: true}, {labels: {}, match: false}], facts: [CS-10], sure: true, note: absent is not empty}
- {id: SEL-14, selector: a == "x" && a != "x", valid: true, canonical: (a == "x" && a != "x"), satisfiable: false, cases: [{labels: {a: x}, match: false}, {labels: {}, match: false}], facts: [CS-43, CS-14], sure: true, note: not seen by the vendor's own check}
- {id: SEL-15, selector: '!has(a) && a == "x"', valid: true, canonical: (!has(a) && a == "x"), satisfiable: false, cases: [{labels: {a: x}, match: false}, {labels: {}, match: false}], facts: [CS-43], sure: true}
- {id: SEL-16, selector: '!has(a) && a != "x"', valid: true, canonical: (!has(a) && a != "x"), satisfiable: true, cases: [{labels: {}, match: true}, {labels: {a: y}, match: false}], facts: [CS-10, CS-43], sure: true, note: satisfied only by absence}
- {id: SEL-17, selector: 'a in {}', valid: true, canonical: 'a in {}', satisfiable: false, cases: [{labels: {}, match: false}, {labels: {a: ''}, match: false}], facts: [CS-07], sure: true}
- {id: SEL-18, selector: 'a not in {}', valid: true, canonical: 'a not in {}', satisfiable: true, cases: [{labels: {}, match: true}, {labels: {a: q}, match: true}], facts: [CS-07, CS-45], sure: true, note: equivalent to all()}
- {id: SEL-19, selector: 'a in {"x","x",}', valid: true, canonical: 'a in {"x"}', satisfiable: true, cases: [{labels: {a: x}, match: true}], facts: [CS-07], sure: true, note: trailing comma and duplicate accepted}
- {id: SEL-20, selector: 'a in {"p","q"} && a in {"q","r"}', valid: true, canonical: '(a in {"p", "q"} && a in {"q", "r"})', satisfiable: true, cases: [{labels: {a: q}, match: true}, {labels: {a: p}, match: false}], facts: [CS-43], sure: true}
- {id: SEL-23, selector: a == "us-east-1" && a starts with "eu-", valid: true, canonical: (a == "us-east-1" && a starts with "eu-"), satisfiable: false, cases: [{labels: {a: us-east-1}, match: false}], facts: [CS-43], sure: true}
- {id: SEL-24, selector: a starts with "us-" && a starts with "eu-", valid: true, canonical: (a starts with "us-" && a starts with "eu-"), satisfiable: false, cases: [{labels: {a: us-eu-}, match: false}], facts: [CS-43, CS-47], sure: true}
- {id: SEL-25, selector: a contains "east" && !(a contains "east"), valid: true, canonical: (a contains "east" && !a contains "east"), satisfiable: false, cases: [{labels: {a: east}, match: false}], facts: [CS-43], sure: true}
- {id: SEL-26, selector: a contains "", valid: true, canonical: a contains "", satisfiable: true, cases: [{labels: {a: ''}, match: true}, {labels: {a: z}, match: true}, {labels: {}, match: false}], facts: [CS-04, CS-45], sure: true, note: equivalent to has(a)}
- {id: SEL-27, selector: a startswith "x", valid: true, canonical: a starts with "x", satisfiable: true, cases: [{labels: {a: xy}, match: true}], facts: [CS-05, CS-12], sure: true, note: words may be joined}
- {id: SEL-28, selector: 'a notin {"x"}', valid: true, canonical: 'a not in {"x"}', satisfiable: true, cases: [{labels: {}, match: true}], facts: [CS-05], sure: true}
- {id: SEL-29, selector: '!a == "x"', valid: true, canonical: '!a == "x"', satisfiable: true, cases: [{labels: {}, match: true}, {labels: {a: x}, match: false}], facts: [CS-08], sure: true, note: negation covers the whole comparison}
- {id: SEL-31, selector: '!(!has(a))', valid: true, canonical: '!!has(a)', satisfiable: true, cases: [{labels: {a: '1'}, match: true}, {labels: {}, match: false}], facts: [CS-13], sure: true, note: 'canonical form is not a fixed point: parsing it again gives has(a)'}
- {id: SEL-32, selector: a == "x" || b == "y" && c == "z", valid: true, canonical: (a == "x" || (b == "y" && c == "z")), satisfiable: true, cases: [{labels: {a: x}, match: true}, {labels: {b: y}, match: false}, {labels: {b: y, c: z}, match: true}], facts: [CS-08], sure: true, note: and binds tighter}
- {id: SEL-33, selector: (a == "x" || b == "y") && c == "z", valid: true, canonical: ((a == "x" || b == "y") && c == "z"), satisfiable: true, cases: [{labels: {a: x}, match: false}, {labels: {a: x, c: z}, match: true}], facts: [CS-08, CS-12], sure: true}
- {id: SEL-34, selector: a == 'it"s', valid: true, canonical: a == 'it"s', satisfiable: true, cases: [{labels: {a: it"s}, match: true}], facts: [CS-03, CS-12], sure: true, note: single quotes kept when the value holds a double quote}
- {id: SEL-35, selector: has == 'x' && in == 'y' && all == 'z', valid: true, canonical: (has == "x" && in == "y" && all == "z"), satisfiable: true, cases: [{labels: {has: x, in: y, all: z}, match: true}], facts: [CS-06], sure: true, note: keywords are usable as label names}
- {id: SEL-36, selector: 'projectcalico.org/namespace == "web" && k8s-app in {"kube-dns"}', valid: true, canonical: '(projectcalico.org/namespace == "web" && k8s-app in {"kube-dns"})', satisfiable: true, cases: [{labels: {projectcalico.org/namespace: web, k8s-app: kube-dns}, match: true}], facts: [CS-02], sure: true}
- {id: SEL-37, selector: a = "x", valid: false, facts: [CS-04], sure: true, note: single equals sign}
- {id: SEL-39, selector: a == "x, valid: false, facts: [CS-03], sure: true, note: unterminated}
- {id: SEL-40, selector: a == "x" & b == "y", valid: false, facts: [CS-04], sure: true}
- {id: SEL-41, selector: a, valid: false, facts: [CS-04], sure: true, note: bare label}
- {id: SEL-43, selector: 'a == "x"

    ', valid: false, facts: [CS-01, CS-09], sure: true, note: newline is not white space for the parser (a folded or literal YAML block can add one)}
- {id: SEL-44, selector: 'a in {,"x"}', valid: false, facts: [CS-07], sure: true}
- {id: SEL-46, selector: a == "x" b == "y", valid: false, facts: [CS-04], sure: true}
- {id: SEL-48, selector: a AND b, valid: false, facts: [CS-04], sure: true}
- {id: SEL-49, selector: a$b == "x", valid: false, facts: [CS-02], sure: true, note: character outside the label alphabet}
- {id: SEL-50, selector: a containsx "y", valid: false, facts: [CS-05], sure: true, note: operator word needs a boundary}
relation_vectors:
- {id: REL-02, left: a == "x", right: 'a in {"x","y"}', left_implies_right: true, equivalent: false, facts: [CS-44], sure: true}
- {id: REL-03, left: 'a in {"x"}', right: a == "x", left_implies_right: true, equivalent: true, facts: [CS-45], sure: true}
- {id: REL-04, left: a != "x", right: 'a not in {"x"}', left_implies_right: true, equivalent: true, facts: [CS-45], sure: true}
- {id: REL-05, left: has(a) && a != "x", right: a != "x", left_implies_right: true, equivalent: false, facts: [CS-44], sure: true}
- {id: REL-06, left: '!has(a)', right: a != "x", left_implies_right: true, equivalent: false, facts: [CS-44], sure: true}
- {id: REL-07, left: '!(a == "x")', right: a != "x", left_implies_right: true, equivalent: true, facts: [CS-45], sure: true}
- {id: REL-10, left: a contains "x", right: a starts with "x", left_implies_right: false, equivalent: false, facts: [CS-44], sure: true}
- {id: REL-11, left: a == "x" && b == "y", right: a == "x", left_implies_right: true, equivalent: false, facts: [CS-44], sure: true}
- {id: REL-12, left: a == "x", right: a == "x" || b == "y", left_implies_right: true, equivalent: false, facts: [CS-44], sure: true}
- {id: REL-13, left: 'a not in {}', right: all(), left_implies_right: true, equivalent: true, facts: [CS-45], sure: true}
- {id: REL-15, left: '!(a == "x" || b == "y")', right: a != "x" && b != "y", left_implies_right: true, equivalent: true, facts: [CS-45], sure: true}
dead_rule_vectors:
- {id: DEAD-01, engine: calico, title: the seed policy with labelled pods, policies: [seed-s1], options: {federation: true}, expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/default.geography-isolation/ingress/0, reason: unsatisfiable-selector}, {rule: gnp/default.geography-isolation/ingress/1, reason: unsatisfiable-selector}, {rule: gnp/default.geography-isolation/egress/0, reason: unsatisfiable-selector}, {rule: gnp/default.geography-isolation/egress/1, reason: unsatisfiable-selector}]}, facts: [CS-43, CE-06], sure: true}
- {id: DEAD-03, engine: calico, title: presence and absence of one key, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: '!has(zone) && zone == "corp"'}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: unsatisfiable-selector}]}, facts: [CS-43], sure: true}
- {id: DEAD-04, engine: calico, title: empty set, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: 'app in {}'}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: unsatisfiable-selector}]}, facts: [CS-07], sure: true}
- {id: DEAD-05, engine: calico, title: satisfiable but nobody carries the value, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: geography == "us-west-3"}}]}}], options: {federation: true}, expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: no-matching-peers}]}, facts: [CS-29], sure: true}
- {id: DEAD-06, engine: calico, title: shadowed by an earlier rule, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow}, {action: Deny, source: {selector: app == "plain"}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/1, reason: shadowed, by: gnp/g/ingress/0}]}, facts: [CE-05, CS-44], sure: true}
- {id: DEAD-07, engine: calico, title: ports inside notPorts, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, destination: {ports: [8080], notPorts: ['8000:9000']}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: contradictory-ports}]}, facts: [CE-26], sure: true}
- {id: DEAD-08, engine: calico, title: protocol equals notProtocol, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, notProtocol: 6}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: contradictory-protocol}]}, facts: [CE-23], sure: true}
- {id: DEAD-09, engine: calico, title: nets inside notNets, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {nets: [10.1.1.0/24], notNets: [10.1.0.0/16]}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: contradictory-nets}]}, facts: [CE-27], sure: true}
- {id: DEAD-13, engine: calico, title: orchestrator label together with global(), policies: [{kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: projectcalico.org/orchestrator == "k8s", namespaceSelector: global()}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: np/us-east-1/n/ingress/0, reason: unsatisfiable-by-implicit-labels}]}, facts: [CS-46], sure: true, note: host endpoints and network sets could carry that key only if someone labels them so by hand; report as a warning}
- {id: DEAD-14, engine: calico, title: everything decided in an earlier tier, options: {tiers: [{name: security, order: 100}]}, policies: [{kind: gnp, name: security.s, spec: {tier: security, selector: app == "cockroachdb", ingress: [{action: Allow}]}}, {kind: gnp, name: d, spec: {selector: app == "cockroachdb" && geography == "us-east-1", ingress: [{action: Deny}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/d/ingress/0, reason: shadowed, by: gnp/security.s/ingress/0}]}, facts: [CE-05, CS-44], sure: true}
- {id: DEAD-15, engine: calico, title: rules behind an unconditional Pass, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Pass}, {action: Allow}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/1, reason: shadowed, by: gnp/g/ingress/0}]}, facts: [CE-05], sure: true}
- {id: DEAD-16, engine: calico, title: Log does not shadow, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Log}, {action: Allow}]}}], expect: {selected: [a-db-0, a-db-1], dead: []}, facts: [CE-05], sure: true}
- {id: DEAD-17, engine: calico, title: named port that no endpoint defines, policies: [{kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, destination: {ports: [sql]}}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: gnp/g/ingress/0, reason: named-port-undefined}]}, facts: [CE-25], sure: true}
- {id: DEAD-20, engine: kubernetes, title: In and NotIn of the same value, policies: [{kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{podSelector: {matchLabels: {app: tool}, matchExpressions: [{key: app, operator: NotIn, values: [tool]}]}}]}]}}], expect: {selected: [a-db-0, a-db-1, a-tool, a-spoof], dead: [{rule: knp/us-east-1/p/ingress/0, reason: unsatisfiable-selector}]}, facts: [KN-15, CS-43], sure: true}
- {id: DEAD-21, engine: kubernetes, title: except equal to the block, policies: [{kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 203.0.113.0/24, except: [203.0.113.0/25, 203.0.113.128/25]}}]}]}}], expect: {selected: [a-db-0, a-db-1, a-tool, a-spoof], dead: [{rule: knp/us-east-1/p/ingress/0, reason: contradictory-nets}]}, facts: [KN-07], sure: true}
- {id: DEAD-22, engine: cilium, title: CIDR that covers only pod ranges, policies: [{kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromCIDR: [10.2.0.0/16]}]}}], options: {pod_cidrs: [10.1.0.0/16, 10.2.0.0/16, 10.3.0.0/16]}, expect: {selected: [a-db-0, a-db-1], dead: [{rule: ccnp/w/ingress/0, reason: cidr-covers-only-managed-endpoints}]}, facts: [CI-14], sure: true}
- {id: DEAD-23, engine: cilium, title: empty peer list and entity none, policies: [{kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: []}, {fromEntities: [none]}, {}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: ccnp/w/ingress/0, reason: empty-peer-list}, {rule: ccnp/w/ingress/1, reason: entity-none}, {rule: ccnp/w/ingress/2, reason: empty-rule}]}, facts: [CI-03, CI-05, CI-13], sure: true}
- {id: DEAD-24, engine: cilium, title: remote namespace without a cluster label from 1.19, options: {policyDefaultLocalCluster: true}, policies: [{kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {'k8s:io.kubernetes.pod.namespace': us-east-2}}]}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: ccnp/w/ingress/0, reason: no-matching-peers}]}, facts: [CI-10], sure: true}
- {id: DEAD-25, engine: cilium, title: allow covered by a deny, policies: [{kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: plain}}]}], ingressDeny: [{fromEntities: [cluster]}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: ccnp/w/ingress/0, reason: covered-by-deny, by: ccnp/w/ingressDeny/0}]}, facts: [CI-06], sure: true}
- {id: DEAD-26, engine: cilium, title: named port that the subject does not define, policies: [{kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: sql, protocol: TCP}]}]}]}}], expect: {selected: [a-db-0, a-db-1], dead: [{rule: ccnp/w/ingress/0, reason: named-port-undefined}]}, facts: [CI-20], sure: true}
set_vectors:
- {id: SET-01, engine: calico, title: no policy, policies: [], options: {federation: true}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: false, open: {a->b: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], a->c: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], b->a: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], b->c: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], c->a: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], c->b: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257]}, intra_region_26257: allow, dns_from_db: allow, unlabelled_remote_to_26257: allow}, facts: [CE-08], sure: true}
- {id: SET-02, engine: calico, title: seed policy in cluster a only, policies: [seed-s1], options: {federation: true}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: false, open: {a->b: [], a->c: [], b->a: [], b->c: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], c->a: [], c->b: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257]}, intra_region_26257: deny, dns_from_db: deny, unlabelled_remote_to_26257: deny}, facts: [CE-06, CS-43], sure: true}
- {id: SET-03, engine: calico, title: seed with or in cluster a only, policies: [seed-or], options: {federation: true}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: false, open: {a->b: [TCP/8080, TCP/26257], a->c: [TCP/8080, TCP/26257], b->a: [TCP/8080, TCP/26257], b->c: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], c->a: [TCP/8080, TCP/26257], c->b: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257]}, intra_region_26257: deny, dns_from_db: deny, unlabelled_remote_to_26257: deny}, facts: [CE-35], sure: true}
- {id: SET-04, engine: calico, title: 'correct policy in all clusters, federated', policies: [good-a, good-b, good-c], options: {federation: true}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: true, open: {a->b: [TCP/8080, TCP/26257], a->c: [TCP/8080, TCP/26257], b->a: [TCP/8080, TCP/26257], b->c: [TCP/8080, TCP/26257], c->a: [TCP/8080, TCP/26257], c->b: [TCP/8080, TCP/26257]}, intra_region_26257: allow, dns_from_db: allow, unlabelled_remote_to_26257: deny}, facts: [CE-35, CE-06], sure: true}
- {id: SET-05, engine: calico, title: 'correct policy in all clusters, not federated', policies: [good-a, good-b, good-c], options: {federation: false}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: false, open: {a->b: [], a->c: [], b->a: [], b->c: [], c->a: [], c->b: []}, intra_region_26257: allow, dns_from_db: allow, unlabelled_remote_to_26257: deny}, facts: [CE-35, CS-29], sure: true}
- {id: SET-06, engine: calico, title: correct policy in cluster a only, policies: [good-a], options: {federation: true}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: false, open: {a->b: [TCP/8080, TCP/26257], a->c: [TCP/8080, TCP/26257], b->a: [TCP/8080, TCP/26257], b->c: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257], c->a: [TCP/8080, TCP/26257], c->b: [TCP/22, TCP/53, TCP/8080, TCP/26257, TCP/26258, UDP/53, UDP/26257]}, intra_region_26257: allow, dns_from_db: allow, unlabelled_remote_to_26257: deny}, facts: [CE-35], sure: true}
- {id: SET-07, engine: cilium, title: clusterwide policy in a and b with the cluster label, policies: [cil-a, cil-b], options: {policyDefaultLocalCluster: true}, intended: [TCP/8080, TCP/26257], expect: {exact_between_regions: true, open: {a->b: [TCP/8080, TCP/26257], a->c: [TCP/8080, TCP/26257], b->a: [TCP/8080, TCP/26257], b->c: [TCP/8080, TCP/26257], c->a: [TCP/8080, TCP/26257], c->b: [TCP/8080, TCP/26257]}, intra_region_26257: allow, dns_from_db: allow, unlabelled_remote_to_26257: deny}, facts: [CI-10, CI-12], sure: true}
flow_groups:
- id: CAL-01
  engine: calico
  title: no policy at all
  facts: [CE-08, CE-11]
  policies: []
  flows:
  - {id: CAL-01a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-1, facts: [CE-08, CE-11], sure: true}
  - {id: CAL-01b, src: ext, dst: a-db-0, proto: TCP, port: 22, verdict: allow, egress: not-policed, ingress: profile/kns.us-east-1, facts: [CE-08, CE-11], sure: true}
- id: CAL-02
  engine: calico
  title: seed policy with federated endpoints
  facts: [CE-06, CS-04, CE-35]
  options: {federation: true}
  policies:
  - seed-s1
  flows:
  - {id: CAL-02a, src: a-db-0, dst: b-db-0, proto: TCP, port: 26257, verdict: deny, egress: tier/default/end, ingress: profile/kns.us-east-2, facts: [CE-06, CS-04, CE-35], sure: true}
  - {id: CAL-02b, src: b-db-0, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: profile/kns.us-east-2, ingress: tier/default/end, facts: [CE-06, CS-04, CE-35], sure: true}
  - {id: CAL-02c, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: deny, egress: tier/default/end, ingress: profile/kns.kube-system, facts: [CE-06, CS-04, CE-35], sure: true}
  - {id: CAL-02d, src: a-db-0, dst: a-db-1, proto: TCP, port: 26257, verdict: deny, egress: tier/default/end, ingress: tier/default/end, facts: [CE-06, CS-04, CE-35], sure: true}
  - {id: CAL-02e, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-06, CS-04, CE-35], sure: true}
  - {id: CAL-02f, src: a-tool, dst: a-plain, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: profile/kns.web, facts: [CE-06, CS-04, CE-35, CE-08], sure: true}
  - {id: CAL-02g, src: a-n1, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: node-to-local-pod, ingress: node-to-local-pod, facts: [CE-06, CS-04, CE-35, CE-14], sure: true}
  - {id: CAL-02h, src: a-n2, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CE-06, CS-04, CE-35], sure: true}
  - {id: CAL-02i, src: b-db-0, dst: c-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.us-east-2, ingress: profile/kns.us-west-1, facts: [CE-06, CS-04, CE-35, CE-08], sure: true}
- id: CAL-03
  engine: calico
  title: seed with or instead of and
  facts: [CS-08, CE-35]
  options: {federation: true}
  policies:
  - seed-or
  flows:
  - {id: CAL-03a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.us-east-2, ingress: gnp/default.geography-isolation/ingress/0, facts: [CS-08, CE-35, CE-08], sure: true}
  - {id: CAL-03b, src: b-db-0, dst: a-db-0, proto: TCP, port: 22, verdict: deny, egress: profile/kns.us-east-2, ingress: gnp/default.geography-isolation/ingress/1, facts: [CS-08, CE-35], sure: true}
  - {id: CAL-03c, src: a-db-0, dst: a-db-1, proto: TCP, port: 26257, verdict: deny, egress: tier/default/end, ingress: tier/default/end, facts: [CS-08, CE-35, CE-06], sure: true}
  - {id: CAL-03d, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: deny, egress: tier/default/end, ingress: profile/kns.kube-system, facts: [CS-08, CE-35, CE-06], sure: true}
  - {id: CAL-03e, src: b-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-08, CE-35, CE-06], sure: true}
- id: CAL-05
  engine: calico
  title: seed with or and one network set per remote region
  facts: [CS-19, CE-36]
  options: {networkSets: [{name: east2, clusters: [a], labels: {geography: us-east-2}, nets: [10.2.0.0/16]}]}
  policies:
  - seed-or
  flows:
  - {id: CAL-05a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.us-east-2, ingress: gnp/default.geography-isolation/ingress/0, facts: [CS-19, CE-36, CE-08], sure: true}
  - {id: CAL-05b, src: b-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/default.geography-isolation/ingress/0, facts: [CS-19, CE-36, CE-08], sure: true}
  - {id: CAL-05c, src: c-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.us-west-1, ingress: tier/default/end, facts: [CS-19, CE-36, CE-06], sure: true}
- id: CAL-06
  engine: calico
  title: correct policy in all three clusters
  facts: [CE-05, CE-11, CE-35]
  options: {federation: true}
  policies:
  - good-a
  - good-b
  - good-c
  flows:
  - {id: CAL-06a, src: a-db-0, dst: b-db-0, proto: TCP, port: 26257, verdict: allow, egress: gnp/crdb-geography-isolation/egress/2, ingress: gnp/crdb-geography-isolation/ingress/0, facts: [CE-05, CE-11, CE-35], sure: true}
  - {id: CAL-06b, src: a-db-0, dst: b-db-0, proto: TCP, port: 26258, verdict: deny, egress: tier/default/end, ingress: tier/default/end, facts: [CE-05, CE-11, CE-35, CE-06], sure: true}
  - {id: CAL-06c, src: a-db-0, dst: b-db-0, proto: UDP, port: 26257, verdict: deny, egress: tier/default/end, ingress: tier/default/end, facts: [CE-05, CE-11, CE-35, CE-06], sure: true}
  - {id: CAL-06d, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/crdb-geography-isolation/ingress/1, facts: [CE-05, CE-11, CE-35, CE-08], sure: true}
  - {id: CAL-06e, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-05, CE-11, CE-35, CE-06], sure: true}
  - {id: CAL-06f, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: allow, egress: gnp/crdb-geography-isolation/egress/0, ingress: profile/kns.kube-system, facts: [CE-05, CE-11, CE-35, CE-08], sure: true}
  - {id: CAL-06g, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: deny, egress: tier/default/end, ingress: not-policed, facts: [CE-05, CE-11, CE-35, CE-06], sure: true}
  - {id: CAL-06h, src: b-client, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: profile/kns.web, ingress: gnp/crdb-geography-isolation/ingress/1, facts: [CE-05, CE-11, CE-35, CE-08], sure: true}
  - {id: CAL-06i, src: a-db-0, dst: a-db-1, proto: TCP, port: 8080, verdict: allow, egress: gnp/crdb-geography-isolation/egress/2, ingress: gnp/crdb-geography-isolation/ingress/0, facts: [CE-05, CE-11, CE-35], sure: true}
- id: CAL-07
  engine: calico
  title: correct policy only in cluster a
  facts: [CE-35, CE-11]
  options: {federation: true}
  policies:
  - good-a
  flows:
  - {id: CAL-07a, src: a-db-0, dst: b-db-0, proto: TCP, port: 26257, verdict: allow, egress: gnp/crdb-geography-isolation/egress/2, ingress: profile/kns.us-east-2, facts: [CE-35, CE-11, CE-08], sure: true}
  - {id: CAL-07b, src: a-plain, dst: b-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-2, facts: [CE-35, CE-11, CE-08], sure: true}
- id: CAL-10
  engine: calico
  title: policy without rules and without types
  facts: [CE-09]
  policies:
  - {kind: gnp, name: empty, spec: {selector: app == "cockroachdb"}}
  flows:
  - {id: CAL-10a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-09, CE-06], sure: true}
  - {id: CAL-10b, src: a-db-0, dst: a-plain, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: profile/kns.web, facts: [CE-09, CE-08], sure: true}
- id: CAL-12
  engine: calico
  title: both types but only an ingress rule
  facts: [CE-09, CE-06]
  policies:
  - {kind: gnp, name: both, spec: {selector: app == "cockroachdb", types: [Ingress, Egress], ingress: [{action: Allow}]}}
  flows:
  - {id: CAL-12a, src: ext, dst: a-db-0, proto: TCP, port: 5000, verdict: allow, egress: not-policed, ingress: gnp/both/ingress/0, facts: [CE-09, CE-06], sure: true}
  - {id: CAL-12b, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: deny, egress: tier/default/end, ingress: profile/kns.kube-system, facts: [CE-09, CE-06], sure: true}
- id: CAL-13
  engine: calico
  title: types Ingress with egress rules present
  facts: [CE-09]
  policies:
  - {kind: gnp, name: ign, spec: {selector: app == "cockroachdb", types: [Ingress], ingress: [{action: Allow}], egress: [{action: Deny}]}}
  flows:
  - {id: CAL-13a, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: allow, egress: profile/kns.us-east-1, ingress: not-policed, facts: [CE-09, CE-08], sure: true}
- id: CAL-21
  engine: calico
  title: missing order is last
  facts: [CE-03]
  policies:
  - {kind: gnp, name: a-deny, spec: {selector: app == "cockroachdb", ingress: [{action: Deny}]}}
  - {kind: gnp, name: z-allow, spec: {order: 1000000, selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  flows:
  - {id: CAL-21a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/z-allow/ingress/0, facts: [CE-03, CE-08], sure: true}
- id: CAL-22
  engine: calico
  title: equal order is broken by name
  facts: [CE-03]
  policies:
  - {kind: gnp, name: b-allow, spec: {order: 100, selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  - {kind: gnp, name: a-deny, spec: {order: 100, selector: app == "cockroachdb", ingress: [{action: Deny}]}}
  flows:
  - {id: CAL-22a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: gnp/a-deny/ingress/0, facts: [CE-03], sure: true}
- id: CAL-23
  engine: calico
  title: negative and zero order
  facts: [CE-03]
  policies:
  - {kind: gnp, name: zero, spec: {order: 0, selector: all(), ingress: [{action: Deny}]}}
  - {kind: gnp, name: neg, spec: {order: -5.5, selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  flows:
  - {id: CAL-23a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/neg/ingress/0, facts: [CE-03, CE-08], sure: true}
  - {id: CAL-23b, src: a-client, dst: a-plain, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: gnp/zero/ingress/0, facts: [CE-03], sure: true}
- id: CAL-24
  engine: calico
  title: Kubernetes policy sits at order 1000 of the default tier
  facts: [CE-32]
  policies:
  - {kind: knp, name: k, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}}]}]}}
  - {kind: gnp, name: g, spec: {order: 500, selector: app == "cockroachdb", ingress: [{action: Deny, source: {selector: app == "plain"}}]}}
  flows:
  - {id: CAL-24a, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CE-32], sure: true}
  - {id: CAL-24b, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: knp/us-east-1/k/ingress/0, facts: [CE-32, CE-08], sure: true}
- id: CAL-25
  engine: calico
  title: Calico policy after order 1000
  facts: [CE-32, CE-06]
  policies:
  - {kind: knp, name: k, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: cockroachdb-client}}}]}]}}
  - {kind: gnp, name: g, spec: {order: 2000, selector: app == "cockroachdb", ingress: [{action: Deny, source: {selector: app == "cockroachdb-client"}}, {action: Allow, source: {selector: app == "plain"}}]}}
  flows:
  - {id: CAL-25a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: knp/us-east-1/k/ingress/0, facts: [CE-32, CE-06, CE-08], sure: true}
  - {id: CAL-25b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/1, facts: [CE-32, CE-06, CE-08], sure: true}
  - {id: CAL-25c, src: a-tool, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.us-east-1, ingress: tier/default/end, facts: [CE-32, CE-06], sure: true}
- id: CAL-31
  engine: calico
  title: Log as the only rule
  facts: [CE-05, CE-06]
  policies:
  - {kind: gnp, name: l, spec: {selector: app == "cockroachdb", ingress: [{action: Log}]}}
  flows:
  - {id: CAL-31a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-05, CE-06], sure: true}
- id: CAL-32
  engine: calico
  title: first match wins inside a policy
  facts: [CE-05]
  policies:
  - {kind: gnp, name: f, spec: {selector: app == "cockroachdb", ingress: [{action: Deny, source: {nets: [10.1.1.0/24]}}, {action: Allow}]}}
  flows:
  - {id: CAL-32a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: gnp/f/ingress/0, facts: [CE-05], sure: true}
  - {id: CAL-32b, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: gnp/f/ingress/1, facts: [CE-05, CE-08], sure: true}
- id: CAL-33
  engine: calico
  title: Pass goes to the next tier
  facts: [CE-05, CE-02]
  options: {tiers: [{name: security, order: 100}]}
  policies:
  - {kind: gnp, name: security.s, spec: {tier: security, order: 1, selector: app == "cockroachdb", ingress: [{action: Pass, source: {selector: app == "plain"}}]}}
  - {kind: gnp, name: d, spec: {selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  flows:
  - {id: CAL-33a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: gnp/d/ingress/0, facts: [CE-05, CE-02, CE-08], sure: true}
  - {id: CAL-33b, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/security/end, facts: [CE-05, CE-02, CE-06], sure: true}
- id: CAL-34
  engine: calico
  title: Pass out of the last tier reaches the profile
  facts: [CE-05, CE-08]
  options: {tiers: [{name: security, order: 100}]}
  policies:
  - {kind: gnp, name: security.s, spec: {tier: security, selector: app == "cockroachdb", ingress: [{action: Pass}]}}
  flows:
  - {id: CAL-34a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-1, facts: [CE-05, CE-08], sure: true}
- id: CAL-35
  engine: calico
  title: Pass in the default tier skips later policies of that tier
  facts: [CE-05, CE-08]
  policies:
  - {kind: gnp, name: p, spec: {order: 1, selector: app == "cockroachdb", ingress: [{action: Pass, source: {selector: app == "plain"}}]}}
  - {kind: gnp, name: d, spec: {order: 2, selector: app == "cockroachdb", ingress: [{action: Deny}]}}
  flows:
  - {id: CAL-35a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-1, facts: [CE-05, CE-08], sure: true}
  - {id: CAL-35b, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: gnp/d/ingress/0, facts: [CE-05, CE-08], sure: true}
- id: CAL-37
  engine: calico
  title: tier is skipped when none of its policies select the endpoint in that direction
  facts: [CE-04]
  options: {tiers: [{name: security, order: 100}]}
  policies:
  - {kind: gnp, name: security.s, spec: {tier: security, selector: app == "plain", ingress: [{action: Deny}]}}
  - {kind: gnp, name: security.e, spec: {tier: security, selector: app == "cockroachdb", types: [Egress], egress: [{action: Pass}]}}
  flows:
  - {id: CAL-37a, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-1, facts: [CE-04, CE-08], sure: true}
  - {id: CAL-37b, src: a-client, dst: a-plain, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: gnp/security.s/ingress/0, facts: [CE-04], sure: true}
- id: CAL-38
  engine: calico
  title: tier order decides
  facts: [CE-02]
  options: {tiers: [{name: aaa, order: 200}, {name: zzz, order: 50}]}
  policies:
  - {kind: gnp, name: aaa.x, spec: {tier: aaa, order: 1, selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  - {kind: gnp, name: zzz.x, spec: {tier: zzz, order: 9, selector: app == "cockroachdb", ingress: [{action: Deny}]}}
  flows:
  - {id: CAL-38a, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: gnp/zzz.x/ingress/0, facts: [CE-02], sure: true}
- id: CAL-39
  engine: calico
  title: Allow in an early tier is final
  facts: [CE-05]
  options: {tiers: [{name: security, order: 100}]}
  policies:
  - {kind: gnp, name: security.s, spec: {tier: security, selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  - {kind: gnp, name: d, spec: {order: -1, selector: app == "cockroachdb", ingress: [{action: Deny}]}}
  flows:
  - {id: CAL-39a, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: gnp/security.s/ingress/0, facts: [CE-05, CE-08], sure: true}
- id: CAL-41
  engine: calico
  title: tier with only staged policies passes
  facts: [CE-22]
  options: {tiers: [{name: security, order: 100}]}
  policies:
  - {kind: sgnp, name: security.st, spec: {tier: security, selector: app == "cockroachdb", ingress: [{action: Deny}]}}
  - {kind: gnp, name: d, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: app == "plain"}}]}}
  flows:
  - {id: CAL-41a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: gnp/d/ingress/0, facts: [CE-22, CE-08], sure: true}
  - {id: CAL-41b, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-22, CE-06], sure: true}
- id: CAL-42
  engine: calico
  title: staged and enforced policies in one tier
  facts: [CE-22]
  options: {tiers: [{name: security, order: 100}]}
  policies:
  - {kind: sgnp, name: security.st, spec: {tier: security, order: 1, selector: app == "cockroachdb", ingress: [{action: Allow}]}}
  - {kind: gnp, name: security.en, spec: {tier: security, order: 2, selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: app == "plain"}}]}}
  flows:
  - {id: CAL-42a, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/security/end, facts: [CE-22, CE-06], sure: true}
- id: CAL-50
  engine: calico
  title: namespaced policy rule selector stays in its namespace
  facts: [CS-24]
  policies:
  - {kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: app == "cockroachdb-client"}}]}}
  flows:
  - {id: CAL-50a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-24, CE-06], sure: true}
- id: CAL-51
  engine: calico
  title: namespaced policy with namespaceSelector
  facts: [CS-24, CS-16]
  policies:
  - {kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: app == "cockroachdb-client", namespaceSelector: kubernetes.io/metadata.name == "web"}}]}}
  flows:
  - {id: CAL-51a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: np/us-east-1/n/ingress/0, facts: [CS-24, CS-16, CE-08], sure: true}
  - {id: CAL-51b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-24, CS-16, CE-06], sure: true}
- id: CAL-52
  engine: calico
  title: namespaceSelector all() means any namespaced endpoint
  facts: [CS-25]
  policies:
  - {kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {namespaceSelector: all()}}]}}
  flows:
  - {id: CAL-52a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: np/us-east-1/n/ingress/0, facts: [CS-25, CE-08], sure: true}
  - {id: CAL-52b, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CS-25, CE-06], sure: true}
- id: CAL-54
  engine: calico
  title: selector all() in a namespaced rule is not everything
  facts: [CS-24]
  policies:
  - {kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: all()}}]}}
  flows:
  - {id: CAL-54a, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CS-24, CE-06], sure: true}
  - {id: CAL-54b, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-24, CE-06], sure: true}
  - {id: CAL-54c, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: np/us-east-1/n/ingress/0, facts: [CS-24, CE-08], sure: true}
- id: CAL-55
  engine: calico
  title: global() reaches global network sets
  facts: [CS-11, CS-25]
  options: {networkSets: [{name: corp, clusters: [a], labels: {zone: corp}, nets: [198.51.100.0/24]}]}
  policies:
  - {kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, source: {selector: zone == "corp", namespaceSelector: global()}, destination: {ports: [8080]}}, {action: Allow, protocol: TCP, source: {selector: zone == "corp"}, destination: {ports: [26257]}}]}}
  flows:
  - {id: CAL-55a, src: corp, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: np/us-east-1/n/ingress/0, facts: [CS-11, CS-25], sure: true}
  - {id: CAL-55b, src: corp, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CS-11, CS-25, CE-06], sure: true}
- id: CAL-57
  engine: calico
  title: notSelector in a global policy
  facts: [CS-26]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {notSelector: app == "plain"}}]}}
  flows:
  - {id: CAL-57a, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: gnp/g/ingress/0, facts: [CS-26], sure: true}
  - {id: CAL-57b, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-26, CE-06], sure: true}
  - {id: CAL-57c, src: a-nolabel, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CS-26, CE-08], sure: true}
- id: CAL-59
  engine: calico
  title: absent label with negated operators
  facts: [CS-10]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, source: {selector: '!has(app)'}, destination: {ports: [1]}}, {action: Allow, protocol: TCP, source: {selector: tier != "back"}, destination: {ports: [2]}}, {action: Allow, protocol: TCP, source: {selector: 'tier not in {"front"}'}, destination: {ports: [3]}}]}}
  flows:
  - {id: CAL-59a, src: a-nolabel, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CS-10, CE-08], sure: true}
  - {id: CAL-59b, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CS-10, CE-06], sure: true}
  - {id: CAL-59c, src: a-plain, dst: a-db-0, proto: TCP, port: 2, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/1, facts: [CS-10, CE-08], sure: true}
  - {id: CAL-59d, src: a-client, dst: a-db-0, proto: TCP, port: 3, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-10, CE-06], sure: true}
  - {id: CAL-59e, src: a-nolabel, dst: a-db-0, proto: TCP, port: 3, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/2, facts: [CS-10, CE-08], sure: true}
- id: CAL-60
  engine: calico
  title: service accounts
  facts: [CS-27]
  policies:
  - {kind: gnp, name: g, spec: {serviceAccountSelector: projectcalico.org/name == "cockroachdb", ingress: [{action: Allow, source: {serviceAccounts: {names: [web]}}}]}}
  flows:
  - {id: CAL-60a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CS-27, CE-08], sure: true}
  - {id: CAL-60b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-27, CE-06], sure: true}
  - {id: CAL-60c, src: a-client, dst: a-tool, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-1, facts: [CS-27, CE-08], sure: true}
- id: CAL-62
  engine: calico
  title: a pod cannot fake namespace labels
  facts: [CS-17]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {namespaceSelector: team == "front"}}]}}
  flows:
  - {id: CAL-62a, src: a-spoof, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.us-east-1, ingress: tier/default/end, facts: [CS-17, CE-06], sure: true}
  - {id: CAL-62b, src: a-nolabel, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CS-17, CE-08], sure: true}
- id: CAL-63
  engine: calico
  title: negated namespaceSelector also catches objects outside namespaces
  facts: [CS-28]
  options: {networkSets: [{name: corp, clusters: [a], labels: {zone: corp}, nets: [198.51.100.0/24]}]}
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {namespaceSelector: team != "front"}}]}}
  flows:
  - {id: CAL-63a, src: corp, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: gnp/g/ingress/0, facts: [CS-28], sure: false}
  - {id: CAL-63b, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: gnp/g/ingress/0, facts: [CS-28, CE-08], sure: true}
  - {id: CAL-63c, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CS-28, CE-06], sure: true}
- id: CAL-64
  engine: calico
  title: Kubernetes peers do not match network sets
  facts: [CE-32, CS-19]
  options: {networkSets: [{name: corp, ns: us-east-1, clusters: [a], labels: {app: plain}, nets: [198.51.100.0/24]}]}
  policies:
  - {kind: knp, name: k, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{podSelector: {}}]}]}}
  flows:
  - {id: CAL-64a, src: corp, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CE-32, CS-19, CE-06], sure: true}
  - {id: CAL-64b, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: knp/us-east-1/k/ingress/0, facts: [CE-32, CS-19, CE-08], sure: true}
- id: CAL-65
  engine: calico
  title: host-network pod is not an endpoint
  facts: [CS-21]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: app == "hostapp"}}]}}
  flows:
  - {id: CAL-65a, src: a-hostpod, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CS-21, CE-06], sure: true}
  - {id: CAL-65b, src: a-hostpod, dst: a-db-1, proto: TCP, port: 80, verdict: allow, egress: node-to-local-pod, ingress: node-to-local-pod, facts: [CS-21, CE-14], sure: true}
- id: CAL-66
  engine: calico
  title: namespaceSelector !all() means outside namespaces
  facts: [CS-25]
  options: {networkSets: [{name: corp, clusters: [a], labels: {zone: corp}, nets: [198.51.100.0/24]}]}
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {namespaceSelector: '!all()'}}]}}
  flows:
  - {id: CAL-66a, src: corp, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: gnp/g/ingress/0, facts: [CS-25], sure: true}
  - {id: CAL-66b, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.us-east-1, ingress: tier/default/end, facts: [CS-25, CE-06], sure: true}
  - {id: CAL-66c, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CS-25, CE-06], sure: true}
- id: CAL-70
  engine: calico
  title: named port on the destination
  facts: [CE-25]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, destination: {ports: [http]}}]}}
  flows:
  - {id: CAL-70a, src: a-plain, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CE-25, CE-08], sure: true}
  - {id: CAL-70b, src: a-plain, dst: a-db-0, proto: TCP, port: 9090, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-25, CE-06], sure: true}
- id: CAL-71
  engine: calico
  title: named port resolves per destination on egress
  facts: [CE-25]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", types: [Egress], egress: [{action: Allow, protocol: TCP, destination: {selector: app == "cockroachdb-client", ports: [http]}}, {action: Allow, protocol: UDP, destination: {selector: app == "cockroachdb", ports: [http]}}]}}
  flows:
  - {id: CAL-71a, src: a-db-0, dst: a-client, proto: TCP, port: 9090, verdict: allow, egress: gnp/g/egress/0, ingress: profile/kns.web, facts: [CE-25, CE-08], sure: true}
  - {id: CAL-71b, src: a-db-0, dst: a-client, proto: TCP, port: 8080, verdict: deny, egress: tier/default/end, ingress: profile/kns.web, facts: [CE-25, CE-06], sure: true}
  - {id: CAL-71c, src: a-db-0, dst: a-db-1, proto: UDP, port: 8080, verdict: deny, egress: tier/default/end, ingress: profile/kns.us-east-1, facts: [CE-25, CE-06], sure: true}
- id: CAL-72
  engine: calico
  title: port range is inclusive
  facts: [CE-24]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: TCP, destination: {ports: ['26250:26260', 8080]}}]}}
  flows:
  - {id: CAL-72a, src: a-plain, dst: a-db-0, proto: TCP, port: 26250, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CE-24, CE-08], sure: true}
  - {id: CAL-72b, src: a-plain, dst: a-db-0, proto: TCP, port: 26260, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CE-24, CE-08], sure: true}
  - {id: CAL-72c, src: a-plain, dst: a-db-0, proto: TCP, port: 26261, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-24, CE-06], sure: true}
- id: CAL-74
  engine: calico
  title: nets minus notNets and pod addresses
  facts: [CE-27, CE-36]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {nets: [10.1.0.0/16], notNets: [10.1.1.0/24]}}]}}
  flows:
  - {id: CAL-74a, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.us-east-1, ingress: gnp/g/ingress/0, facts: [CE-27, CE-36, CE-08], sure: true}
  - {id: CAL-74b, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-27, CE-36, CE-06], sure: true}
  - {id: CAL-74c, src: b-db-0, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.us-east-2, ingress: tier/default/end, facts: [CE-27, CE-36, CE-06], sure: true}
- id: CAL-75
  engine: calico
  title: ICMP type
  facts: [CE-28]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, protocol: ICMP, icmp: {type: 8}}]}}
  flows:
  - {id: CAL-75a, src: a-plain, dst: a-db-0, proto: ICMP, icmp_type: 8, icmp_code: 0, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CE-28, CE-08], sure: true}
  - {id: CAL-75b, src: a-plain, dst: a-db-0, proto: ICMP, icmp_type: 13, icmp_code: 0, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-28, CE-06], sure: true}
  - {id: CAL-75c, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-28, CE-06], sure: true}
- id: CAL-76
  engine: calico
  title: IP version mismatch
  facts: [CE-29]
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, ipVersion: 6}]}}
  flows:
  - {id: CAL-76a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-29, CE-06], sure: true}
- id: CAL-77
  engine: calico
  title: service match on egress carries the port
  facts: [CE-30]
  options: {services: {us-east-1/cockroachdb-public: ['10.1.0.10:26257/TCP', '10.1.0.11:26257/TCP']}}
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb-client", types: [Egress], egress: [{action: Allow, destination: {services: {name: cockroachdb-public, namespace: us-east-1}}}]}}
  flows:
  - {id: CAL-77a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: gnp/g/egress/0, ingress: profile/kns.us-east-1, facts: [CE-30, CE-08], sure: true}
  - {id: CAL-77b, src: a-client, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: tier/default/end, ingress: profile/kns.us-east-1, facts: [CE-30, CE-06], sure: true}
- id: CAL-78
  engine: calico
  title: service match on ingress is by address only
  facts: [CE-30]
  options: {services: {web/frontend: ['10.1.1.10:9090/TCP']}}
  policies:
  - {kind: gnp, name: g, spec: {selector: app == "cockroachdb", types: [Ingress], ingress: [{action: Allow, protocol: TCP, source: {services: {name: frontend, namespace: web}}, destination: {ports: [26257]}}]}}
  flows:
  - {id: CAL-78a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: gnp/g/ingress/0, facts: [CE-30, CE-08], sure: true}
  - {id: CAL-78b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-30, CE-06], sure: true}
- id: CAL-80
  engine: calico
  title: named host endpoint without policy or profile
  facts: [CE-16, CE-17]
  options: {hostEndpoints: [{name: a-n1, node: a-n1, interfaceName: eth0, expectedIPs: [192.168.1.11], labels: {role: node}}]}
  policies: []
  flows:
  - {id: CAL-80a, src: ext, dst: a-n1, proto: TCP, port: 22, verdict: allow, egress: not-policed, ingress: failsafe, facts: [CE-16, CE-17], sure: true}
  - {id: CAL-80b, src: ext, dst: a-n1, proto: TCP, port: 8443, verdict: deny, egress: not-policed, ingress: profile/none, facts: [CE-16, CE-17], sure: true}
  - {id: CAL-80c, src: ext, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: profile/kns.us-east-1, facts: [CE-16, CE-17, CE-08], sure: true}
- id: CAL-81
  engine: calico
  title: host endpoint with the default-allow profile
  facts: [CE-16]
  options: {hostEndpoints: [{name: a-n1, node: a-n1, interfaceName: '*', expectedIPs: [192.168.1.11], labels: {role: node}, profiles: [projectcalico-default-allow]}]}
  policies: []
  flows:
  - {id: CAL-81a, src: ext, dst: a-n1, proto: TCP, port: 8443, verdict: allow, egress: not-policed, ingress: profile/projectcalico-default-allow, facts: [CE-16], sure: true}
- id: CAL-83
  engine: calico
  title: forwarded traffic and applyOnForward
  facts: [CE-18]
  options: {hostEndpoints: [{name: a-n1, node: a-n1, interfaceName: eth0, expectedIPs: [192.168.1.11], labels: {role: node}}]}
  policies:
  - {kind: gnp, name: fw, spec: {selector: role == "node", types: [Ingress], applyOnForward: true, ingress: [{action: Allow, protocol: TCP, destination: {ports: [8080]}}]}}
  flows:
  - {id: CAL-83a, src: ext, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: profile/kns.us-east-1, facts: [CE-18, CE-08], sure: true}
  - {id: CAL-83b, src: ext, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: not-policed, ingress: tier/default/end, facts: [CE-18, CE-06], sure: true}
- id: CAL-86
  engine: calico
  title: doNotTrack policy on a pod
  facts: [CE-20]
  policies:
  - {kind: gnp, name: dnt, spec: {selector: app == "cockroachdb", types: [Ingress], doNotTrack: true, applyOnForward: true, ingress: [{action: Deny}]}}
  flows:
  - {id: CAL-86a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: profile/kns.us-east-1, facts: [CE-20, CE-08], sure: false}
- id: CAL-88
  engine: calico
  title: pod to its own node
  facts: [CE-15]
  options: {defaultEndpointToHostAction: Accept}
  policies: []
  flows:
  - {id: CAL-88a, src: a-db-0, dst: a-n1, proto: TCP, port: 10250, verdict: allow, egress: profile/kns.us-east-1, ingress: endpoint-to-host/Accept, facts: [CE-15, CE-08], sure: true}
  - {id: CAL-88b, src: a-db-0, dst: a-n2, proto: TCP, port: 10250, verdict: allow, egress: profile/kns.us-east-1, ingress: not-policed, facts: [CE-15, CE-08], sure: true}
- id: CAL-90
  engine: calico
  title: Kubernetes cluster policy in kube-admin and kube-baseline
  facts: [CE-33]
  policies:
  - {kind: kcnp, name: adm, spec: {tier: Admin, priority: 10, subject: {namespaces: {matchLabels: {env: prod}}}, ingress: [{action: Deny, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: plain}}}}]}, {action: Accept, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: cockroachdb-client}}}}], protocols: [{tcp: {destinationPort: {number: 26257}}}]}]}}
  - {kind: kcnp, name: base, spec: {tier: Baseline, priority: 0, subject: {namespaces: {matchLabels: {env: prod}}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}}
  - {kind: np, name: n, ns: us-east-1, spec: {selector: app == "cockroachdb", ingress: [{action: Allow, source: {selector: all()}}]}}
  flows:
  - {id: CAL-90a, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: profile/kns.web, ingress: kcnp/adm/ingress/0, facts: [CE-33], sure: true}
  - {id: CAL-90b, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: profile/kns.web, ingress: kcnp/adm/ingress/1, facts: [CE-33, CE-08], sure: true}
  - {id: CAL-90c, src: a-client, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [CE-33, CE-06], sure: true}
  - {id: CAL-90d, src: a-client, dst: a-tool, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: kcnp/base/ingress/0, facts: [CE-33], sure: true}
  - {id: CAL-90e, src: ext, dst: a-tool, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: profile/kns.us-east-1, facts: [CE-33, CE-08], sure: true}
- id: K8S-01
  engine: kubernetes
  title: no policy
  facts: [KN-01]
  policies: []
  flows:
  - {id: K8S-01a, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: not-policed, ingress: non-isolated, facts: [KN-01], sure: true}
- id: K8S-03
  engine: kubernetes
  title: one empty rule allows everything
  facts: [KN-04]
  policies:
  - {kind: knp, name: all, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{}]}}
  flows:
  - {id: K8S-03a, src: ext, dst: a-db-0, proto: UDP, port: 4000, verdict: allow, egress: not-policed, ingress: knp/us-east-1/all/ingress/0, facts: [KN-04], sure: true}
- id: K8S-05
  engine: kubernetes
  title: empty from list is no restriction
  facts: [KN-04]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [], ports: [{port: 8080}]}]}}
  flows:
  - {id: K8S-05a, src: ext, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: knp/us-east-1/p/ingress/0, facts: [KN-04], sure: true}
  - {id: K8S-05b, src: ext, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: not-policed, ingress: isolated, facts: [KN-04, KN-03], sure: true}
- id: K8S-07
  engine: kubernetes
  title: empty namespaceSelector is all namespaces but only pods
  facts: [KN-05]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}}]}]}}
  flows:
  - {id: K8S-07a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-05, KN-01], sure: true}
  - {id: K8S-07b, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: isolated, facts: [KN-05, KN-03], sure: true}
- id: K8S-09
  engine: kubernetes
  title: two items are joined by or
  facts: [KN-06]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {matchLabels: {team: front}}}, {podSelector: {matchLabels: {app: tool}}}]}]}}
  flows:
  - {id: K8S-09a, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-06, KN-01], sure: true}
  - {id: K8S-09b, src: a-tool, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-06, KN-01], sure: true}
  - {id: K8S-09c, src: a-spoof, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-06, KN-03], sure: true}
- id: K8S-10
  engine: kubernetes
  title: ipBlock and except
  facts: [KN-07]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 203.0.113.0/24, except: [203.0.113.96/27]}}]}]}}
  flows:
  - {id: K8S-10a, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: knp/us-east-1/p/ingress/0, facts: [KN-07], sure: true}
  - {id: K8S-10b, src: ext2, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: isolated, facts: [KN-07, KN-03], sure: true}
  - {id: K8S-10c, src: corp, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: isolated, facts: [KN-07, KN-03], sure: true}
- id: K8S-11
  engine: kubernetes
  title: except does not subtract from another block
  facts: [KN-07]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 203.0.113.0/24, except: [203.0.113.96/27]}}, {ipBlock: {cidr: 203.0.113.99/32}}]}]}}
  flows:
  - {id: K8S-11a, src: ext2, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: knp/us-east-1/p/ingress/0, facts: [KN-07], sure: true}
- id: K8S-12
  engine: kubernetes
  title: union of policies
  facts: [KN-08]
  policies:
  - {kind: knp, name: deny, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress]}}
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {matchLabels: {team: front}}}], ports: [{port: 26257}]}]}}
  flows:
  - {id: K8S-12a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-08, KN-01], sure: true}
  - {id: K8S-12b, src: a-client, dst: a-tool, proto: TCP, port: 26257, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-08, KN-03], sure: true}
- id: K8S-13
  engine: kubernetes
  title: both ends must allow
  facts: [KN-09]
  policies:
  - {kind: knp, name: in, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{}]}}
  - {kind: knp, name: eg, ns: web, spec: {podSelector: {matchLabels: {app: cockroachdb-client}}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]}}
  flows:
  - {id: K8S-13a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: isolated, ingress: knp/us-east-1/in/ingress/0, facts: [KN-09, KN-03], sure: true}
  - {id: K8S-13b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/in/ingress/0, facts: [KN-09, KN-01], sure: true}
- id: K8S-15
  engine: kubernetes
  title: policyTypes missing without egress rules
  facts: [KN-10]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}}}
  flows:
  - {id: K8S-15a, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: allow, egress: non-isolated, ingress: not-policed, facts: [KN-10, KN-01], sure: true}
  - {id: K8S-15b, src: a-tool, dst: a-db-0, proto: TCP, port: 443, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-10, KN-03], sure: true}
- id: K8S-17
  engine: kubernetes
  title: port defaults
  facts: [KN-11]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{ports: [{port: 53}, {protocol: UDP}]}]}}
  flows:
  - {id: K8S-17a, src: a-plain, dst: a-db-0, proto: TCP, port: 53, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-11, KN-01], sure: true}
  - {id: K8S-17b, src: a-plain, dst: a-db-0, proto: UDP, port: 9999, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-11, KN-01], sure: true}
  - {id: K8S-17c, src: a-plain, dst: a-db-0, proto: TCP, port: 54, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-11, KN-03], sure: true}
  - {id: K8S-17d, src: a-plain, dst: a-db-0, proto: SCTP, port: 53, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-11, KN-03], sure: true}
- id: K8S-18
  engine: kubernetes
  title: endPort
  facts: [KN-12]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{ports: [{protocol: TCP, port: 26250, endPort: 26260}]}]}}
  flows:
  - {id: K8S-18a, src: a-plain, dst: a-db-0, proto: TCP, port: 26260, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-12, KN-01], sure: true}
  - {id: K8S-18b, src: a-plain, dst: a-db-0, proto: TCP, port: 26261, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-12, KN-03], sure: true}
- id: K8S-19
  engine: kubernetes
  title: named port resolves on the destination pod
  facts: [KN-13]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{ports: [{port: http}]}]}}
  - {kind: knp, name: e, ns: web, spec: {podSelector: {matchLabels: {app: plain}}, policyTypes: [Egress], egress: [{ports: [{port: http}]}]}}
  flows:
  - {id: K8S-19a, src: a-plain, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: knp/web/e/egress/0, ingress: knp/us-east-1/p/ingress/0, facts: [KN-13], sure: true}
  - {id: K8S-19b, src: a-plain, dst: a-client, proto: TCP, port: 9090, verdict: allow, egress: knp/web/e/egress/0, ingress: non-isolated, facts: [KN-13, KN-01], sure: true}
  - {id: K8S-19c, src: a-plain, dst: a-client, proto: TCP, port: 8080, verdict: deny, egress: isolated, ingress: non-isolated, facts: [KN-13, KN-03], sure: true}
  - {id: K8S-19d, src: a-client, dst: a-tool, proto: TCP, port: 8080, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-13, KN-03], sure: true}
- id: K8S-21
  engine: kubernetes
  title: NotIn and DoesNotExist with an absent key
  facts: [KN-15]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: tier, operator: NotIn, values: [front]}]}}], ports: [{port: 1}]}, {from: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: app, operator: DoesNotExist}]}}], ports: [{port: 2}]}]}}
  flows:
  - {id: K8S-21a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KN-15, KN-01], sure: true}
  - {id: K8S-21b, src: a-client, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-15, KN-03], sure: true}
  - {id: K8S-21c, src: a-nolabel, dst: a-db-0, proto: TCP, port: 2, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/1, facts: [KN-15, KN-01], sure: true}
  - {id: K8S-21d, src: a-plain, dst: a-db-0, proto: TCP, port: 2, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-15, KN-03], sure: true}
- id: K8S-23
  engine: kubernetes
  title: node to pod
  facts: [KN-16]
  policies:
  - {kind: knp, name: deny, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress]}}
  flows:
  - {id: K8S-23a, src: a-n1, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: node-to-local-pod, facts: [KN-16], sure: true}
  - {id: K8S-23b, src: a-n2, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: not-policed, ingress: isolated, facts: [KN-16, KN-03], sure: true}
- id: K8S-24
  engine: kubernetes
  title: host-network pod as peer is undefined
  facts: [KN-17]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {matchLabels: {team: front}}}]}]}}
  flows:
  - {id: K8S-24a, src: a-hostpod, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: isolated, facts: [KN-17, KN-03], sure: false}
- id: K8S-25
  engine: kubernetes
  title: DNS forgotten in an egress policy
  facts: [KN-09]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {matchLabels: {app: cockroachdb}}}], ports: [{port: 26257}]}]}}
  flows:
  - {id: K8S-25a, src: a-db-0, dst: a-db-1, proto: TCP, port: 26257, verdict: allow, egress: knp/us-east-1/p/egress/0, ingress: non-isolated, facts: [KN-09, KN-01], sure: true}
  - {id: K8S-25b, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: deny, egress: isolated, ingress: non-isolated, facts: [KN-09, KN-03], sure: true}
- id: K8S-26
  engine: kubernetes
  title: remote cluster pods match no selector
  facts: [KN-18]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: cockroachdb}}}]}, {from: [{ipBlock: {cidr: 10.3.0.0/16}}]}]}}
  flows:
  - {id: K8S-26a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KN-18, KN-03], sure: true}
  - {id: K8S-26b, src: c-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/1, facts: [KN-18, KN-01], sure: true}
- id: K8S-27
  engine: calico
  title: ipBlock with a pod address under Calico
  facts: [KN-07, CE-36]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 10.1.1.0/24, except: [10.1.1.10/32]}}]}]}}
  flows:
  - {id: K8S-27a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: profile/kns.web, ingress: knp/us-east-1/p/ingress/0, facts: [KN-07, CE-36, CE-08], sure: true}
  - {id: K8S-27b, src: a-client, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: profile/kns.web, ingress: tier/default/end, facts: [KN-07, CE-36, CE-06], sure: true}
- id: K8S-28
  engine: cilium
  title: ipBlock with a pod address under Cilium
  facts: [KN-07, CI-14]
  policies:
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 10.1.1.0/24}}]}]}}
  flows:
  - {id: K8S-28a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: default-allow, ingress: default-deny, facts: [KN-07, CI-14, CI-02], sure: true}
- id: K8S-29
  engine: kubernetes
  title: policy in another namespace has no effect
  facts: [KN-02]
  policies:
  - {kind: knp, name: deny, ns: web, spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}
  flows:
  - {id: K8S-29a, src: a-tool, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: non-isolated, ingress: non-isolated, facts: [KN-02, KN-01], sure: true}
  - {id: K8S-29b, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: isolated, ingress: non-isolated, facts: [KN-02, KN-03], sure: true}
- id: K8S-30
  engine: kubernetes
  title: ClusterNetworkPolicy tiers around NetworkPolicy
  facts: [KC-01, KC-02, KC-03]
  policies:
  - {kind: kcnp, name: adm, spec: {tier: Admin, priority: 10, subject: {namespaces: {matchLabels: {env: prod}}}, ingress: [{action: Pass, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: cockroachdb-client}}}}]}, {action: Deny, from: [{namespaces: {matchLabels: {team: front}}}]}]}}
  - {kind: kcnp, name: base, spec: {tier: Baseline, priority: 0, subject: {namespaces: {matchLabels: {env: prod}}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}}
  - {kind: knp, name: p, ns: us-east-1, spec: {podSelector: {matchLabels: {app: cockroachdb}}, policyTypes: [Ingress], ingress: [{ports: [{port: 26257}]}]}}
  flows:
  - {id: K8S-30a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: non-isolated, ingress: knp/us-east-1/p/ingress/0, facts: [KC-01, KC-02, KC-03, KN-01], sure: true}
  - {id: K8S-30b, src: a-client, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: non-isolated, ingress: isolated, facts: [KC-01, KC-02, KC-03, KN-03], sure: true}
  - {id: K8S-30c, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: non-isolated, ingress: kcnp/adm/ingress/1, facts: [KC-01, KC-02, KC-03], sure: true}
  - {id: K8S-30d, src: a-db-0, dst: a-tool, proto: TCP, port: 80, verdict: deny, egress: non-isolated, ingress: kcnp/base/ingress/0, facts: [KC-01, KC-02, KC-03], sure: true}
  - {id: K8S-30e, src: ext, dst: a-tool, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: non-isolated, facts: [KC-01, KC-02, KC-03, KN-01], sure: true}
- id: K8S-31
  engine: kubernetes
  title: ClusterNetworkPolicy priority and networks
  facts: [KC-02, KC-04]
  policies:
  - {kind: kcnp, name: p20, spec: {tier: Admin, priority: 20, subject: {namespaces: {}}, egress: [{action: Accept, to: [{networks: [10.0.0.0/8]}]}]}}
  - {kind: kcnp, name: p5, spec: {tier: Admin, priority: 5, subject: {namespaces: {}}, egress: [{action: Deny, to: [{networks: [10.1.1.0/24]}]}]}}
  - {kind: knp, name: deny, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Egress]}}
  flows:
  - {id: K8S-31a, src: a-db-0, dst: a-plain, proto: TCP, port: 80, verdict: deny, egress: kcnp/p5/egress/0, ingress: non-isolated, facts: [KC-02, KC-04], sure: true}
  - {id: K8S-31b, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: allow, egress: kcnp/p20/egress/0, ingress: non-isolated, facts: [KC-02, KC-04, KN-01], sure: true}
  - {id: K8S-31c, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: deny, egress: isolated, ingress: not-policed, facts: [KC-02, KC-04, KN-03], sure: true}
- id: CIL-02
  engine: cilium
  title: peer selector defaults to the policy namespace
  facts: [CI-08]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb-client}}]}]}}
  flows:
  - {id: CIL-02a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-08, CI-02], sure: true}
- id: CIL-03
  engine: cilium
  title: peer selector with a namespace label
  facts: [CI-08]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb-client, 'k8s:io.kubernetes.pod.namespace': web}}]}]}}
  flows:
  - {id: CIL-03a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-08, CI-01], sure: true}
  - {id: CIL-03b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-08, CI-02], sure: true}
  - {id: CIL-03c, src: b-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-08, CI-02], sure: true}
- id: CIL-04
  engine: cilium
  title: clusterwide policy spans namespaces
  facts: [CI-09]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb-client}}]}]}}
  flows:
  - {id: CIL-04a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-09, CI-01], sure: true}
  - {id: CIL-04b, src: a-tool, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-09, CI-02], sure: true}
- id: CIL-05
  engine: cilium
  title: empty peer selector in a namespaced policy
  facts: [CI-08]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}}
  flows:
  - {id: CIL-05a, src: a-tool, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-08, CI-01], sure: true}
  - {id: CIL-05b, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-08, CI-02], sure: true}
- id: CIL-06
  engine: cilium
  title: empty peer selector in a clusterwide policy is any pod
  facts: [CI-09]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}]}]}}
  flows:
  - {id: CIL-06a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-09, CI-01], sure: true}
  - {id: CIL-06b, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-09, CI-02], sure: true}
  - {id: CIL-06c, src: a-n2, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-09, CI-02], sure: true}
- id: CIL-07
  engine: cilium
  title: a rule list with one empty rule
  facts: [CI-03]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{}]}}
  flows:
  - {id: CIL-07a, src: a-tool, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-03, CI-02], sure: true}
  - {id: CIL-07b, src: a-db-0, dst: a-tool, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: default-allow, facts: [CI-03, CI-01], sure: true}
- id: CIL-08
  engine: cilium
  title: ports without peers match every peer
  facts: [CI-04]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{toPorts: [{ports: [{port: '8080', protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-08a, src: ext, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-04], sure: true}
  - {id: CIL-08b, src: ext, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-04, CI-02], sure: true}
- id: CIL-10
  engine: cilium
  title: deny beats allow
  facts: [CI-06]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {'k8s:io.kubernetes.pod.namespace': web}}]}]}}
  flows:
  - {id: CIL-10a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: cilium/us-east-1/n/ingressDeny/0, facts: [CI-06], sure: true}
  - {id: CIL-10b, src: a-tool, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-06, CI-01], sure: true}
- id: CIL-11
  engine: cilium
  title: clusterwide deny beats a Kubernetes allow
  facts: [CI-06]
  policies:
  - {kind: ccnp, name: d, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingressDeny: [{fromEntities: [world]}]}}
  - {kind: knp, name: k, ns: us-east-1, spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{}]}}
  flows:
  - {id: CIL-11a, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: not-policed, ingress: ccnp/d/ingressDeny/0, facts: [CI-06], sure: true}
  - {id: CIL-11b, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: default-allow, ingress: knp/us-east-1/k/ingress/0, facts: [CI-06, CI-01], sure: true}
- id: CIL-12
  engine: cilium
  title: a deny-only policy still turns default deny on
  facts: [CI-02, CI-06]
  policies:
  - {kind: ccnp, name: d, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingressDeny: [{fromEntities: [world]}]}}
  flows:
  - {id: CIL-12a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-02, CI-06], sure: true}
  - {id: CIL-12b, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: allow, egress: default-allow, ingress: not-policed, facts: [CI-02, CI-06, CI-01], sure: true}
- id: CIL-14
  engine: cilium
  title: deny on one port only
  facts: [CI-06]
  policies:
  - {kind: ccnp, name: d, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}]}], ingressDeny: [{toPorts: [{ports: [{port: '8080', protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-14a, src: a-plain, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: default-allow, ingress: ccnp/d/ingressDeny/0, facts: [CI-06], sure: true}
  - {id: CIL-14b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: ccnp/d/ingress/0, facts: [CI-06, CI-01], sure: true}
  - {id: CIL-14c, src: a-plain, dst: a-db-0, proto: ICMP, icmp_type: 8, icmp_code: 0, verdict: allow, egress: default-allow, ingress: ccnp/d/ingress/0, facts: [CI-06, CI-01], sure: true}
- id: CIL-15
  engine: cilium
  title: enableDefaultDeny false mixed with a normal policy
  facts: [CI-07]
  policies:
  - {kind: ccnp, name: soft, spec: {endpointSelector: {}, enableDefaultDeny: {egress: false, ingress: false}, egress: [{toEndpoints: [{matchLabels: {k8s-app: kube-dns}}]}]}}
  - {kind: cilium, name: hard, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, egress: [{toEndpoints: [{matchLabels: {app: cockroachdb}}]}]}}
  flows:
  - {id: CIL-15a, src: a-tool, dst: ext, proto: TCP, port: 443, verdict: allow, egress: default-allow, ingress: not-policed, facts: [CI-07, CI-01], sure: true}
  - {id: CIL-15b, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: deny, egress: default-deny, ingress: not-policed, facts: [CI-07, CI-02], sure: true}
  - {id: CIL-15c, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: allow, egress: ccnp/soft/egress/0, ingress: default-allow, facts: [CI-07, CI-01], sure: true}
- id: CIL-16
  engine: cilium
  title: default deny is per direction
  facts: [CI-02]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, egress: [{toEndpoints: [{matchLabels: {app: cockroachdb}}]}]}}
  flows:
  - {id: CIL-16a, src: ext, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: not-policed, ingress: default-allow, facts: [CI-02, CI-01], sure: true}
  - {id: CIL-16b, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: deny, egress: default-deny, ingress: default-allow, facts: [CI-02], sure: true}
  - {id: CIL-16c, src: a-db-0, dst: a-db-1, proto: TCP, port: 26257, verdict: allow, egress: cilium/us-east-1/n/egress/0, ingress: default-allow, facts: [CI-02, CI-01], sure: true}
- id: CIL-17
  engine: cilium
  title: local node is always allowed
  facts: [CI-16]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{}]}}
  flows:
  - {id: CIL-17a, src: a-n1, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: localhost, facts: [CI-16], sure: true}
  - {id: CIL-17b, src: a-n2, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-16, CI-02], sure: true}
  - {id: CIL-17c, src: a-hostpod, dst: a-db-1, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: localhost, facts: [CI-16], sure: true}
- id: CIL-18
  engine: cilium
  title: local node with allow-localhost policy
  facts: [CI-16]
  options: {allowLocalhost: policy}
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEntities: [remote-node]}]}}
  flows:
  - {id: CIL-18a, src: a-n1, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-16, CI-02], sure: true}
  - {id: CIL-18b, src: a-n2, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-16], sure: true}
- id: CIL-20
  engine: cilium
  title: entity remote-node includes nodes of other clusters
  facts: [CI-13]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEntities: [remote-node]}]}}
  flows:
  - {id: CIL-20a, src: b-n1, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-13], sure: true}
  - {id: CIL-20b, src: a-plain, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-13, CI-02], sure: true}
  - {id: CIL-20c, src: ext, dst: a-db-0, proto: TCP, port: 8080, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-13, CI-02], sure: true}
- id: CIL-21
  engine: cilium
  title: entity cluster
  facts: [CI-13]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEntities: [cluster]}]}}
  flows:
  - {id: CIL-21a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-13, CI-01], sure: true}
  - {id: CIL-21b, src: b-plain, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-13, CI-02], sure: true}
  - {id: CIL-21c, src: b-n1, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-13], sure: true}
  - {id: CIL-21d, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-13, CI-02], sure: true}
- id: CIL-22
  engine: cilium
  title: entity world excludes pods of other clusters
  facts: [CI-13]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEntities: [world]}]}}
  flows:
  - {id: CIL-22a, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-13], sure: true}
  - {id: CIL-22b, src: b-plain, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-13, CI-02], sure: true}
  - {id: CIL-22c, src: a-n2, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-13, CI-02], sure: true}
- id: CIL-24
  engine: cilium
  title: CIDR never matches pods
  facts: [CI-14]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromCIDR: [10.0.0.0/8, 203.0.113.0/24]}]}}
  flows:
  - {id: CIL-24a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-14, CI-02], sure: true}
  - {id: CIL-24b, src: b-db-0, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-14, CI-02], sure: true}
  - {id: CIL-24c, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-14], sure: true}
- id: CIL-25
  engine: cilium
  title: CIDR zero is world only
  facts: [CI-14]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, egress: [{toCIDR: [0.0.0.0/0]}]}}
  flows:
  - {id: CIL-25a, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: allow, egress: cilium/us-east-1/n/egress/0, ingress: not-policed, facts: [CI-14], sure: true}
  - {id: CIL-25b, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: deny, egress: default-deny, ingress: default-allow, facts: [CI-14, CI-02], sure: true}
  - {id: CIL-25c, src: a-db-0, dst: b-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-deny, ingress: default-allow, facts: [CI-14, CI-02], sure: true}
- id: CIL-27
  engine: cilium
  title: CIDR and node addresses with match mode nodes
  facts: [CI-15]
  options: {policyCIDRMatchMode: nodes}
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromCIDR: [192.168.1.0/24]}]}}
  flows:
  - {id: CIL-27a, src: a-n2, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-15], sure: true}
- id: CIL-28
  engine: cilium
  title: CIDRSet except
  facts: [CI-17]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromCIDRSet: [{cidr: 203.0.113.0/24, except: [203.0.113.96/27]}]}]}}
  flows:
  - {id: CIL-28a, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: not-policed, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-17], sure: true}
  - {id: CIL-28b, src: ext2, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-17, CI-02], sure: true}
- id: CIL-30
  engine: cilium
  title: mesh selector without cluster label up to 1.18
  facts: [CI-10]
  options: {policyDefaultLocalCluster: false}
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb, 'k8s:io.kubernetes.pod.namespace': us-east-2}}], toPorts: [{ports: [{port: '26257', protocol: TCP}, {port: '8080', protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-30a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-10, CI-01], sure: true}
  - {id: CIL-30b, src: b-db-0, dst: a-db-0, proto: TCP, port: 22, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-10, CI-02], sure: true}
- id: CIL-31
  engine: cilium
  title: the same selector from 1.19
  facts: [CI-10]
  options: {policyDefaultLocalCluster: true}
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb, 'k8s:io.kubernetes.pod.namespace': us-east-2}}], toPorts: [{ports: [{port: '26257', protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-31a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-10, CI-02], sure: true}
- id: CIL-32
  engine: cilium
  title: cluster label stated
  facts: [CI-10, CI-11]
  options: {policyDefaultLocalCluster: true}
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb, 'k8s:io.kubernetes.pod.namespace': us-east-2, io.cilium.k8s.policy.cluster: b}}]}]}}
  flows:
  - {id: CIL-32a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-10, CI-11, CI-01], sure: true}
  - {id: CIL-32b, src: c-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-10, CI-11, CI-02], sure: true}
- id: CIL-33
  engine: cilium
  title: cluster label with Exists
  facts: [CI-10]
  options: {policyDefaultLocalCluster: true}
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]}]}]}}
  flows:
  - {id: CIL-33a, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-10, CI-01], sure: true}
  - {id: CIL-33b, src: a-db-1, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-10, CI-01], sure: true}
- id: CIL-35
  engine: cilium
  title: a policy governs only pods of its own cluster
  facts: [CI-12]
  options: {policyDefaultLocalCluster: false}
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb}}]}]}}
  flows:
  - {id: CIL-35a, src: a-plain, dst: b-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: default-allow, facts: [CI-12, CI-01], sure: true}
  - {id: CIL-35b, src: b-db-0, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-12, CI-01], sure: true}
- id: CIL-36
  engine: cilium
  title: endpointSelector cannot leave its namespace
  facts: [CI-08]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {'k8s:io.kubernetes.pod.namespace': web}}, ingress: [{}]}}
  flows:
  - {id: CIL-36a, src: a-tool, dst: a-plain, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: default-allow, facts: [CI-08, CI-01], sure: true}
  - {id: CIL-36b, src: a-plain, dst: a-tool, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-08, CI-02], sure: true}
- id: CIL-37
  engine: cilium
  title: port range
  facts: [CI-18]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '26250', endPort: 26260, protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-37a, src: a-plain, dst: a-db-0, proto: TCP, port: 26260, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-18, CI-01], sure: true}
  - {id: CIL-37b, src: a-plain, dst: a-db-0, proto: TCP, port: 26261, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-18, CI-02], sure: true}
- id: CIL-38
  engine: cilium
  title: protocol omitted is TCP UDP and SCTP but not ICMP
  facts: [CI-18, CI-19]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '53'}]}]}]}}
  flows:
  - {id: CIL-38a, src: a-plain, dst: a-db-0, proto: TCP, port: 53, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-18, CI-19, CI-01], sure: true}
  - {id: CIL-38b, src: a-plain, dst: a-db-0, proto: UDP, port: 53, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-18, CI-19, CI-01], sure: true}
  - {id: CIL-38c, src: a-plain, dst: a-db-0, proto: ICMP, icmp_type: 8, icmp_code: 0, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-18, CI-19, CI-02], sure: true}
- id: CIL-39
  engine: cilium
  title: peer-only rule covers ICMP
  facts: [CI-19]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}]}]}}
  flows:
  - {id: CIL-39a, src: a-plain, dst: a-db-0, proto: ICMP, icmp_type: 8, icmp_code: 0, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-19, CI-01], sure: true}
- id: CIL-40
  engine: cilium
  title: icmps
  facts: [CI-19]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}], icmps: [{fields: [{type: 8, family: IPv4}]}]}]}}
  flows:
  - {id: CIL-40a, src: a-plain, dst: a-db-0, proto: ICMP, icmp_type: 8, icmp_code: 0, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-19, CI-01], sure: true}
  - {id: CIL-40b, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-19, CI-02], sure: true}
- id: CIL-41
  engine: cilium
  title: named port on ingress
  facts: [CI-20]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: http, protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-41a, src: a-plain, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-20, CI-01], sure: true}
  - {id: CIL-41b, src: a-plain, dst: a-client, proto: TCP, port: 8080, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-20, CI-02], sure: true}
  - {id: CIL-41c, src: a-plain, dst: a-tool, proto: TCP, port: 8080, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-20, CI-02], sure: true}
- id: CIL-43
  engine: cilium
  title: toServices with a selector service
  facts: [CI-21]
  options: {cilium_services: {us-east-1/cockroachdb-public: {selector: {app: cockroachdb}}}}
  policies:
  - {kind: cilium, name: n, ns: web, spec: {endpointSelector: {}, egress: [{toServices: [{k8sService: {serviceName: cockroachdb-public, namespace: us-east-1}}]}]}}
  flows:
  - {id: CIL-43a, src: a-client, dst: a-db-0, proto: TCP, port: 26257, verdict: allow, egress: cilium/web/n/egress/0, ingress: default-allow, facts: [CI-21, CI-01], sure: false}
  - {id: CIL-43b, src: a-client, dst: a-tool, proto: TCP, port: 80, verdict: deny, egress: default-deny, ingress: default-allow, facts: [CI-21, CI-02], sure: false}
- id: CIL-45
  engine: cilium
  title: layer 7 rule is recognised and allowed at layer 4
  facts: [CI-23]
  l7: true
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '8080', protocol: TCP}], rules: {http: [{method: GET, path: /health}]}}]}]}}
  flows:
  - {id: CIL-45a, src: a-plain, dst: a-db-0, proto: TCP, port: 8080, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-23, CI-01], sure: true}
  - {id: CIL-45b, src: a-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-23, CI-02], sure: true}
- id: CIL-46
  engine: cilium
  title: host policy does not touch pods
  facts: [CI-24]
  policies:
  - {kind: ccnp, name: h, spec: {nodeSelector: {}, ingress: [{}], egress: [{}]}}
  flows:
  - {id: CIL-46a, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: default-allow, facts: [CI-24, CI-01], sure: true}
  - {id: CIL-46b, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: allow, egress: default-allow, ingress: not-policed, facts: [CI-24, CI-01], sure: true}
- id: CIL-47
  engine: cilium
  title: label sources
  facts: [CI-25]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {'k8s:app': cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {'any:app': tool}}], toPorts: [{ports: [{port: '1', protocol: TCP}]}]}, {fromEndpoints: [{matchLabels: {'reserved:world': ''}}], toPorts: [{ports: [{port: '2', protocol: TCP}]}]}]}}
  flows:
  - {id: CIL-47a, src: a-tool, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-25, CI-01], sure: true}
  - {id: CIL-47b, src: ext, dst: a-db-0, proto: TCP, port: 2, verdict: allow, egress: not-policed, ingress: ccnp/w/ingress/1, facts: [CI-25], sure: true}
  - {id: CIL-47c, src: ext, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: not-policed, ingress: default-deny, facts: [CI-25, CI-02], sure: true}
- id: CIL-48
  engine: cilium
  title: NotIn matches a missing label
  facts: [CI-26]
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchExpressions: [{key: tier, operator: NotIn, values: [front]}]}]}]}}
  flows:
  - {id: CIL-48a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: ccnp/w/ingress/0, facts: [CI-26, CI-01], sure: true}
  - {id: CIL-48b, src: a-client, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-26, CI-02], sure: true}
- id: CIL-49
  engine: cilium
  title: namespace metadata label in a namespaced policy
  facts: [CI-27]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {'k8s:io.cilium.k8s.namespace.labels.team': front}}]}]}}
  flows:
  - {id: CIL-49a, src: a-plain, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-27, CI-01], sure: false}
- id: CIL-50
  engine: cilium
  title: enforcement mode never
  facts: [CI-28]
  options: {policyEnforcementMode: never}
  policies:
  - {kind: cilium, name: n, ns: us-east-1, spec: {endpointSelector: {}, ingressDeny: [{fromEntities: [all]}]}}
  flows:
  - {id: CIL-50a, src: ext, dst: a-db-0, proto: TCP, port: 80, verdict: allow, egress: not-policed, ingress: not-policed, facts: [CI-28], sure: true}
- id: CIL-51
  engine: cilium
  title: enforcement mode always
  facts: [CI-28]
  options: {policyEnforcementMode: always}
  policies: []
  flows:
  - {id: CIL-51a, src: a-plain, dst: a-db-0, proto: TCP, port: 80, verdict: deny, egress: default-deny, ingress: default-deny, facts: [CI-28, CI-02], sure: true}
- id: CIL-52
  engine: cilium
  title: specs list
  facts: [CI-29]
  policies:
  - {kind: cilium, name: n, ns: us-east-1, specs: [{endpointSelector: {matchLabels: {app: cockroachdb}}, ingress: [{fromEndpoints: [{matchLabels: {app: cockroachdb}}]}]}, {endpointSelector: {matchLabels: {app: tool}}, egress: [{toEndpoints: [{matchLabels: {app: spoof}}]}]}]}
  flows:
  - {id: CIL-52a, src: a-tool, dst: a-db-0, proto: TCP, port: 1, verdict: deny, egress: default-deny, ingress: default-deny, facts: [CI-29, CI-02], sure: true}
  - {id: CIL-52b, src: a-db-1, dst: a-db-0, proto: TCP, port: 1, verdict: allow, egress: default-allow, ingress: cilium/us-east-1/n/ingress/0, facts: [CI-29, CI-01], sure: true}
- id: CIL-53
  engine: cilium
  title: the intent of the seed on Cilium in three clusters
  facts: [CI-10, CI-11, CI-12]
  options: {policyDefaultLocalCluster: true}
  policies:
  - cil-a
  - cil-b
  flows:
  - {id: CIL-53a, src: a-db-0, dst: b-db-0, proto: TCP, port: 26257, verdict: allow, egress: ccnp/crdb/egress/1, ingress: ccnp/crdb/ingress/0, facts: [CI-10, CI-11, CI-12], sure: true}
  - {id: CIL-53b, src: a-db-0, dst: b-db-0, proto: TCP, port: 22, verdict: deny, egress: default-deny, ingress: default-deny, facts: [CI-10, CI-11, CI-12, CI-02], sure: true}
  - {id: CIL-53c, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: allow, egress: ccnp/crdb/egress/0, ingress: default-allow, facts: [CI-10, CI-11, CI-12, CI-01], sure: true}
  - {id: CIL-53d, src: b-plain, dst: a-db-0, proto: TCP, port: 26257, verdict: deny, egress: default-allow, ingress: default-deny, facts: [CI-10, CI-11, CI-12, CI-02], sure: true}
  - {id: CIL-53e, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: deny, egress: default-deny, ingress: not-policed, facts: [CI-10, CI-11, CI-12, CI-02], sure: true}
- id: CIL-54
  engine: cilium
  title: namespace NotIn in a clusterwide policy also matches the world up to 1.18
  facts: [CI-33]
  options: {policyDefaultLocalCluster: false}
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, egress: [{toEndpoints: [{matchExpressions: [{key: 'k8s:io.kubernetes.pod.namespace', operator: NotIn, values: [web]}]}]}]}}
  flows:
  - {id: CIL-54a, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: allow, egress: ccnp/w/egress/0, ingress: not-policed, facts: [CI-33], sure: false}
  - {id: CIL-54b, src: a-db-0, dst: a-plain, proto: TCP, port: 80, verdict: deny, egress: default-deny, ingress: default-allow, facts: [CI-33, CI-02], sure: false}
  - {id: CIL-54c, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: allow, egress: ccnp/w/egress/0, ingress: default-allow, facts: [CI-33, CI-01], sure: false}
- id: CIL-55
  engine: cilium
  title: the same from 1.19 and with an Exists term
  facts: [CI-33, CI-10]
  options: {policyDefaultLocalCluster: true}
  policies:
  - {kind: ccnp, name: w, spec: {endpointSelector: {matchLabels: {app: cockroachdb}}, egress: [{toEndpoints: [{matchExpressions: [{key: 'k8s:io.kubernetes.pod.namespace', operator: NotIn, values: [web]}, {key: 'k8s:io.kubernetes.pod.namespace', operator: Exists}]}]}]}}
  flows:
  - {id: CIL-55a, src: a-db-0, dst: ext, proto: TCP, port: 443, verdict: deny, egress: default-deny, ingress: not-policed, facts: [CI-33, CI-10, CI-02], sure: true}
  - {id: CIL-55b, src: a-db-0, dst: a-dns, proto: UDP, port: 53, verdict: allow, egress: ccnp/w/egress/0, ingress: default-allow, facts: [CI-33, CI-10, CI-01], sure: true}

