NET-POL-002 on policy:
- violated: policies.endpoints[0] {database_controller=CrdbNode, template_labels=null}; policies.endpoints[1] {labels=[], template_labels=[]}
- violated: policies.endpoints[0] {labels=[], template_labels=null}
NET-POL-004 on policy:
- remark: policies.scopes added {region=us-east-1, namespaces=[], omitted_objects=2}
- inconclusive: policies.endpoints removed
NET-POL-005 on policy:
- remark: policies.namespaces[:2] {labels=[[istio.io/dataplane-mode, ambient]]}
- inconclusive: enforcement.trials[0] {outcome=dropped, received=false}; enforcement.participants[1] {healthy=false}
- met: enforcement.trials[0] copied {outcome=inconclusive, received=null}
- inconclusive: enforcement.trials[0] copied {source=5, outcome=inconclusive, received=null}
- violated: enforcement.trials[0] {outcome=prohibited, received=false}; enforcement.trials[4] {outcome=dropped, received=false}
NET-POL-007 on policy:
- inconclusive: enforcement.sweeps[0] {undecided=[1, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20], timed_out=true, seconds=9}
- inconclusive: enforcement.sweeps[0] {ports=[1, 26257], undecided=[1], timed_out=true}
- inconclusive: enforcement.sweeps[0] {first=8080, last=26257, reached=[]}
- met: enforcement.sweeps[0] {last=8079, reached=[]}
- met: enforcement.sweeps[0] {protocol=UDP, reached=[]}
- remark: enforcement.sweeps[0] {limited_by=the table is nearly full}
- inconclusive: enforcement.trials[8] {received=null}
- met: enforcement.trials[8] {received=null, outcome=prohibited}
- met: enforcement.trials[9] copied {target=5, received=null}
- violated: enforcement.trials[9] copied {target=5, received=null, outcome=refused}
NET-POL-011 on policy:
- inconclusive: enforcement.trials[mode=node-port] removed
- remark: enforcement.trials[mode=node-port] removed; enforcement.gaps added {region=us-east-1, subject=node, error=timeout, parts=[closed-node-ports, spoofing-disabled]}
- met: enforcement.sweeps[0] copied {source=4, target=5, reached=[]}
- inconclusive: enforcement.sweeps[0] copied {source=4, target=5, reached=[], undecided=[7]}
NET-POL-014 on policy:
- inconclusive: policies.objects removed; policies.gaps added {region=us-east-1, subject=policies, error=timeout}; policies.gaps copied {region=us-east-2}; policies.gaps[0] copied {region=us-west-1}
- violated: policies.objects[:2] removed; policies.gaps added {region=us-east-1, subject=policies, error=timeout}
- violated: policies.objects removed
NET-POL-015 on policy:
- inconclusive: enforcement.trials[mode=new-pod][0] {outcome=inconclusive, received=null}
- inconclusive: enforcement.trials[mode=new-pod][1] {control=false}
- violated: enforcement.trials[mode=new-pod][0] {outcome=dropped, received=false}
- inconclusive: enforcement.trials[before_labelling=True][0] {outcome=dropped, received=false}
- violated: enforcement.trials[before_labelling=True][0] {outcome=dropped, received=false, control=true}
- violated: enforcement.trials[10] copied {mode=labelled-later, before_labelling=true}; enforcement.trials[0] copied {mode=labelled-later, before_labelling=true}
- inconclusive: enforcement.trials[10] copied {mode=labelled-later, before_labelling=true, control=false}; enforcement.trials[0] copied {mode=labelled-later, before_labelling=true}
NET-POL-016 on policy:
- violated: policies.remotes[0] {in_sync=false}; policies.remotes[0] copied {source=identity, node=b, detail=second}
- violated: policies.remotes[0] {in_sync=false, source=identity, node=a, detail=first}
- inconclusive: policies.remotes[0] {in_sync=null}; policies.remotes[0] copied {detail=second}
- met: policies.remotes[0] {networks=[]}
- violated: policies.remotes[0] {networks=[]}; policies.remotes[0] copied {source=identity, node=a}
- met: policies.remotes[0] {source=network-set, in_sync=null, networks=[$plan.regions.1.pod_cidr]}
