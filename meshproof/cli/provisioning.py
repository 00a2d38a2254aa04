"""Load and describe the provisioning pipeline of an environment file, for `plan`, `up`, `status`, `down` and `reap`."""

import os
from pathlib import Path

from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.pipeline import Pipeline
from meshproof.provision.steps import ProgressLog


def load_pipeline(file: str) -> Pipeline:
    """Load the pipeline. Raises ProvisionError if the file is invalid or its provider has nothing to provision."""
    path = Path(os.path.expanduser(file))  # noqa: PTH111 - Path.expanduser raises for an unknown ~USER
    if not path.suffix and not path.is_file():
        raise ProvisionError("no such environment file", where=file, remedy="for a lab, see `meshproof lab --help`")
    return Pipeline(load_environment(path, kubeconfigs=False), ProgressLog())


def kubeconfig(pipeline: Pipeline) -> str:
    """Return the value for $KUBECONFIG."""
    paths = (pipeline.state.kubeconfig(region.name) for region in pipeline.plan.regions)
    return os.pathsep.join(str(path) for path in paths if path.exists())


def node_addresses(pipeline: Pipeline) -> dict[str, str]:
    """Return the private and SSH addresses of each node, by REGION/NAME."""
    return {f"{n.region}/{n.name}": f"{n.private_address:<16} {n.address}" for n in pipeline.state.read_nodes()}
