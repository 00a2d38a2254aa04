"""`meshproof status`: describe a provisioned environment."""

import json
from collections import Counter
from dataclasses import asdict

import click

from meshproof.cli.output import echo_tables, json_option
from meshproof.cli.provisioning import kubeconfig, load_pipeline, node_addresses
from meshproof.provision.cloud.tags import EXPIRES_TAG
from meshproof.provision.environment.sections.provider import CloudSettings
from meshproof.provision.infrastructure.cost import describe_cost


@click.command()
@click.argument("file", type=click.Path())
@json_option
def status(file: str, as_json: bool) -> None:
    """Show the state, nodes and cloud resources of the environment of FILE."""
    pipeline = load_pipeline(file)
    resources, run = pipeline.resources(), pipeline.state.read_run()
    local = run is not None and any(each.run == run.id for each in resources)
    state = "no local state" if resources else "absent"
    if run and local:
        state = "provisioned" if run.ready else "incomplete"
    fields = {
        "name": pipeline.plan.name,
        "state": state,
        "run": ", ".join(sorted({each.run for each in resources})),
        "expires": max((each.tags.get(EXPIRES_TAG, "") for each in resources), default=""),
        "kubeconfig": kubeconfig(pipeline) if local else "",
        "outage": pipeline.journal.summary,
        "logs": str(pipeline.state.logs),
    }
    if as_json:
        nodes = [asdict(node) for node in pipeline.state.read_nodes() if local]
        click.echo(json.dumps({**fields, "nodes": nodes, "resources": [asdict(each) for each in resources]}, indent=2))
        return
    if resources and isinstance(pipeline.settings, CloudSettings):
        fields["cost"] = describe_cost(pipeline.settings, pipeline.node_count)
    counts = Counter(f"{each.kind} {each.state}" for each in resources)
    echo_tables(fields, node_addresses(pipeline) if local else {}, counts)
