"""Verify the database's namespaces and the role bindings of its ServiceAccount (DB-FORM)."""

from __future__ import annotations

from meshproof import ClusterRef, ObjectRef, requirement
from meshproof.analysis.formation.members import database_of
from meshproof.model.facts import (
    Workloads,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Verdict, conclude

SERVICE_ACCOUNT = "ServiceAccount"


@requirement("DB-FORM-021")
def test_namespaces_are_in_their_own_clusters_only(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-021: verify that each region's namespace exists only in its own cluster."""
    database = database_of(plan)
    planned = {region.name: database.namespace(region.name) for region in plan.regions}
    gaps = gap_findings(workloads.gaps, "namespaces")
    unobserved = {gap.region for gap in workloads.gaps if gap.concerns("namespaces")}
    existing = set(workloads.namespaces)
    violations = [
        Finding(ClusterRef(region), f"namespace {namespace}", f"namespace {namespace} not found")
        for region, namespace in planned.items()
        if (region, namespace) not in existing and region not in unobserved
    ]
    for region, namespace in sorted(existing):
        owners = [owner for owner, name in planned.items() if name == namespace and owner != region]
        if planned.get(region) != namespace and owners:
            observed = f"namespace {namespace}, which is planned for {owners[0]}"
            cause = "DNS queries for this namespace are forwarded to the other cluster"
            violations.append(Finding(ClusterRef(region), "no namespace of another region", observed, cause))
    return conclude(
        expected="each region's namespace is in its own cluster, and in no other",
        examined=len(plan.regions) - len(unobserved),
        what="clusters",
        measured=format_groups(existing & set(planned.items())),
        violations=violations,
        gaps=gaps,
        warnings=[
            f"the namespace of {region} is {namespace}: DNS zones and join lists must use that name"
            for region, namespace in planned.items()
            if region != namespace and not (database.domains or database.clusterset_ids)  # else those name the region
        ],
    )


@requirement("DB-FORM-023")
def test_role_bindings_name_the_namespace_in_use(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-023: verify that role bindings refer to the ServiceAccount in the database's namespace."""
    database = database_of(plan)
    accounts = dict(workloads.service_accounts)
    violations: list[Finding] = []
    examined = 0
    for binding in workloads.bindings:
        namespace = database.namespace(binding.region)
        names = {database.service_account, accounts.get(binding.region, database.service_account)}
        for subject in binding.subjects:
            if subject.kind != SERVICE_ACCOUNT or subject.name not in names:
                continue
            examined += 1
            if (subject.namespace or binding.namespace) != namespace:
                observed = f"{subject.namespace or 'no namespace'}{did_you_mean(subject.namespace, [namespace])}"
                cause = "the manifest was written for another namespace and grants the database pods nothing"
                location = ObjectRef(
                    binding.region, f"{'RoleBinding' if binding.namespace else 'ClusterRoleBinding'} {binding.name}"
                )
                violations.append(Finding(location, f"{subject.name} in namespace {namespace}", observed, cause))
    return conclude(
        expected="role bindings of the database's service account name the namespace it runs in",
        examined=examined,
        what="role binding subjects",
        measured=format_groups(
            (each.name, subject.namespace) for each in workloads.bindings for subject in each.subjects
        ),
        violations=violations,
        gaps=gap_findings(workloads.gaps, "bindings", "service_accounts"),
        warnings=[
            f"the database's pods of {region} run as {account}, not as {database.service_account}"
            for region, account in workloads.service_accounts
            if account != database.service_account
        ],
    )
