"""`meshproof rbac`: print or apply the verifier's ServiceAccount, roles and admission policy."""

import re
from collections.abc import Iterator
from pathlib import Path

import click
import yaml

from meshproof.cli.administrator import administrator, kubeconfig_option
from meshproof.kube.cluster import KubeObject
from meshproof.model.tier import Tier
from meshproof.probes.preflight import agents_namespace, roles
from meshproof.probes.runtime import rbac as manifest
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.provider import allow_disruption
from meshproof.provision.providers.attach import cluster_handles, planned_fleet

_NAMESPACE = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"


def _account(_context: click.Context, _parameter: click.Parameter, value: str | None) -> tuple[str, str] | None:
    if value is None:
        return None
    if not (match := re.fullmatch(rf"({_NAMESPACE}):([a-z0-9.-]+)", value)):
        raise click.BadParameter("expected NAMESPACE:NAME, such as meshproof-nightly:runner")
    return match[1], match[2]


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--apply", is_flag=True, help="Apply it to the clusters, and revoke the roles that it no longer has.")
@click.option("--region", metavar="NAME", help="Only this cluster. Needed to print a manifest that differs by region.")
@click.option("--disruption", is_flag=True, help="Use the tier disruption, which `run --allow-disruption` needs.")
@click.option("--no-namespace", is_flag=True, help="Omit the probe Namespace, because you manage it yourself.")
@click.option("--no-admission-policy", is_flag=True, help="Omit the policy that admits only the probe pods.")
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
    region: str | None,
    disruption: bool,
    no_namespace: bool,
    no_admission_policy: bool,
    serviceaccount: tuple[str, str] | None,
    kubeconfig_path: Path | None,
) -> None:
    """Print the ServiceAccount, roles and admission policy for the tier and the features of FILE.

    Its header says what the ServiceAccount can do. No cluster is contacted without --apply.
    """
    environment = load_environment(file, kubeconfigs=False)
    fleet = planned_fleet(environment)
    if disruption:
        fleet = allow_disruption(fleet, fleet.plan.name)
    choices = f"one of {', '.join(each.region for each in fleet.clusters)}"
    handles = [each for each in cluster_handles(environment, kubeconfig_path) if region in (None, each.region)]
    if not handles:
        raise click.BadParameter(f"{region!r} is not {choices}.", param_hint="--region")

    def objects(region: str, agents: str | None = None) -> list[KubeObject]:
        granted = roles(fleet, region, agents)
        return [
            *(() if no_namespace else [manifest.probe_namespace(fleet)]),
            *(() if no_admission_policy else manifest.admission_objects(fleet, granted, serviceaccount)),
            *manifest.rbac_objects(fleet, granted, serviceaccount),
        ]

    warning = list(_warning(fleet.tier, restricted=not no_admission_policy))
    if not apply:
        first, *others = (objects(each.region) for each in handles)
        if any(each != first for each in others):
            raise click.UsageError(f"The manifest differs by region. Pass --apply, or --region with {choices}.")
        click.echo("\n".join(f"# {line}" for line in warning))
        click.echo(yaml.safe_dump_all(first, sort_keys=False, explicit_start=True, width=120), nl=False)
        return
    click.echo("\n".join(warning))
    for handle in handles:
        with administrator(handle) as cluster:
            if not (no_admission_policy or manifest.serves_admission_policies(cluster)):
                raise ProvisionError(
                    "the API server has no ValidatingAdmissionPolicy",
                    where=handle.region,
                    expected="Kubernetes 1.30 or later",
                    remedy="pass --no-admission-policy",
                )
            agents = fleet.plan.cni_settings.namespace or agents_namespace(cluster, fleet.plan.cni)
            deleted = manifest.apply(cluster, fleet.probe_namespace, applied := objects(handle.region, agents))
        click.echo("\n  deleted ".join([f"{handle.region}: applied {len(applied)} objects", *deleted]))


def _warning(tier: Tier, *, restricted: bool) -> Iterator[str]:
    yield f"WARNING: At the tier {tier}, anyone who has the verifier's token can:"
    yield from (f"  - {each.grants}" for each in Tier if each <= tier)
    if tier >= Tier.PROBES and not restricted:
        yield "Without the admission policy, they can create any pod where probes run, and exec into any pod there."
