MESH-CP-001 on calico:
- violated: components.components[1] {desired=0, ready=0, message=scaled}
- violated: components.components[1] {ready=null}
- violated: components.components[1] {healthy=false}
- violated: components.components[0] {healthy=false, message=BGP is down}
- met: components.components[1] {healthy=null}
- met: components.components[1] {desired=null, ready=null}
- inconclusive: components.components[1] {healthy=null, desired=null, ready=null}
- violated: components.components[1] removed
- met: components.components[name=calico-typha][:2] removed
- met: plan.regions[2] removed; components.components[1] removed
- violated: components.components[1] copied {name=calico-kube-controllers, ready=0}
- violated: components.components[0] {ready=2}; inventory.pods[0] {labels=[[k8s-app, calico-node]], ready=false}
- met: components.components {version=v3.33.0}
- remark: components.components {version=v3.34.0}
- met: plan.cni_settings {encapsulation=ipip}; components.components {version=v3.32.9}
- remark: plan.cni_settings {encapsulation=ipip}; components.components {version=v3.33.0}
- met: plan.cni_settings {encapsulation=ipip, bgp=none}; components.components {version=v3.33.0}
MESH-CP-001 on cilium:
- met: components.components {version=1.20.9}
- remark: components.components {version=1.21.0}
MESH-CP-002 on cilium:
- violated: federation.remotes[0] {connected=false, message=''}
- violated: federation.remotes[2:6] removed; federation.remotes[0] {connected=false}
- violated: federation.remotes[4:6] removed; federation.remotes[0] {connected=false, reconnect_error=no such host}
- violated: federation.remotes[0] {reconnect_error=connection refused}
- violated: federation.remotes[:6] removed
- inconclusive: federation.remotes[:6] removed; federation.gaps added {region=$plan.regions.0.name, subject=agents, error=timeout, parts=[remotes]}
- violated: federation {remotes=[], settings=[], nodes=[]}
MESH-CP-003 on cilium:
- met: federation.contents[0] copied {owner=other, cached=true}
- met: federation.contents[0] copied {owner=other, entries=0}
- violated: federation.contents[0] copied {owner=crdb-cilium-east}
- violated: federation.contents[:3] removed; federation.contents[:3] {entries=0}
MESH-CP-004 on cilium:
- violated: federation.trials[0] {allowed=false, detail=no role}
- inconclusive: federation.trials[0] removed
- inconclusive: federation.trials[1] removed
- inconclusive: federation.trials[1] copied {}; federation.trials[1] {allowed=null, detail=timeout}
- violated: federation.trials[1] copied {allowed=null}; federation.trials[1] {allowed=true}
MESH-CP-005 on cilium:
- inconclusive: federation.trials[credential=plain] removed
- inconclusive: federation.trials[credential=plain] {allowed=null, detail=timeout}
- inconclusive: federation.trials {allowed=false, detail=denied}
- met: federation.trials[credential=plain][0] {allowed=null}
- violated: federation.trials[credential=plain] {allowed=true}; federation.trials[credential=plain][2] {detail=answered}
MESH-CP-006 on cilium:
- violated: federation.certificates[region=westus] {lifetime=31536000, remaining=86400}
- inconclusive: federation.certificates[0] {verified=null, problem=timeout}
- violated: federation.certificates[0] removed; federation.certificates[0] {verified=false, out_of_date=true}
- violated: federation.certificates[0] {verified=false, names=[], issuer=''}
MESH-CP-008 on cilium:
- violated: federation.settings[0] {host=''}
- violated: federation.settings[0] {port=0}
- met: federation.settings[0] {credentials=[ca, token]}
- violated: federation.settings[0] {credentials=[token]}
- violated: federation.settings[0] {credentials=null}; federation.settings[1] {credentials=[]}
- met: federation.settings[0] copied {remote=$plan.regions.0.cluster_name}
MESH-CP-012 on cilium:
- inconclusive: federation.connects[0] {outcome=inconclusive, detail=no agent}
- violated: federation.connects[0] {outcome=refused}
- met: federation.connects[0] copied {remote=$plan.regions.0.cluster_name, outcome=refused}
MESH-CP-014 on calico:
- remark: components.components[1] {version=v3.25.0}
- violated: components.components[1] {version=v3.26.0}
- violated: components.components[1] {version=v4.24.5}
- inconclusive: components.components[1] {version=master}
- inconclusive: components.components {version=master}; components.components[1] {version=latest}
- violated: components.datapaths[0] {port=null, vni=null}
MESH-CP-015 on calico:
- remark: configuration.peerings[0] {authenticated=false}
- violated: routing.sessions[0] copied {peer_address=10.0.1.1}
- met: routing.sessions[0] copied {peer_address=10.0.1.1}; configuration.peerings[1] copied {peer_ip=10.0.1.1}
- violated: routing.sessions[2] copied {peer_address=10.0.1.1}; configuration.peerings[1] copied {peer_ip=10.0.1.1}
- met: configuration.peerings[0] removed; configuration.identities[0] {full_node_mesh=true}
- violated: configuration.peerings[0] removed; configuration.identities[1] {full_node_mesh=true}
- violated: configuration.peerings[1] removed; configuration.identities {full_node_mesh=true}
- violated: configuration.peerings[1] {node_selector='('}
- met: configuration.peerings[1] {node=us-east-1-node-1}
- violated: configuration.peerings[1] {node=us-east-1-node-2}
- violated: routing.sessions[0] {peer_address=null, state=Down}
- violated: routing.sessions[0] {state=Idle}
MESH-CP-015 on cilium:
- met: federation.health[0] {reachable=false}
- inconclusive: federation.health[1] {reachable=null}
- violated: federation.health[1] removed
- met: federation {health_age=30}
MESH-CP-017 on calico:
- violated: inventory.nodes[0] {annotations=[[flannel.alpha.coreos.com/a, x], [flannel.alpha.coreos.com/b, x]]}
MESH-CP-018 on cilium:
- remark: federation.services[0] {keeps_stale_backends=true}
- violated: federation.services[0] {annotated=false}
- violated: federation.services[0] {backends=[]}
- violated: federation.services[0].backends[1:] removed
- violated: federation.services[0].backends[2] removed
- met: federation.services[0].backends[2] removed; federation.services[2] {shared=false}
- violated: federation.services[0] {backends=[[$plan.regions.0.cluster_name, 1], ['', 1]]}
- not-tested: federation.services removed
- not-tested: federation.balance {known=[]}
- violated: federation.balance[0].served_by[2] removed; federation.balance[0] {failed=5, detail=timeout}
- violated: federation.balance[0].served_by[2] removed; federation.balance[0].known[2] removed
- met: federation.balance[0].served_by[2] removed; federation.balance[0].direct[2] removed
- met: federation.balance[0].served_by[1:] removed; federation.remotes[:2] {ready=false}
MESH-CP-019 on cilium:
- violated: inventory.nodes[:3] {labels=[]}
- inconclusive: inventory.nodes[:3] {conditions=[]}
- violated: inventory.nodes[0] copied {name=extra, labels=[[node-role.kubernetes.io/master, '']], conditions=[]}
- met: inventory.nodes[0] copied {name=extra}
- violated: inventory.nodes[0] copied {name=extra, ready=false}
