"""`meshproof doctor`: check the prerequisites of a run and predict its coverage, without a lasting change."""

import json
import shlex
import textwrap
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, replace
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path

import click

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.measure import coverage_remarks
from meshproof.cli.coverage import predict_coverage, tier_coverage
from meshproof.cli.output import StatusLine, json_option
from meshproof.gathering.dry_run import Diagnostic, check_admission
from meshproof.gathering.on_demand import check_database
from meshproof.gathering.unreachable import find_unreachable
from meshproof.judge.answers import Answer
from meshproof.judge.gate import EXIT_UNDECIDED, EXIT_VIOLATED, Gate
from meshproof.judge.results import RequirementResult, RunResults
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.model.catalogue import FILE, load_catalogue
from meshproof.model.decision import Context, decide_verdict
from meshproof.model.facts import COCKROACHDB, Policies
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan
from meshproof.model.tier import Tier
from meshproof.model.unreachable import UnreachableCluster, lost_regions
from meshproof.model.verdict import Outcome, Status
from meshproof.probes import preflight
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision import provider
from meshproof.provision.addons.stage import check_design
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.sections.provider import ProvisionedSettings
from meshproof.provision.errors import ProvisionError
from meshproof.provision.extras import extras_for, has_extra, missing_extra
from meshproof.provision.progress import NoProgress
from meshproof.provision.providers.attach import AttachProvider, planned_fleet
from meshproof.reporting.answers import answer_questions
from meshproof.reporting.model import AnswerEntry
from meshproof.reporting.terminal import format_answers
from meshproof.scenarios.survival.experiments import OutageSelection
from meshproof.suites.policy import test_coverage

_HEADINGS = {
    "tested": "Would be tested",
    "conditional": "Depends on what the run observes",
    "not-tested": "Would not be tested",
    "not-applicable": "Not applicable",
}
_PREDICTIONS = {Answer.YES: "tested", Answer.PARTLY: "partly", Answer.NOT_TESTED: "not-tested"}
_HAS_POLICY = "NET-POL-014"
_WIDTH = 120
_COLOURS = {"ok": "green", "warning": "yellow", "error": "red"}


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--offline", is_flag=True, help="Only validate FILE. Needs no credentials, and contacts no cluster.")
@click.option("--no-database", is_flag=True, help="Do not try CockroachDB's statements, so that no pod is created.")
@click.option("--disruption", is_flag=True, help="Assume `run --allow-disruption`. Nothing is disrupted.")
@click.option("--outages", type=click.Choice(["needed", "all"]), default="needed", help="As for `run`.")
@click.option("--outage", metavar="NAME", multiple=True, help="Check the permissions for only this outage.")
@click.option("--gate", "level", type=click.Choice(["must", "all"]), default="must", help="As for `run`.")
@click.option("-v", "--verbose", is_flag=True, help="List the ids of the requirements, and why some do not apply.")
@json_option
def doctor(
    *,
    file: Path,
    offline: bool,
    no_database: bool,
    disruption: bool,
    outages: str,
    outage: tuple[str, ...],
    level: str,
    verbose: bool,
    as_json: bool,
) -> int:
    """Check API access, RBAC, pod admission, network policy and SQL, and show what a run of FILE would test.

    Probe pods are created only to read from CockroachDB and to ask about an unreachable cluster. Exits with 4 if a
    prerequisite is missing, otherwise with the gate's code for a run that finds no violation.
    """
    if offline:
        _validate(file, as_json=as_json)
        return 0
    with StatusLine(str(file)) as status:
        status.stage("checking the clusters")
        environment = load_environment(file)
        fleet = connect_reachable(environment, may_create_pods=not no_database)
        if disruption or outage:
            fleet = OutageSelection(names=outage).restrict(provider.allow_disruption(fleet, fleet.plan.name))
        with closing(Clusters(fleet, "doctor")) as clusters:
            diagnostics, policies = _examine(clusters, shlex.quote(str(file)))
        if not no_database and _can_query(fleet) and not _has_error(diagnostics):
            status.stage("trying the database's statements")
            diagnostics["CockroachDB"] = check_database(fleet, verbose=verbose)
    results = predict_coverage(fleet, all_outages=outages == "all", policies=policies)
    tiers = tier_coverage(fleet, all_outages=outages == "all")
    gate = Gate(results, level, fleet.plan.scope, fleet.plan.waivers, datetime.now(UTC).date())
    if local := list(_check_file(environment, fleet, gate)):
        diagnostics[str(file)] = local
    failed = _has_error(diagnostics)
    if unprotected := unprotected_database(fleet.plan, policies, gate.today) if policies else []:
        diagnostics["Network policy"] = unprotected
    answers = predict_answers(results, fleet.plan, fleet.effective_capabilities, shlex.quote(str(file)))
    if as_json:
        added = [{"name": str(tier), "grants": tier.grants, "adds": ids} for tier, ids in tiers.items()]
        data = _as_data(diagnostics, gate, answers) | {"tier": str(fleet.tier), "tiers": added}
        click.echo(json.dumps(data, indent=2))
    else:
        click.echo("\n".join(_format_answers(answers)))
        click.echo("\n".join([*_format_diagnostics(diagnostics), *_format_tiers(tiers, fleet.tier)]))
        click.echo(
            "\n".join([*_format_coverage(gate, verbose), _summary(gate, failed, fleet.unreachable, unprotected)])
        )
    if failed:
        return ProvisionError.exit_code
    if fleet.unreachable:
        return EXIT_VIOLATED if lost_regions(fleet.unreachable) else EXIT_UNDECIDED
    return EXIT_VIOLATED if unprotected else gate.exit_code


def _validate(file: Path, *, as_json: bool) -> None:
    """Validate an environment file offline and print the diagnostics. Raises ProvisionError if it is invalid.

    The validation covers the keys, CIDRs and waivers, but not the other files that the environment file refers to.
    """
    environment = load_environment(file, kubeconfigs=False)
    if isinstance(environment.provider, ProvisionedSettings):
        check_design(environment, files=False)
    design = f"{pluralize(len(environment.regions), 'region')}, {environment.cni.value}"
    valid = Diagnostic("ok", f"{environment.name} is valid: {design}, provider {environment.provider.kind}")
    diagnostics = {str(file): [valid, *_check_extras(environment)]}
    if as_json:
        click.echo(json.dumps({"diagnostics": _list_diagnostics(diagnostics)}, indent=2))
    else:
        click.echo("\n".join(_format_diagnostics(diagnostics)), nl=False)


def _check_extras(environment: Environment) -> list[Diagnostic]:
    missing = (extra for extra in extras_for(environment) if not has_extra(extra))
    return [Diagnostic("warning", str(missing_extra(extra))) for extra in missing]


def _has_error(diagnostics: Mapping[str, Sequence[Diagnostic]]) -> bool:
    return any(diagnostic.level == "error" for group in diagnostics.values() for diagnostic in group)


def _can_query(fleet: Fleet) -> bool:
    has_login = fleet.database is not None and database_of(fleet.plan).engine == COCKROACHDB
    if fleet.unreachable:  # the errors of its members would be taken for missing privileges
        return False
    return has_login and Capability.PROBE_PODS in fleet.effective_capabilities


def connect_reachable(environment: Environment, *, may_create_pods: bool = True) -> Fleet:
    """Return the fleet without the attached clusters that do not respond, and name those on stderr."""
    if environment.provider.kind != "attach":
        return connect_existing(environment)
    say = partial(click.echo, err=True)
    fleet = planned_fleet(environment)
    unreachable = find_unreachable(fleet if may_create_pods else replace(fleet, tier=Tier.READ_ONLY), say)
    for cluster in unreachable:
        say(f"{cluster}; going on without it")
    return AttachProvider(unreachable=unreachable).connect(environment, NoProgress())


def connect_existing(environment: Environment) -> Fleet:
    """Return the fleet of attached clusters or a named lab. Raises `ProvisionError` for other providers."""
    settings = environment.provider
    if settings.kind == "attach":
        return AttachProvider().connect(environment, NoProgress())
    if settings.kind == "lab" and settings.name:  # `up` only looks up a named lab
        return provider.provider_for(environment).up(environment, folder=Path(), progress=NoProgress())
    raise ProvisionError(
        f"provider {settings.kind} creates its own clusters",
        where=environment.name,
        expected="existing clusters: provider attach, or a named lab",
        remedy="pass --offline; use `meshproof lab up` for a lab, and `meshproof provision` for other providers",
    )


def _examine(clusters: Clusters, file: str) -> tuple[dict[str, list[Diagnostic]], Policies | None]:
    """Check access and admission in each cluster; return the diagnostics by region, and any network policies read."""
    diagnostics = {
        cluster.region: [
            Diagnostic(
                "ok",
                f"API server {cluster.server} ({cluster.version})" + (f" as {cluster.user}" if cluster.user else ""),
            )
        ]
        if cluster.version
        else []
        for cluster in preflight.identify_clusters(clusters)
    }

    def examine(cluster: Cluster) -> None:
        found = diagnostics[cluster.region]
        preflight.require_permissions(clusters, cluster, file)
        found.append(Diagnostic("ok", "required RBAC permissions"))
        for rule in preflight.denied_optional_rules(clusters, cluster):
            command = preflight.permission_remedy(clusters.fleet, cluster.region, file)
            found.append(Diagnostic("warning", f"may not {rule}, needed {rule.purpose}; run {command}"))
        preflight.check_namespaces(clusters, cluster)
        found += dict.fromkeys(check_admission(clusters.fleet, cluster))

    for cluster in clusters.unreachable:
        diagnostics[cluster.region].append(
            Diagnostic("warning", f"{cluster.observed}\n  remedy    {cluster.next_check.text}")
        )
    accessible = []
    for region, error in clusters.each_reachable(examine):
        if isinstance(error, ProbeError):
            diagnostics[region].append(Diagnostic("error", redact(str(error)).removeprefix(f"{region}: ")))
        else:
            accessible.append(region)
    has_probes = Capability.PROBE_PODS in clusters.fleet.effective_capabilities
    if not accessible or not (has_probes or clusters.fleet.plan.database):
        return diagnostics, None
    policies = read_policies(clusters)
    if has_probes:
        traffic = ProbeTraffic(clusters.fleet, policies)
        for region in accessible:
            diagnostics[region] += _check_traffic(traffic, region, preflight.grant_command(region, file))
    return diagnostics, policies


def unprotected_database(plan: Plan, policies: Policies, today: date) -> list[Diagnostic]:
    """Return an error for each cluster in which the database's lack of a network policy would fail a run."""
    context = Context(load_catalogue().get(_HAS_POLICY), plan.waivers, today)
    verdict, _ = decide_verdict(test_coverage.test_every_cluster_has_its_policy(plan, policies), context)
    return [
        Diagnostic(
            "error", redact(f"a run would fail {_HAS_POLICY}: {each.setting or f'{each.subject}: {each.observed}'}")
        )
        for each in verdict.violations
        if each.status is Status.FAILS
    ]


def _check_traffic(traffic: ProbeTraffic, region: str, command: str) -> list[Diagnostic]:
    if gap := traffic.unread(region):
        return [Diagnostic("warning", redact(f"network policy was not read, and may deny the probes: {gap.error}"))]
    found = []
    for obstacle in traffic.obstacles(region):
        fails_run = obstacle.fatal or obstacle is traffic.client_obstacles.get(region)
        found.append(Diagnostic("error" if fails_run else "warning", obstacle.describe(command)))
    return found or [Diagnostic("ok", "network policy allows the probes")]


def _check_file(environment: Environment, fleet: Fleet, gate: Gate) -> Iterator[Diagnostic]:
    if fleet.database:
        yield from (Diagnostic("warning", remark) for remark in coverage_remarks(fleet.plan))
    elif fleet.plan.database and "database.access" in fleet.plan.scope.exclude:
        yield Diagnostic("warning", "scope.exclude has database.access, so a run passes without verifying survival")
    yield from _check_extras(environment)
    if gate.unneeded_exclusions:  # only a run shows whether they are met
        ids = format_list(gate.unneeded_exclusions)
        yield Diagnostic("warning", f"a run would test {ids}; keep in scope.exclude only what it finds inconclusive")
    for waiver in gate.expired:
        yield Diagnostic("error", f"the waiver of {waiver.requirement} expired on {waiver.expiry}; renew or remove it")


def _prediction(row: RequirementResult) -> tuple[str, str]:
    """Return (status, reason) for a requirement: "tested", "conditional", "not-tested" or "not-applicable", and why."""
    if row.verdict is Outcome.MET:
        return "conditional" if row.remarks else "tested", "; ".join(row.remarks)
    return "not-applicable" if row.verdict is Outcome.NOT_APPLICABLE else "not-tested", row.reason


def predict_answers(
    results: RunResults, plan: Plan, access: Collection[Capability] | None = None, file: str = FILE
) -> tuple[AnswerEntry, ...]:
    """Return the answers that the report's summary questions would get in a run without violations.

    A requirement counts as not tested if only a real run can tell whether it would be tested.
    """
    rows = tuple(
        replace(row, verdict=Outcome.NOT_TESTED, reason="; ".join(row.remarks)) if row.remarks else row
        for row in results.rows
    )
    answers = answer_questions(replace(results, rows=rows), plan, access=access, file=file)
    return tuple(answer.model_copy(update={"figure": ""}) for answer in answers)  # nothing has been measured


def _format_answers(answers: Sequence[AnswerEntry]) -> Iterator[str]:
    def markup(text: str, bold: bool = False, **colours: bool) -> str:
        return click.style(text, bold=bold, fg=next(iter(colours), None))

    labels = {answer: word.replace("-", " ") for answer, word in _PREDICTIONS.items()}
    yield click.style("What a run would test:", bold=True)
    yield from (f"  {line}" for line in format_answers(answers, _WIDTH - 2, markup, labels, with_steps=True))
    yield ""


def _as_data(
    diagnostics: Mapping[str, Sequence[Diagnostic]], gate: Gate, answers: Sequence[AnswerEntry]
) -> dict[str, object]:
    requirements = []
    for row in gate.results.rows:
        prediction, reason = _prediction(row)
        requirements.append(
            {"id": row.requirement.id, "prediction": prediction, "reason": reason, "fails_gate": gate.blocks(row)}
        )
    questions = [
        {"name": answer.question, "prediction": _PREDICTIONS[answer.answer], "step": answer.step} for answer in answers
    ]
    return {"questions": questions, "diagnostics": _list_diagnostics(diagnostics), "requirements": requirements}


def _list_diagnostics(diagnostics: Mapping[str, Sequence[Diagnostic]]) -> list[dict[str, str]]:
    return [
        {"subject": subject, **asdict(diagnostic)} for subject, group in diagnostics.items() for diagnostic in group
    ]


def _format_diagnostics(diagnostics: Mapping[str, Sequence[Diagnostic]]) -> Iterator[str]:
    for subject, group in diagnostics.items():
        yield click.style(subject, bold=True)
        for diagnostic in group:
            yield click.style(f"  {diagnostic.level:<9}", fg=_COLOURS[diagnostic.level]) + diagnostic.text.replace(
                "\n", "\n" + " " * 9
            )
    yield ""


def _format_tiers(added: Mapping[Tier, Sequence[str]], current: Tier) -> Iterator[str]:
    yield click.style(f"Tier: {current}. Each tier adds requirements, and what the verifier can do:", bold=True)
    for tier, ids in added.items():
        yield f"  {'*' if tier is current else ' '} {tier!s:<12}{len(ids):>+4}  {tier.grants}"
    yield ""


def _format_coverage(gate: Gate, verbose: bool) -> Iterator[str]:
    groups: dict[str, dict[str, list[str]]] = {prediction: {} for prediction in _HEADINGS}
    for row in gate.results.rows:
        prediction, reason = _prediction(row)
        title = (reason or row.requirement.area_name) + (" (fails the gate)" if gate.blocks(row) else "")
        groups[prediction].setdefault(title, []).append(row.requirement.id)
    for prediction, group in groups.items():
        yield click.style(f"{_HEADINGS[prediction]}: {sum(map(len, group.values()))}", bold=True)
        for title, ids in sorted(group.items(), key=lambda pair: -len(pair[1])):
            if verbose or prediction != "not-applicable":
                yield f"{len(ids):>5}  {title}"
            if verbose:
                yield _wrap(ids)
        yield ""


def _wrap(ids: Iterable[str]) -> str:
    return textwrap.indent(textwrap.fill(" ".join(ids), 100, break_on_hyphens=False), " " * 9)


def _summary(
    gate: Gate, failed: bool, unreachable: Sequence[UnreachableCluster], unprotected: Sequence[Diagnostic]
) -> str:
    if failed:
        return "NOT READY: fix the errors above. The prediction assumes that they are fixed."
    if unreachable:
        return f"NOT READY: {unreachable[0]}. A run would verify the other regions, and fail."
    if unprotected:
        return "NOT READY: a run would fail, because the database lacks a network policy."
    if gate.blocking:
        ids = format_list(row.requirement.id for row in gate.blocking)
        return f"NOT READY: the gate requires {ids}. Take the steps above, or set scope.exclude."
    return f"READY: a run would test up to {gate.verified} of {gate.applicable} requirements."
