"""Verify that each cluster's policies select its database pods, and can identify remote ones (NET-POL)."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from meshproof import ClusterRef, PodRef, RegionRef, requirement
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.calico.network_sets import admitted_sets
from meshproof.analysis.policy.conformance.closed_world import evaluate_undeclared_flows
from meshproof.analysis.policy.conformance.misdirected import wrong_subjects
from meshproof.analysis.policy.conformance.observed import database_endpoints, database_pods, intent_of
from meshproof.analysis.policy.conformance.required import required_connections
from meshproof.analysis.policy.conformance.scope import regionless_name
from meshproof.analysis.policy.decide import unmodelled_policies
from meshproof.analysis.policy.model import (
    Direction,
    Endpoint,
    Policy,
    PolicyKind,
    PolicySnapshot,
)
from meshproof.analysis.policy.read import ApiObject, snapshot_from, snapshot_of
from meshproof.analysis.policy.selection import selected_directions
from meshproof.analysis.policy.sets import address_number, dual_stack_set
from meshproof.analysis.policy.undeclared.allowed import find_validation_error
from meshproof.analysis.policy.undeclared.search import restricted_directions
from meshproof.analysis.routing.settings import calico_setting
from meshproof.model.advice import Fix, FixKind
from meshproof.model.cni import Cni
from meshproof.model.facts import Gap, Inventory, Policies, PolicyEndpoint, RemoteEndpoints
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, grouped
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts, format_groups
from meshproof.model.plan import DATABASE, Plan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Findings, Setting, Verdict, conclude, not_applicable, not_tested
from meshproof.suites import skips

STAGED = frozenset({PolicyKind.STAGED_GLOBAL_NETWORK_POLICY})
"""Kinds that preview a policy without enforcing it."""

FEDERATION, NETWORK_SET, IDENTITY = "federation", "network-set", "identity"
_CAUSES = {
    FEDERATION: "the remote API server is unreachable, or the RemoteClusterConfiguration's credentials have expired",
    NETWORK_SET: "the set is maintained manually and pod addresses have changed",
    IDENTITY: "the agent has not synced the identities from the remote cluster's kvstore",
}

_NO_DATABASE = not_tested("", "needs the database section", opt_in=True)
_NO_DATABASE_ROLE = skips.not_tested_if(
    lambda plan: all(role.name != DATABASE for role in intent_of(plan).roles), "needs the policy section"
)
_NO_REGION_LABEL = skips.not_applicable_if(
    lambda plan: not intent_of(plan).region_label, "policy.region_label is empty"
)


def _nothing_to_protect(plan: Plan) -> Verdict | None:
    if plan.protects_database:
        return None
    if plan.database is None:
        return _NO_DATABASE
    is_excluded = not {"NET-POL", "NET-POL-014"}.isdisjoint(plan.scope.exclude)
    return not_tested("", "needs the policy section", opt_in=True) if is_excluded else None


def _database_is_declared(plan: Plan) -> Verdict | None:
    return not_applicable("", "the file declares the database") if plan.database or plan.protects_database else None


@requirement("NET-POL-014", supplementary=True, skip_if=[_database_is_declared], predicted_skip=lambda: _NO_DATABASE)
def test_no_database_is_left_out(plan: Plan, inventory: Inventory) -> Verdict:
    """Fail the gate if the file was written before the database was installed, and so asks nothing about it."""
    regions = [region.name for region in plan.regions if region.name in inventory.undeclared_database]
    if len(regions) < 2:  # a database within one cluster does not depend on the mesh
        return _NO_DATABASE
    verdict = not_tested("", f"needs the database section, because {format_list(regions)} run CockroachDB")
    return replace(verdict, remedy="draft the file again with `meshproof init --certs-dir DIR`")


@requirement("NET-POL-014", skip_if=[_nothing_to_protect])
def test_every_cluster_has_its_policy(plan: Plan, policies: Policies) -> Verdict:
    """Verify that each region's database pods are selected for ingress and egress (NET-POL-014)."""
    snapshot = snapshot_of(policies, plan)
    found = Findings(gaps=gap_findings(policies.gaps, "objects", "namespaces"))
    unread = {gap.region for gap in policies.gaps_in("objects", "namespaces")}
    for region in plan.regions:
        if region.name not in unread:
            found.add(_DatabaseSelection(plan, policies, snapshot).check(region.name))
    return conclude(
        expected=f"every cluster has {_directions(plan)} policy that selects its database pods",
        examined=len(plan.regions) - len(unread) if policies.objects or not found.gaps else 0,
        what="clusters",
        measured=format_groups(((policy.cluster, policy.name) for policy in snapshot.policies), "evaluated"),
        violations=found.violations,
        gaps=found.gaps,
    )


@dataclass(frozen=True)
class _DatabaseSelection:
    """Finds out whether a cluster's policies select its database pods, and if not, why.

    `snapshot` is the form of the facts in `policies` that the policy evaluator uses.
    """

    plan: Plan
    policies: Policies
    snapshot: PolicySnapshot

    def check(self, region: str) -> Findings:
        """Return the findings for the first database pod of a region that lacks a valid policy."""
        local = _enforced_policies(self.snapshot, region)
        found = Findings()
        has_pods = any(pod.region == region for pod in database_pods(self.plan, self.policies))
        if not (has_pods or self.plan.protects_database):  # nor does the file say which labels they would have
            return Findings(gaps=[Finding(ClusterRef(region), "database pods", "no pod has a planned name")])
        for pod in database_endpoints(self.plan, self.policies, region):
            selecting = [(policy, selected_directions(self.snapshot, policy, pod)) for policy in local]
            found.gaps = found.gaps or list(_invalid_policies(self.snapshot, region, selecting))
            covered = {direction for _, directions in selecting for direction in directions}
            missing = [direction for direction in _required_directions(self.plan) if direction not in covered]
            if missing:
                found.add(self._explain_missing_policy(pod, local, missing))
                break
        return found

    def _explain_missing_policy(self, pod: Endpoint, local: list[Policy], missing: list[Direction]) -> Findings:
        region = pod.cluster
        unmodelled = [next(unmodelled_policies(self.snapshot, pod, direction), None) for direction in missing]
        if all(unmodelled):
            return Findings(
                gaps=[Finding(ClusterRef(region), "policies of modelled kinds", f"{unmodelled[0]} may apply")]
            )
        uncovered = format_list(direction.value for direction in missing)
        is_absent = not local and not self.snapshot.ignored and not self._may_be_omitted(region)
        is_absent = is_absent and bool(self.snapshot.policies)
        subjects = (setting for _, setting in wrong_subjects(self.plan, self.policies, region))
        violation = Finding(
            ClusterRef(region),
            f"{_directions(self.plan)} policy that selects the database pods of {region}",
            self._describe_mismatch(local, pod) or f"no policy selects the database pod {pod.name} for {uncovered}",
            cause="policies are not replicated between clusters" if is_absent else None,
            setting=self._staged_policy(pod, missing) or next(subjects, None),
            refutes=None if Direction.INGRESS in missing else (),
        )
        if violation.setting:
            return Findings(violations=[violation])
        return Findings(violations=[self._with_policy_step(pod, violation)])

    def _with_policy_step(self, pod: Endpoint, violation: Finding) -> Finding:
        """Return a missing-policy violation with `SetupStep.POLICY` as the setup step to correct.

        It also gets a fix if the cluster is known to have none of the policies that select the database in other
        regions. Otherwise the step is marked as inferred, because the policy may exist and the pod's labels be wrong.
        """
        region = pod.cluster
        elsewhere = self._selecting_policies_elsewhere(region)
        local = {regionless_name(policy) for policy in self.snapshot.policies if policy.cluster == region}
        is_missing = (
            elsewhere and local.isdisjoint(map(regionless_name, elsewhere)) and not self._may_be_omitted(region)
        )
        if not (is_missing and self.plan.protects_database):  # only the file can say what a policy must allow
            return replace(violation, correction=Correction(SetupStep.POLICY, is_inferred=True))
        wanted = f"{_directions(self.plan)} policy that selects the database pods in {pod.namespace}"
        fix = Fix(FixKind.MISSING_POLICY, f"In {region}, apply {wanted}, {self._model(elsewhere)}.")
        where = f" in the namespace {pod.namespace}" if any(policy.namespace for policy in elsewhere) else ""
        missing = format_list(sorted({policy.name.replace(policy.cluster, region) for policy in elsewhere}))
        observed = f"{missing} not found{where}; {violation.observed}"
        return replace(violation, observed=observed, advice=fix, correction=Correction(SetupStep.POLICY))

    def _may_be_omitted(self, region: str) -> bool:
        return any(scope.may_omit_database_policy for scope in self.policies.scopes if scope.region == region)

    def _model(self, elsewhere: Sequence[Policy]) -> str:
        """Say what a new policy must allow: the same as those of `elsewhere` that agree with the environment file."""
        differing = self._regions_that_differ_from_file()
        models = [policy for policy in elsewhere if policy.cluster not in differing]
        if not models:
            return "and allows only DNS and the flows in `policy.allow` of the environment file"
        names, regions = sorted({policy.name for policy in models}), sorted({policy.cluster for policy in models})
        return f"like {format_list(names)} in {format_list(regions)}"

    def _regions_that_differ_from_file(self) -> set[str]:
        """Return the regions whose policies may allow more or less than `policy.allow`."""
        undeclared = evaluate_undeclared_flows(self.policies, self.plan, frozenset())[1]
        required = required_connections(self.policies, self.plan)
        denied = (*required.denied_from_database(), *required.denied_to_database(), *required.denied_to_dns())
        return {
            *(gap.region for gap in self.policies.gaps_in("objects", "endpoints", "namespaces")),
            *(excess.pod.cluster for excess in undeclared.excess),
            *(part.cluster for part in undeclared.unknown),
            *(end.region for connection in denied for end in (connection.source, connection.target)),
        }

    def _selecting_policies_elsewhere(self, region: str) -> list[Policy]:
        """Return the policies that select the first database pod of each other region."""
        return [
            policy
            for other in self.plan.others(region)
            for peer in database_endpoints(self.plan, self.policies, other.name)[:1]
            for policy in _enforced_policies(self.snapshot, other.name)
            if selected_directions(self.snapshot, policy, peer)
        ]

    def _staged_policy(self, pod: Endpoint, missing: list[Direction]) -> Setting | None:
        """Return the `kind` setting of a staged Calico policy that, if enforced, would select the pod; None if none.

        `missing` has the directions (ingress, egress) in which the pod lacks a policy; only these count.
        """
        for staged in self.policies.objects:
            if staged.region != pod.cluster or not staged.kind.startswith("Staged"):
                continue
            kind = staged.kind.removeprefix("Staged")
            enforced = ApiObject(staged.region, json.loads(staged.document) | {"kind": kind})
            for policy in snapshot_from(self.snapshot.engine, [enforced]).policies:
                if selected_directions(self.snapshot, policy, pod).intersection(missing):
                    setting = calico_setting(
                        staged.region,
                        staged.kind,
                        staged.name,
                        path="kind",
                        effect="is staged, so the policy selects the database pods but is not enforced",
                    )
                    return replace(setting, namespace=staged.namespace)
        return None

    def _describe_mismatch(self, local: list[Policy], pod: Endpoint) -> str:
        """Describe a cluster whose policies are absent, not enforced or meant for another region; or return ""."""
        if ignored := [
            f"{ignored.rule}: {ignored.explanation}"
            for ignored in self.snapshot.ignored
            if ignored.cluster == pod.cluster
        ]:
            return f"no enforced policy selects the database pods; not enforced: {format_list(ignored, limit=3)}"
        if not local and not any(
            scope.omitted_objects for scope in self.policies.scopes if scope.region == pod.cluster
        ):
            return "the cluster has no enforced policy"
        unused = [policy for policy in local if not selected_directions(self.snapshot, policy, pod)]
        return format_list(sorted(set(self._misplaced_policies(unused, pod.cluster))))

    def _misplaced_policies(self, local: list[Policy], region: str) -> Iterator[str]:
        for other in self.plan.others(region):
            pod = replace(database_endpoints(self.plan, self.policies, other.name)[0], cluster=region)
            for policy in local:
                if selected_directions(self.snapshot, policy, pod):
                    yield f"{policy.path} selects the labels of {other.name}"


def _enforced_policies(snapshot: PolicySnapshot, region: str) -> list[Policy]:
    return [policy for policy in snapshot.policies if policy.cluster == region and policy.kind not in STAGED]


def _required_directions(plan: Plan) -> tuple[Direction, ...]:
    return restricted_directions(plan) if plan.protects_database else (Direction.INGRESS,)


def _directions(plan: Plan) -> str:
    return format_list(direction.value for direction in _required_directions(plan))


def _invalid_policies(
    snapshot: PolicySnapshot, region: str, selecting: Iterable[tuple[Policy, frozenset[Direction]]]
) -> Iterator[Finding]:
    """Yield a finding for each invalid policy that covers a direction (ingress, egress) that no valid policy covers.

    `selecting` pairs each policy with the directions in which it selects the database pods.
    """
    covered: set[Direction] = set()
    invalid = []
    for policy, directions in selecting:
        if directions and (error := find_validation_error(snapshot, policy)):
            invalid.append((policy, directions, error))
        else:
            covered |= directions
    for policy, directions, error in invalid:
        if directions - covered:
            yield Finding(ClusterRef(region) + f": {policy.path}", "a valid policy", error)


@requirement("NET-POL-002", skip_if=[_NO_DATABASE_ROLE, _NO_REGION_LABEL])
def test_database_pods_have_region_label(plan: Plan, policies: Policies) -> Verdict:
    """Verify that database pods and their templates have the role and region labels (NET-POL-002)."""
    intent = intent_of(plan)
    pods = {(pod.region, pod.name): pod for pod in database_pods(plan, policies)}
    found = Findings(gaps=gap_findings(policies.gaps, "endpoints"))
    found.violations += _mislabelled_pods(plan, pods.values())
    found.add(_check_templates(plan, pods.values()))
    if not found.gaps:
        found.gaps += _regions_without_pods(plan, pods.values())
    return conclude(
        expected="database pods and any StatefulSet templates have the labels "
        f"{format_list(intent.labels(DATABASE, ''))} as planned",
        examined=len(pods),
        what="database pods",
        measured=format_counts(
            f"{intent.region_label}={dict(pod.labels).get(intent.region_label)}" for pod in pods.values()
        ),
        violations=found.violations,
        gaps=found.gaps,
    )


def _mislabelled_pods(plan: Plan, pods: Iterable[PolicyEndpoint]) -> Iterator[Finding]:
    for pod in pods:
        expected = intent_of(plan).labels(DATABASE, pod.region)
        if mismatches := _label_mismatches(expected, dict(pod.labels)):
            cause = "the pod has not been recreated from the current template"
            yield Finding(
                PodRef(pod.region, pod.name),
                _format_labels(expected),
                format_list(mismatches),
                cause=cause if _template_matches(pod, expected) else None,
            )


def _check_templates(plan: Plan, pods: Iterable[PolicyEndpoint]) -> Findings:
    """Check that the database pods' templates have the labels that the policy intent declares for the database.

    Pods of a region with the same mismatches share a finding.
    """
    intent = intent_of(plan)
    found = Findings()
    templates: dict[tuple[str, tuple[str, ...]], list[str]] = {}
    for pod in pods:
        if pod.database_controller not in ("", "StatefulSet"):
            continue  # an operator's custom resource has no template of a known form
        if pod.template_labels is None:
            subject = PodRef(pod.region, pod.name)
            found.gaps.append(Finding(subject, "a readable pod template", "its template could not be read"))
        elif mismatches := _label_mismatches(intent.labels(DATABASE, pod.region), dict(pod.template_labels)):
            templates.setdefault((pod.region, tuple(mismatches)), []).append(pod.name)
    found.violations += [
        Finding(
            f"the template of {format_list(sorted(names))} in " + RegionRef(region),
            _format_labels(intent.labels(DATABASE, region)),
            format_list(mismatches),
            cause="labels that are not in the template are lost when a pod is recreated",
        )
        for (region, mismatches), names in templates.items()
    ]
    return found


def _regions_without_pods(plan: Plan, pods: Iterable[PolicyEndpoint]) -> Iterator[Finding]:
    regions = {pod.region for pod in pods}
    for region in plan.regions:
        if region.name not in regions:
            yield Finding("database pods of " + RegionRef(region.name), "to be listed", "no pod has a planned name")


def _template_matches(pod: PolicyEndpoint, expected: Mapping[str, str]) -> bool:
    return pod.template_labels is not None and not _label_mismatches(expected, dict(pod.template_labels))


def _label_mismatches(expected: Mapping[str, str], actual: Mapping[str, str]) -> list[str]:
    return [
        f"{key}={actual[key]}" if key in actual else f"no label {key}{did_you_mean(key, actual)}"
        for key, value in expected.items()
        if actual.get(key) != value
    ]


def _format_labels(labels: Mapping[str, str]) -> str:
    return format_list(f"{key}={value}" for key, value in labels.items())


@requirement("NET-POL-016", needs=["policy"])
def test_remote_endpoints_are_known(plan: Plan, policies: Policies) -> Verdict:
    """Verify that federation, network sets or identities cover all remote database pods (NET-POL-016)."""
    remotes = grouped(((view.region, view.remote), view) for view in policies.remotes)
    unread = {gap.region for gap in policies.gaps_in("remotes", "endpoints")}
    sources = [(view.region, f"{view.remote} by {view.source}") for view in policies.remotes]
    found = Findings(gaps=gap_findings(policies.gaps, "remotes", "endpoints"))
    for local, remote in plan.ordered_pairs():
        views = remotes.get((local.name, remote.name), [])
        subject = "engine of " + RegionRef(local.name) + ", pods of " + RegionRef(remote.name)
        if views:
            found.add(_check_endpoint_sources(plan, policies, subject, views, pods_known=remote.name not in unread))
        elif _is_admitted_by_sets(plan, policies, local.name, remote.name):
            found.examined += 1
            sources.append((local.name, f"{remote.name} by {NETWORK_SET}"))
        elif unknown := _network_set_gaps(plan, policies, local.name, remote.name):
            found.gaps += (gap for gap in gap_findings(unknown) if gap not in found.gaps)
        elif local.name not in unread:
            cause = "the policy engine has only local endpoints, so remote pods match no selector"
            observed = "no federation, network set or identities for the remote cluster"
            found.violations.append(Finding(subject, "remote pods to be selectable by label", observed, cause=cause))
    return conclude(
        expected="every cluster's policy engine can identify the database pods of every other cluster",
        examined=found.examined,
        what="remote endpoint sources",
        measured=format_groups(sources),
        violations=found.violations,
        gaps=found.gaps,
    )


def _network_set_gaps(plan: Plan, policies: Policies, local: str, remote: str) -> list[Gap]:
    """Return the errors in reading the policies and pods of two regions; [] unless the CNI is Calico.

    Such an error may hide a network set in `local` for the pods of `remote`.
    """
    if plan.cni is not Cni.CALICO_BGP:
        return []
    return [gap for gap in policies.gaps_in("objects", "endpoints") if gap.region in (local, remote)]


def _check_endpoint_sources(
    plan: Plan, policies: Policies, subject: str, views: Sequence[RemoteEndpoints], *, pods_known: bool
) -> Findings:
    """Check that what a cluster knows of one remote cluster's pods (`views`) is in sync and has its database pods."""
    found = Findings(examined=len(views))
    if unsynced := [view for view in views if view.in_sync is False]:
        found.violations.append(_unsynced_finding(subject, unsynced))
        return found
    if pods_known:
        found.violations += _address_findings(plan, policies, views[0].remote, views, subject)
    if all(view.in_sync is None and view.source == FEDERATION for view in views):
        found.gaps.append(Finding(subject, "a federation sync status", views[0].detail or "no status reported"))
    return found


def _unsynced_finding(subject: str, unsynced: Sequence[RemoteEndpoints]) -> Finding:
    first = unsynced[0]
    on_nodes = f" on {format_list(view.node for view in unsynced)}" if first.node else ""
    observed = f"{first.source}{on_nodes} is not in sync: {first.detail or 'no reason reported'}"
    layer = Layer.CONTROL if first.source == FEDERATION else None
    has_own_reason = first.source == FEDERATION and first.detail
    return Finding(
        subject, "to be in sync", observed, cause=None if has_own_reason else _CAUSES[first.source], layer=layer
    )


def _is_admitted_by_sets(plan: Plan, policies: Policies, local: str, remote: str) -> bool:
    """Return whether Calico policy in `local` admits all database pods of `remote` through network sets.

    It does not matter by which label the database's policy selects the sets.
    """
    if plan.cni is not Cni.CALICO_BGP:
        return False
    target = database_endpoints(plan, policies, local)[0]
    sets = admitted_sets(snapshot_of(policies, plan), target, database_of(plan).sql_port)
    admitted = dual_stack_set(net for network_set in sets for net in network_set.nets)
    addresses = [pod.address for pod in database_pods(plan, policies) if pod.region == remote and pod.address]
    return bool(addresses) and all(address_number(address) in admitted for address in addresses)


def _address_findings(
    plan: Plan, policies: Policies, remote: str, views: Iterable[RemoteEndpoints], subject: str
) -> list[Finding]:
    """Return violations for missing and stale addresses of remote database pods."""
    pods = _addressed_in(remote, database_pods(plan, policies))
    others = [pod for pod in _addressed_in(remote, policies.endpoints) if pod not in pods]
    lacking: defaultdict[tuple[str, str], list[RemoteEndpoints]] = defaultdict(list)
    findings: list[Finding] = []
    for view in _merge_network_sets(views):
        if view.source == FEDERATION and not view.networks:
            continue  # Typha reports a sync status but no addresses
        if missing := _unlisted_pods(view, pods):
            lacking[view.source, format_list(f"{pod.name} ({pod.address})" for pod in missing)].append(view)
        elif view.source == NETWORK_SET:
            findings += _reassigned_addresses(subject, view, others)
    return [*findings, *_missing_addresses(subject, lacking)]


def _addressed_in(region: str, pods: Iterable[PolicyEndpoint]) -> list[PolicyEndpoint]:
    return [pod for pod in pods if pod.region == region and pod.address is not None]


def _unlisted_pods(view: RemoteEndpoints, pods: Iterable[PolicyEndpoint]) -> list[PolicyEndpoint]:
    return [pod for pod in pods if not any(pod.address in network for network in view.networks)]


def _reassigned_addresses(subject: str, view: RemoteEndpoints, others: Iterable[PolicyEndpoint]) -> Iterator[Finding]:
    """Report the pods that a network set lists although they are not database pods."""
    unrelated = [pod for pod in others if not pod.host_network and _lists_host(view, pod.address)]
    if unrelated:
        names = format_list(f"{pod.namespace}/{pod.name} ({pod.address})" for pod in unrelated)
        cause = "a former database pod address was reassigned, and the new pod inherits its access"
        yield Finding(subject, "only database pod addresses", f"{view.source} lists {names}", cause=cause)


def _missing_addresses(subject: str, lacking: Mapping[tuple[str, str], Sequence[RemoteEndpoints]]) -> Iterator[Finding]:
    """Yield findings for the addresses of remote database pods that a cluster's policy engine does not know.

    `lacking` maps (source such as "network-set", text naming the missing pods) to the engine's views that lack them.
    """
    for (source, absent), views in lacking.items():
        nodes = format_list(view.node for view in views if view.node)
        origin = f"{source} on {nodes}" if nodes else source
        yield Finding(subject, "all database pod addresses", f"{origin} lacks {absent}", cause=_CAUSES[source])


def _merge_network_sets(views: Iterable[RemoteEndpoints]) -> Iterator[RemoteEndpoints]:
    """Yield the views of remote endpoints, with those from network sets merged into one.

    A single network set may list only one pod, so the sets are complete only together.
    """
    sets = []
    for view in views:
        if view.source == NETWORK_SET:
            sets.append(view)
        else:
            yield view
    if sets:
        yield replace(sets[0], networks=tuple(network for view in sets for network in view.networks))


def _lists_host(view: RemoteEndpoints, address: object) -> bool:
    """Return whether the set lists the address as a /32. A wider CIDR includes other pods deliberately."""
    return any(network.prefixlen == network.max_prefixlen and address == network[0] for network in view.networks)
