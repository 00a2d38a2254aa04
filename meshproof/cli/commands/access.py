"""`meshproof rbac` and `kubeconfig`: the ServiceAccounts of runs, their roles and limits, and expiring tokens.

These commands set up those accounts, and so need more permissions than they have.
"""

import re
from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from http import HTTPStatus
from itertools import product
from pathlib import Path

import click
import yaml

from meshproof.analysis.policy.model import Direction
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.config import read_kubeconfig
from meshproof.kube.errors import ApiError, suppress_status
from meshproof.kube.join_list import list_join_config_maps
from meshproof.kube.labels import OWNED
from meshproof.kube.references import list_config_maps
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.formatting import format_list
from meshproof.model.section import adapter
from meshproof.model.tier import Tier
from meshproof.model.values import Duration
from meshproof.private_files import exclude_from_git
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.preflight import agents_namespace, database_names, roles
from meshproof.probes.runtime import rbac as manifest
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import SERVED_GROUP, STORED_GROUP, calico_group
from meshproof.probes.runtime.namespace import is_owned, read_namespace
from meshproof.probes.runtime.network_policy import Destination, network_policies
from meshproof.probes.runtime.permissions import VERIFIER_ACCOUNT, DatabaseNames
from meshproof.provision.connection import connected
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import CompoundError, ProvisionError
from meshproof.provision.files import write_secret
from meshproof.provision.outages.lease import lease_in_use
from meshproof.provision.provider import allow_disruption
from meshproof.provision.providers.attach import cluster_handles, planned_fleet
from meshproof.scenarios.survival.experiments import OutageSelection

kubeconfig_option = click.option(
    "--kubeconfig",
    "kubeconfig_path",
    type=click.Path(path_type=Path),
    help="An administrator's kubeconfig with the contexts of FILE.  [default: as for a run]",
)

_NAMESPACE = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"

HEADER = b"# Written by `meshproof kubeconfig`. Run that command again to renew the tokens.\n"
DISRUPTOR_HEADER = b"# Written by `meshproof kubeconfig --disruption`. Revoke its account after the outage.\n"
MIN_LIFETIME, MAX_LIFETIME = timedelta(minutes=10), timedelta(days=30)
"""The limits of a token's lifetime. The API server issues no token for less than the minimum."""


@contextmanager
def administrator(handle: ClusterHandle) -> Iterator[Cluster]:
    """Yield an API client for an administrator's command. Raises ProvisionError for API errors, such as a 403."""
    with connected(handle) as cluster:
        try:
            yield cluster
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            raise ProvisionError(
                "this command needs a cluster administrator",
                where=cluster.description,
                observed=error.reason,
                remedy="name an administrator's kubeconfig with --kubeconfig",
            ) from None


def _account(_context: click.Context, _parameter: click.Parameter, value: str | None) -> manifest.Account | None:
    if value is None:
        return None
    if not (match := re.fullmatch(rf"({_NAMESPACE}):([a-z0-9.-]+)", value)):
        raise click.BadParameter("expected NAMESPACE:NAME, such as meshproof-nightly:runner")
    return manifest.Account(match[1], match[2])


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--apply", is_flag=True, help="Apply it to the clusters, and revoke the roles that it no longer has.")
@click.option("--revoke", is_flag=True, help="Delete the ServiceAccount and its objects, which ends its tokens.")
@click.option("--region", metavar="NAME", help="Only this cluster. Needed to print a manifest that differs by region.")
@click.option("--disruption", is_flag=True, help="For the separate ServiceAccount of `run --allow-disruption`.")
@click.option("--outage", metavar="NAME", multiple=True, help="With --disruption, grant only this outage. Repeatable.")
@click.option("--no-namespace", is_flag=True, help="Omit the Namespace, because you manage it yourself.")
@click.option("--no-admission-policy", is_flag=True, help="Omit the policy that admits only the probe pods.")
@click.option("--no-network-policy", is_flag=True, help="Omit the network policies that allow the probes' traffic.")
@click.option("--override-deny", metavar="POLICY", multiple=True, help="Let them override its Deny rules. Repeatable.")
@click.option("--calico-v3", is_flag=True, help="Print Calico's policies in projectcalico.org/v3, for native v3 CRDs.")
@click.option(
    "--serviceaccount",
    metavar="NAMESPACE:NAME",
    callback=_account,
    help="Bind the roles to this ServiceAccount too, such as that of the CronJob.",
)
@kubeconfig_option
def rbac(
    file: Path,
    apply: bool,
    revoke: bool,
    region: str | None,
    disruption: bool,
    outage: tuple[str, ...],
    no_namespace: bool,
    no_admission_policy: bool,
    no_network_policy: bool,
    override_deny: tuple[str, ...],
    calico_v3: bool,
    serviceaccount: manifest.Account | None,
    kubeconfig_path: Path | None,
) -> None:
    """Print the ServiceAccount, roles, admission policy and network policies for the tier and features of FILE.

    Its header says what the ServiceAccount can do. No cluster is contacted without --apply, which creates network
    policies only where another policy restricts the probes. Nothing is changed while an outage may be in effect.
    """
    _require_compatible_options(
        apply=apply, revoke=revoke, disruption=disruption, outage=outage, serviceaccount=serviceaccount
    )
    environment = load_environment(file, kubeconfigs=False)
    fleet = planned_fleet(environment)
    if disruption:
        fleet = OutageSelection(names=outage).restrict(allow_disruption(fleet, fleet.plan.name))
    account = manifest.account_of(fleet)
    accounts = [account, *filter(None, [serviceaccount])]
    choices = f"one of {', '.join(cluster.region for cluster in fleet.clusters)}"
    handles = [handle for handle in cluster_handles(environment, kubeconfig_path) if region in (None, handle.region)]
    if kubeconfig_path:
        _require_distinct_contexts(handles)
    _require_known_region(handles, region, choices)
    if revoke:
        _revoke(handles, account)
        return
    if disruption and fleet.tier < Tier.PROBES:
        raise ProvisionError("outages are measured from probe pods", where=str(file), expected="tier: probes or higher")

    def objects(
        region: str, agents: str | None = None, names: DatabaseNames | None = None, *, is_old: bool = False
    ) -> list[KubeObject]:
        granted = roles(fleet, region, agents, names)
        namespace = manifest.outage_namespace(fleet, region) if disruption else manifest.probe_namespace(fleet)
        return [
            *(() if no_namespace else [namespace]),
            *(() if no_admission_policy or is_old else manifest.admission_objects(fleet, granted, *accounts)),
            *(() if disruption else manifest.limit_objects(fleet, region, own_namespace=not no_namespace)),
            *manifest.rbac_objects(fleet, granted, *accounts),
        ]

    def printed(region: str) -> list[KubeObject]:
        group = SERVED_GROUP if calico_v3 else STORED_GROUP
        policies = network_policies(
            fleet, region, only=_timer_traffic(fleet), calico_group=group, overriding=bool(override_deny)
        )
        return objects(region) + ([] if no_network_policy else policies)

    warning = list(_warning(fleet, restricted=not no_admission_policy))
    if not apply:
        manifests = [printed(handle.region) for handle in handles]
        _print_manifest(manifests, warning, choices, has_network_policies=not no_network_policy)
        return
    _require_no_outage(handles)
    click.echo("\n".join(warning))
    old = [] if no_admission_policy else list(filter(_lacks_admission_policies, handles))
    refused = old if fleet.tier >= Tier.PROBES else []  # below that tier, the account can create no pod
    current = tuple(handle for handle in handles if handle not in refused)
    for handle in current:
        with administrator(handle) as cluster:
            _require_namespaces(cluster, fleet, disruption=disruption, creates=not no_namespace)
            agents = fleet.plan.cni_settings.namespace or agents_namespace(cluster, fleet.plan.cni)
            applied = objects(handle.region, agents, _granted_names(fleet, cluster), is_old=handle in old)
            deleted = manifest.apply(cluster, account.namespace, applied)
        click.echo("\n  deleted ".join([f"{handle.region}: applied {len(applied)} objects", *dict.fromkeys(deleted)]))
    if current:
        _admit_probes(replace(fleet, clusters=current), revoke=no_network_policy, consent=override_deny)
    _refuse_old_clusters([handle.region for handle in refused])


def _require_compatible_options(
    *, apply: bool, revoke: bool, disruption: bool, outage: Sequence[str], serviceaccount: manifest.Account | None
) -> None:
    if apply and revoke:
        raise click.UsageError("Pass either --apply or --revoke.")
    if outage and not disruption:
        raise click.UsageError("--outage needs --disruption.")
    if serviceaccount and disruption:
        raise click.UsageError("Disruption has its own ServiceAccount, so it cannot be bound with --serviceaccount.")


def _print_manifest(
    manifests: Sequence[list[KubeObject]], warning: list[str], choices: str, *, has_network_policies: bool
) -> None:
    """Print the RBAC manifest as YAML below the `warning` comment, given one list of objects per region.

    If the regions' manifests differ, raise UsageError, whose message offers the regions in `choices`.
    """
    first, *others = manifests
    if any(other != first for other in others):
        raise click.UsageError(f"The manifest differs by region. Pass --apply, or --region with {choices}.")
    if has_network_policies:
        warning.append("Network policies can override Deny rules. Only --apply checks that, and asks for consent.")
    click.echo("\n".join(f"# {line}" for line in warning))
    click.echo(yaml.safe_dump_all(first, sort_keys=False, explicit_start=True, width=120), nl=False)


def _lacks_admission_policies(handle: ClusterHandle) -> bool:
    with administrator(handle) as cluster:
        return not manifest.serves_admission_policies(cluster)


def _refuse_old_clusters(regions: Sequence[str]) -> None:
    """Raise ProvisionError to say that the clusters of `regions` lack ValidatingAdmissionPolicy, if there are any.

    The remedy names only these regions: without --region, --no-admission-policy would also delete the policy from the
    clusters that can have one.
    """
    if regions:
        options = ", and then with ".join(f"`--region {region} --no-admission-policy`" for region in regions)
        raise ProvisionError(
            "nothing was applied where the API server has no ValidatingAdmissionPolicy",
            where=format_list(regions),
            expected="Kubernetes 1.30 or later",
            remedy=f"repeat this command with {options}; the account can then create any pod that Pod Security admits",
        )


def _require_namespaces(cluster: Cluster, fleet: Fleet, *, disruption: bool, creates: bool) -> None:
    if disruption:
        _require_outage_namespaces(cluster, fleet, creates=creates)
    elif creates:
        _require_own_namespace(cluster, fleet.probe_namespace)


def _require_known_region(handles: Sequence[ClusterHandle], region: str | None, choices: str) -> None:
    if not handles:
        raise click.BadParameter(f"{region!r} is not {choices}.", param_hint="--region")


def _granted_names(fleet: Fleet, cluster: Cluster) -> DatabaseNames:
    config_maps = list_join_config_maps(cluster, fleet.plan.database) if fleet.plan.database else ()
    needed = list_config_maps(cluster, fleet.plan)
    return replace(database_names(fleet, cluster), config_maps=config_maps, needed_config_maps=needed)


class _ActiveOutageError(ProvisionError):
    """An outage may be in effect: a cluster's disruption Lease has a holder or records a rollback."""


def _require_no_outage(handles: Sequence[ClusterHandle]) -> None:
    """Raise if an outage's Lease is in use or unreadable: its rollback may need the present roles and policies."""
    for handle in handles:
        with administrator(handle) as cluster:
            if observed := lease_in_use(cluster):
                raise _ActiveOutageError(
                    "an outage may be in effect, and its rollback needs the current permissions",
                    observed=observed,
                    remedy="wait for that run to end; if it was killed, run `meshproof heal FILE`",
                )


def _revoke(handles: Sequence[ClusterHandle], account: manifest.Account) -> None:
    def revoke_in(handle: ClusterHandle) -> None:
        with administrator(handle) as cluster:
            deleted = manifest.revoke(cluster, account.namespace)
        click.echo(f"{handle.region}: deleted {len(deleted)} objects of {account.namespace}/{account.name}")

    # A run holds the Lease in every cluster, so those that answer show an outage of one that does not.
    readable, errors = [], []
    for handle in handles:
        try:
            _require_no_outage([handle])
            readable.append(handle)
        except _ActiveOutageError:
            raise
        except ProvisionError as error:
            errors.append((handle, error))
    errors += (
        (handle, error) for handle, error in map_concurrently(revoke_in, readable, catch=ProvisionError) if error
    )
    if errors:
        regions = format_list(handle.region for handle, _ in errors)
        what = f"{account.namespace}/{account.name} keeps its access to {regions}; repeat this command later"
        raise CompoundError(what, [error for _, error in errors])


def _timer_traffic(fleet: Fleet) -> set[tuple[str, Direction]] | None:
    """Return the (namespace, direction) of the only traffic that network policies must allow for outages.

    It is egress from the outage namespace. The result is None if the fleet may not be disrupted.
    """
    return {(fleet.outage_namespace, Direction.EGRESS)} if Capability.DISRUPTION in fleet.capabilities else None


def _admit_probes(fleet: Fleet, *, revoke: bool, consent: Sequence[str]) -> None:
    """Apply the network policies that allow probe traffic, where a cluster needs them. `revoke` deletes them.

    In a cluster that does not need them, they would only isolate the probe pods.
    """
    traffic = None
    if Capability.PROBE_PODS in fleet.effective_capabilities and not revoke:
        with closing(Clusters(fleet, "rbac")) as clusters:
            traffic = ProbeTraffic(fleet, read_policies(clusters), overriding=bool(consent))
    for handle in fleet.clusters:
        region = handle.region
        with administrator(handle) as cluster:
            policies = _needed_policies(fleet, region, cluster, traffic) if traffic else []
            _require_consent(region, traffic.overridden(region, policies) if traffic else {}, consent)
            deleted = manifest.apply_network_policies(cluster, manifest.account_of(fleet).namespace, policies)
        for policy in policies:
            click.echo(
                f"{region}: applied {policy['kind']} {policy['metadata']['namespace']}/{policy['metadata']['name']}"
            )
        for name in deleted:
            click.echo(f"{region}: deleted {name}")
        for obstacle in traffic.obstacles(region) if traffic else ():
            if obstacle.owner_action:
                click.echo(f"{region}: warning: {obstacle.describe('')}")


def _needed_policies(fleet: Fleet, region: str, cluster: Cluster, traffic: ProbeTraffic) -> list[KubeObject]:
    if gap := traffic.unread(region):
        raise ProvisionError(
            "the network policies could not be read, so those for the probes were not updated",
            where=region,
            observed=gap.error,
            remedy="run the command again, as a user who may list them",
        )
    if not (restricted := traffic.restricted(region)):
        return []
    return network_policies(
        fleet,
        region,
        only=_timer_traffic(fleet) or restricted,
        engine=traffic.engine(region),
        calico_group=calico_group(cluster),
        api_servers=list(_api_servers(cluster)),
        overriding=traffic.overriding,
    )


def _require_consent(region: str, overridden: Mapping[str, Sequence[str]], consent: Sequence[str]) -> None:
    if missing := [policy for policy in overridden if policy not in consent]:
        options = " ".join(f"--override-deny {policy}" for policy in missing)
        raise ProvisionError(
            "the network policies for the probes would override Deny rules, so they were not updated",
            where=region,
            observed=", ".join(rule for policy in missing for rule in overridden[policy]),
            remedy=f"keep the rules in effect with a Calico order below 999, or consent with {options}",
        )
    for rules in overridden.values():
        click.echo(f"{region}: overriding {', '.join(rules)}")


def _api_servers(cluster: Cluster) -> Iterator[Destination]:
    path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
    for endpoint_slice in cluster.items(path, labelSelector="kubernetes.io/service-name=kubernetes"):
        for endpoint, port in product(endpoint_slice.get("endpoints") or (), endpoint_slice.get("ports") or ()):
            yield Destination("TCP", port["port"], endpoint["addresses"][0])


def _require_distinct_contexts(handles: Sequence[ClusterHandle]) -> None:
    """Raise ProvisionError if regions share a context name. In one kubeconfig, it can name only one cluster."""
    if len({handle.context for handle in handles}) < len(handles):
        raise ProvisionError(
            "several regions have the same context name, so one kubeconfig cannot serve them",
            observed=", ".join(f"{handle.context} in {handle.region}" for handle in handles),
            remedy="run `kubectl config rename-context`, and update the context keys of the regions",
        )


def _require_own_namespace(cluster: Cluster, name: str) -> None:
    """Raise ProvisionError if the namespace has other teams' pods, whose Pod Security level would be changed."""
    pods = cluster.items(f"/api/v1/namespaces/{name}/pods", labelSelector=f"!{OWNED}")
    if pods and OWNED not in (cluster.get(f"/api/v1/namespaces/{name}")["metadata"].get("labels") or {}):
        raise ProvisionError(
            f"namespace {name} has other pods, and the manifest would set their Pod Security level",
            where=cluster.region,
            remedy="set probes.namespace to a namespace for meshproof alone, or pass --no-namespace",
        )


def _require_outage_namespaces(cluster: Cluster, fleet: Fleet, *, creates: bool) -> None:
    probes = read_namespace(cluster, fleet.probe_namespace)
    if not probes or is_owned(probes):
        raise ProvisionError(
            f"the probe pods of an outage need the permanent namespace {fleet.probe_namespace}",
            where=cluster.region,
            remedy="run `meshproof rbac FILE --apply` first",
        )
    existing = read_namespace(cluster, fleet.outage_namespace)
    if creates and existing and manifest.INSTALLATION not in (existing.get("labels") or {}):
        raise ProvisionError(
            f"namespace {fleet.outage_namespace} was not created by this command, and --revoke would delete it",
            where=cluster.region,
            remedy="pass --no-namespace",
        )


def _warning(fleet: Fleet, *, restricted: bool) -> Iterator[str]:
    tier = fleet.tier
    yield f"WARNING: At the tier {tier}, anyone who has the {manifest.account_of(fleet).name}'s token can:"
    yield from (f"  - {level.grants}" for level in Tier if level <= tier)
    if Capability.DISRUPTION in fleet.capabilities:
        outages = ", ".join(outage.name for outage in fleet.chosen_outages) or "every disruption that the file enables"
        yield f"  - inject {outages}; killing database pods takes exec, which gives it their keys and data"
    if tier >= Tier.PROBES and not restricted:
        yield "Without the admission policy, they can create any pod where probes run, and exec into any pod there."


def _lifetime(_context: click.Context, _parameter: click.Parameter, value: str) -> timedelta:
    try:
        lifetime: timedelta = adapter(Duration).validate_python(value)
    except ValueError:
        lifetime = timedelta()
    if not MIN_LIFETIME <= lifetime <= MAX_LIFETIME:
        raise click.BadParameter(f"expected a duration from 10m to 720h, not {value!r}")
    return lifetime


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), help="The file.  [default: ACCOUNT.kubeconfig]"
)
@click.option("--disruption", is_flag=True, help="For the ServiceAccount disruptor, not for the verifier.")
@click.option("--duration", default="8h", callback=_lifetime, help="The tokens' lifetime, from 10m to 720h.")
@kubeconfig_option
def kubeconfig(
    file: Path, output: Path | None, disruption: bool, duration: timedelta, kubeconfig_path: Path | None
) -> None:
    """Write a kubeconfig for the ServiceAccount of `meshproof rbac`, with a context for each region of FILE.

    Its tokens expire, and only you can read it. An existing file is replaced only if this command wrote it.
    In a Git repository, it is added to .git/info/exclude.
    """
    environment = load_environment(file, kubeconfigs=False)
    fleet = planned_fleet(environment)
    account = manifest.account_of(allow_disruption(fleet, fleet.plan.name) if disruption else fleet)
    output, header = output or Path(f"{account.name}.kubeconfig"), DISRUPTOR_HEADER if disruption else HEADER
    if output.exists() and not (output.is_file() and output.read_bytes().startswith(header)):
        what = f"{output} was not written by this command for the {account.name}"
        raise ProvisionError(what, remedy="name another file with --output")
    if not exclude_from_git(output):
        remedy = "untrack it with `git rm --cached`, or name another file with --output"
        raise ProvisionError(f"Git tracks {output}, so the next commit could publish its tokens", remedy=remedy)
    clusters, users, contexts, expiries = [], [], [], []
    _require_distinct_contexts(handles := cluster_handles(environment, kubeconfig_path))
    for handle in handles:
        with administrator(handle) as cluster:
            token = _request_token(cluster, account, duration)
            source = read_kubeconfig(handle.kubeconfig).cluster(handle.context)
        settings = {
            "server": source.server,
            "certificate-authority-data": b64encode(cluster.ca_bundle.encode()).decode(),
            "tls-server-name": source.tls_server_name,
            "proxy-url": source.proxy_url,
        }
        name = handle.context
        clusters.append({"name": name, "cluster": {key: value for key, value in settings.items() if value}})
        users.append({"name": name, "user": {"token": token["token"]}})
        contexts.append({"name": name, "context": {"cluster": name, "user": name}})
        expiries.append(token["expirationTimestamp"])  # an API server may shorten the lifetime
    document = {"apiVersion": "v1", "kind": "Config", "clusters": clusters, "users": users, "contexts": contexts}
    write_secret(output, header + yaml.safe_dump(document, sort_keys=False).encode())
    named = environment.kubeconfig or any(region.kubeconfig for region in environment.regions)
    usage = f"Name it in the kubeconfig keys of {file}" if named else f"Use it with KUBECONFIG={output}"
    click.echo(f"Wrote {output}, which expires at {min(expiries)}. {usage}.", err=True)


def _request_token(cluster: Cluster, account: manifest.Account, lifetime: timedelta) -> KubeObject:
    """Return the status of a TokenRequest. Raises ApiError, or ProvisionError if the ServiceAccount is missing."""
    spec = {"expirationSeconds": int(lifetime.total_seconds())}
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
    path = f"/api/v1/namespaces/{account.namespace}/serviceaccounts/{account.name}/token"
    with suppress_status(HTTPStatus.NOT_FOUND):
        return dict(cluster.create(path, request)["status"])
    raise ProvisionError(
        f"ServiceAccount {account.namespace}/{account.name} does not exist",
        where=cluster.region,
        remedy=f"run `meshproof rbac FILE{'' if account.name == VERIFIER_ACCOUNT else ' --disruption'} --apply` first",
    )
