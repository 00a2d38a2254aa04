# In seconds: injecting 10, effective 10.5, healing 50, healed 51, recovered 53, ended 65. us-east-1 is the target.
# The other regions fail over from 10.1 to 14.1. Each region writes and reads twice a second.
DB-SURV-001 on pod-loss:
- remark: plan.budgets {rto=4.5}
- violated: plan.budgets {rto=3.5}
- remark: outages.events[milestone=steady] {at=7.5}
- inconclusive: outages.events[milestone=steady] {at=8}
- remark: outages.readiness[at=48.0] {ready=true}
- inconclusive: outages.readiness[at=47.0] {ready=true}
- remark: outages.operations[op_type=read] {node_region=us-east-1}; outages.operations[op_type=read][invoked=10.5..50] {node_region=us-east-2}
- inconclusive: outages.operations[op_type=read][invoked=20..21] {node=n1, node_region=us-east-1}
DB-SURV-002 on partition:
- remark: outages.paths[at=12.0] {at=12.5, answered=true}; outages.paths[at=48.0] {answered=true}
- inconclusive: outages.paths[at=13.0] {answered=true}
- remark: outages.paths[at=1.0] {held=flowing}; outages.paths[at=49.0] {held=stalled}
- inconclusive: outages.paths[at=0.0] {held=flowing}; outages.paths[at=49.0] {held=stalled}
- inconclusive: outages.paths[at=1.0] {held=flowing}; outages.paths[at=50.0] {held=stalled}
DB-SURV-003 on partition:
- violated: outages.operations[region=us-east-1][op_type=append][invoked=20..22] {result=ok, node=n1}
- met: outages.operations[region=us-east-1][invoked=10.5] {result=ok}; outages.operations[region=us-east-1][invoked=49.5] {result=ok, completed=50}
- met: outages.operations[invoked=0..7.5] removed; outages.operations[invoked=12.5..50] removed
- inconclusive: outages.operations[invoked=0..8] removed; outages.operations[invoked=10.0] {completed=10}
- inconclusive: outages.operations[invoked=12..50] removed
- inconclusive: outages.operations[region=us-east-1][invoked=11..50] {node_region=us-east-1, completed=50}
- violated: outages.readiness {ready=true}; outages.readiness[at=49.0] {ready=null}
- inconclusive: outages.readiness {ready=true}; outages.readiness[at=48..50] {ready=null}
- inconclusive: outages.readiness[at=0..10] removed
- inconclusive: outages.readiness[at=11..50] {at=10.5}
- inconclusive: outages {readiness=[], before=[]}
DB-SURV-004 on pod-loss:
- met: plan.budgets {rejoin=2}
- violated: plan.budgets {rejoin=1.9}
- violated: plan.budgets {rejoin=14}; outages.events[milestone=recovered] removed
- inconclusive: plan.budgets {rejoin=15}; outages.events[milestone=recovered] removed
- inconclusive: plan.budgets {rejoin=14}; outages.events[milestone=recovered] removed; outages.paths[at=51..99] removed; outages.operations[invoked=51..99] removed
- remark: outages.operations[region=us-east-2][op_type=read][invoked=52..56] {result=failed}
- inconclusive: outages.finals[0] {stale=true}
DB-SURV-006 on quorum-loss:
- met: plan.budgets {rejoin=0.2}
- violated: plan.budgets {rejoin=0.05}
- met: outages.operations[op_type=append][invoked=53.5..99] {result=unknown}
- inconclusive: outages.operations[op_type=append][invoked=53..99] {result=unknown}
- violated: outages.operations[op_type=append][invoked=51..99] {result=unknown}; plan.budgets {rejoin=14}
- inconclusive: outages.operations[op_type=append][invoked=51..99] {result=unknown}; plan.budgets {rejoin=15}
- inconclusive: outages.events added {milestone=healing-remainder, at=51}
DB-SURV-009 on routing-restart:
- met: outages.paths[at=20.0] {answered=false}
- violated: outages.paths[at=20..22] {answered=false}; outages.paths[at=10.0] {answered=false}; outages.paths[at=50.0] {answered=false}
- met: outages.paths[at=0..10] {answered=false}; outages.paths[at=20..30] {answered=false}
- met: outages.paths[at=2..8] {answered=false}; outages.paths[at=49..60] {answered=false}
- inconclusive: outages.paths[at=20..23] {answered=false, delayed=[21, 21.6]}
- violated: outages.paths[at=20..23] {answered=false, delayed=[21, 21.5]}
- violated: outages.operations[invoked=9.5] {result=failed, code='08006', completed=10}
- met: outages.operations[invoked=49.5] {result=failed, code='08006', completed=50}
- met: outages.operations[invoked=20.0] {result=failed, code='40001'}
- violated: outages.operations[invoked=20.0] {result=unknown, code='40003'}
- violated: outages.operations[invoked=20.0] {result=failed, message=an error of some other kind}; outages.paths[0] {delayed=[19, 20]}
- inconclusive: outages.operations[invoked=20.0] {result=failed}; outages.paths[0] {delayed=[20, 21]}
- inconclusive: outages.operations[invoked=20..24] removed
- inconclusive: outages.operations[invoked=2..6] {result=failed, code='40001'}
DB-SURV-010 on pod-loss:
- violated: outages.before[1] removed; outages.before {restarts=1}; outages.after {restarts=3}
- violated: outages.after[1] {name=other}
- inconclusive: outages.after[1] removed
DB-SURV-013 on shutdown:
- met: outages.ends {seconds=60}
- met: outages.ends {seconds=0}
- violated: outages.ends {seconds=61}
- violated: outages.ends {seconds=60, exit_code=1}
- violated: outages.ends {exit_code=137}
- inconclusive: outages.ends {seconds=null}
DB-SURV-014 on pod-loss:
- violated: plan.budgets {rto=39.5}; outages.operations[invoked=0..8] removed; outages.operations[invoked=13.5..50] removed
- inconclusive: plan.budgets {rto=40}
- inconclusive: outages.operations[invoked=0..8.5] removed
- remark: outages.operations[invoked=20..22.5] {result=ok}
- inconclusive: outages.operations[invoked=20..22] {result=ok}; outages.operations[invoked=49.5] {result=ok, completed=50}
