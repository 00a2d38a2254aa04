"""`meshproof rbac`: generate the least-privilege RBAC manifest for an environment file."""

import re
from pathlib import Path

import click
import yaml

from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.runtime.permissions import roles
from meshproof.probes.runtime.rbac import probe_namespace, rbac_objects
from meshproof.provision.environment.file import load_environment
from meshproof.provision.providers.attach import capabilities

_NAMESPACE = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"


def _namespace(_context: click.Context, _parameter: click.Parameter, value: str | None) -> str | None:
    if value is not None and not re.fullmatch(_NAMESPACE, value):
        raise click.BadParameter(f"{value!r} is not a namespace name; expected a DNS label, such as kube-system")
    return value


def _account(_context: click.Context, _parameter: click.Parameter, value: str | None) -> tuple[str, str] | None:
    if value is None:
        return None
    if not (match := re.fullmatch(rf"({_NAMESPACE}):([a-z0-9.-]+)", value)):
        raise click.BadParameter("expected NAMESPACE:NAME, such as meshproof-nightly:runner")
    return match[1], match[2]


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--region", metavar="NAME", help="The cluster. Required if the database namespace differs by region.")
@click.option("--disruption", is_flag=True, help="Include what `run --allow-disruption` needs.")
@click.option(
    "--policy-dry-run",
    is_flag=True,
    help="Include `update` on all network policies, which the server-side dry runs of NET-POL-022 need.",
)
@click.option(
    "--cni-namespace",
    "--calico-namespace",
    metavar="NAME",
    callback=_namespace,
    help="Where the CNI's agents run; overrides cni.namespace. Calico from manifests uses kube-system.",
)
@click.option("--no-namespace", is_flag=True, help="Omit the probe Namespace, because you manage it yourself.")
@click.option(
    "--serviceaccount",
    metavar="NAMESPACE:NAME",
    callback=_account,
    help="Bind the roles to this ServiceAccount too, such as that of the CronJob.",
)
def rbac(
    file: Path,
    region: str | None,
    disruption: bool,
    policy_dry_run: bool,
    cni_namespace: str | None,
    no_namespace: bool,
    serviceaccount: tuple[str, str] | None,
) -> None:
    """Print the ServiceAccount, roles and bindings for the namespaces and features that FILE uses.

    No cluster is contacted. Review the output, then pass it to `kubectl apply -f -`.
    """
    fleet = _planned_fleet(file, disruption)
    by_region = {
        each.name: roles(fleet, each.name, cni_namespace, policy_dry_run=policy_dry_run) for each in fleet.plan.regions
    }
    choices = f"one of {', '.join(by_region)}"
    if region is None and len(set(by_region.values())) > 1:
        raise click.UsageError(f"The database namespace differs by region. Pass --region with {choices}.")
    region = region or next(iter(by_region))
    if region not in by_region:
        raise click.BadParameter(f"{region!r} is not {choices}.", param_hint="--region")
    objects = [] if no_namespace else [probe_namespace(fleet)]
    objects += rbac_objects(fleet, by_region[region], serviceaccount)
    click.echo(yaml.safe_dump_all(objects, sort_keys=False, explicit_start=True, width=120), nl=False)


def _planned_fleet(file: Path, disruption: bool) -> Fleet:
    environment = load_environment(file, kubeconfigs=False)
    return Fleet(
        environment.plan(),
        environment.provider.kind,
        clusters=(),
        capabilities=capabilities(environment).union([Capability.DISRUPTION] if disruption else []),
        probe_namespace=environment.probes.namespace,
        pod_settings=environment.probes.pod_settings(),
        outage_timer=environment.outage_timer,
        partition_image=environment.outages.partition_image,
    )
