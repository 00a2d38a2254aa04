"""`meshproof plan`: preview the resources and cost of an environment."""

import click

from meshproof.cli.output import echo_tables
from meshproof.cli.provisioning import load_pipeline
from meshproof.model.values import serialize_memory
from meshproof.provision.addons.stage import check_addons, check_node_counts
from meshproof.provision.environment.sections.provider import CloudSettings
from meshproof.provision.infrastructure.cost import describe_cost


@click.command()
@click.argument("file", type=click.Path())
def plan(file: str) -> None:
    """Show the resources that `up FILE` would create, and their estimated cost. Needs no credentials."""
    pipeline = load_pipeline(file)
    check_addons(pipeline.environment)
    check_node_counts(pipeline.environment)
    settings, planned = pipeline.settings, pipeline.plan
    fields = {
        "name": planned.name,
        "provider": settings.kind,
        "kubernetes": f"{settings.distribution.value} {settings.kubernetes_version}, {planned.cni.value}",
    }
    if isinstance(settings, CloudSettings):
        fields["machines"] = f"{pipeline.node_count} x {settings.machine_type}, {serialize_memory(settings.disk)} disk"
        fields["open to"] = ", ".join(map(str, planned.underlay.administrators))
        fields["cost"] = describe_cost(settings, pipeline.node_count)
    regions = {
        each.name: f"{each.node_count} nodes in {each.node_cidr}, pods {each.pod_cidr}, services {each.service_cidr}"
        for each in planned.regions
    }
    echo_tables(fields, regions, pipeline.infrastructure.planned())
