"""DNS: name resolution while DNS servers and database pods are restarted or unavailable."""

from datetime import timedelta

from meshproof import Plan, Verdict, requirement
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.kube.cluster import Cluster
from meshproof.model import disruption
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.dns_outage import RESOLVER_TIMEOUT, DnsOutage
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence

MONITOR_DURATION = timedelta(seconds=1.5)
"""How long name resolution is monitored: long enough for more than one sample per observer."""


@requirement("NET-DNS-011", needs=["database-pods"], disrupts=disruption.DELETE_DATABASE_POD)
def test_recreated_pod_resolves_to_new_ip(
    plan: Plan, fleet: Fleet, churn: PodChurn, nameservers: DnsOutage, evidence: Evidence
) -> Verdict:
    has_data = Capability.DATABASE_WORKLOAD in fleet.effective_capabilities
    if has_data and (no_login := missing_capability_verdict(fleet, frozenset({Capability.DATABASE}))):
        return no_login  # only the database can tell whether it can spare a node
    region, budget = plan.regions[0].name, plan.budgets.dns_change
    observers = churn.remote_observers(outside=region)
    name, address = nameservers.member(region)
    # A forwarder may still consider an upstream unhealthy after a previous disruption.
    control = nameservers.resolves_to(name, [address] if address else [], timeout=RESOLVER_TIMEOUT)
    subject = f"{name} at {address}"
    if address is None:
        churn.record_gap(region, name, "the pod is missing or has no IP")
    elif churn.check_baseline(region, observers, control, what=subject):
        name, old, new = nameservers.recreate_member(region)
        if old == new:
            churn.remark(f"{name} was recreated with the same IP {old}, so no record changed")
        cause = "a stale record is cached for too long, or the pod's own cluster has not published the new IP"
        check = nameservers.resolves_to(name, [new])
        churn.await_convergence(f"{name} at {new}", observers, check, appears=True, budget=budget, cause=cause)

    churn.save_evidence(evidence)
    expected = f"a recreated pod resolves to its address in the other clusters within {budget.total_seconds():g} s"
    return check_convergence(expected, churn.history)


@requirement("NET-DNS-014", disrupts=disruption.DELETE_DNS_POD)
def test_resolution_survives_server_loss(
    plan: Plan, churn: PodChurn, nameservers: DnsOutage, evidence: Evidence
) -> Verdict:
    region = plan.regions[-1].name
    observers, check = churn.remote_observers(outside=region), nameservers.forwards_to(region)
    subject = f"resolution of the zone of {region}"
    if churn.check_baseline(region, observers, check, what=subject):
        nameservers.restart(region, only_one=True)
        cause = "queries are still sent to the deleted server"
        churn.watch([(subject, observers, check)], duration=MONITOR_DURATION, cause=cause)

    churn.save_evidence(evidence)
    expected = f"the other clusters resolve names of {region} while one of its DNS servers is down"
    return check_convergence(expected, churn.history)


@requirement("NET-DNS-015", disrupts=disruption.STOP_DNS)
def test_local_names_survive_remote_dns_outage(
    plan: Plan, churn: PodChurn, nameservers: DnsOutage, evidence: Evidence
) -> Verdict:
    region = plan.regions[-1].name
    observers, check = churn.remote_observers(outside=region), nameservers.resolves_within_budget()
    subject = "local and external names"
    if pods := nameservers.unaffected_servers(region):
        churn.record_gap(region, "DNS outage", f"set dns.namespace and dns.deployment to the Deployment of {pods[0]}")
    elif churn.check_baseline(region, observers, check, what=subject):
        with nameservers.stopped(region):
            cause = f"these names are forwarded to {region}, or timeouts of its DNS delay other queries"
            churn.watch([(subject, observers, check)], duration=MONITOR_DURATION, cause=cause)
        nameservers.settle(observers, nameservers.forwards_to(region), within=plan.budgets.dns_change)

    churn.save_evidence(evidence)
    limit = plan.budgets.dns_answer.total_seconds()
    expected = f"local and external names resolve within {limit:g} s while the DNS of {region} is down"
    return check_convergence(expected, churn.history)


@requirement("NET-DNS-016", disrupts=disruption.DELETE_ALL_DNS_PODS)
def test_forwarding_survives_server_restart(
    plan: Plan, churn: PodChurn, nameservers: DnsOutage, evidence: Evidence
) -> Verdict:
    region, budget = plan.regions[0].name, plan.budgets.dns_change
    observers = churn.probe_pods(on_host=False, inside=region)[-1:]
    check = nameservers.forwards_to(*(other.name for other in plan.others(region)))
    subject = f"resolution of remote zones in {region}"
    if churn.check_baseline(region, observers, check, what=subject):
        servers_ready = nameservers.restart(region)

        def recovered(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            ready, detail = servers_ready(cluster, observer)
            return check(cluster, observer) if ready else (ready, detail)

        cause = "the stored Corefile is invalid or differs from the one that the old servers had loaded"
        churn.await_convergence(
            f"{subject} after restart", observers, recovered, appears=True, budget=budget, cause=cause
        )

    churn.save_evidence(evidence)
    expected = f"forwarding recovers within {budget.total_seconds():g} s after the DNS servers of {region} restart"
    return check_convergence(expected, churn.history)
